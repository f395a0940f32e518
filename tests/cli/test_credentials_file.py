"""The file of `--archive-credentials` is read as a shell reads it."""

from pathlib import Path

import pytest

from ironkv.cli.failure import WrongUsage
from ironkv.cli.production.credentials import from_file


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("AWS_REGION=eu # it's near", "eu"),
        ("  export AWS_REGION='a # b'\t#comment", "a # b"),
        ("AWS_REGION=a#b", "a#b"),
        ("AWS_REGION= # none", ""),
    ],
)
def test_a_comment_ends_the_line(tmp_path: Path, line: str, value: str) -> None:
    (tmp_path / "file").write_text(line)
    assert from_file(tmp_path / "file") == {"AWS_REGION": value}


@pytest.mark.parametrize(
    ("line", "cause"),
    [("AWS_REGION=a hidden", "must be in quotes"), ("AWS_REGION='hidden", "a quote is not closed")],
)
def test_the_error_names_the_cause_and_no_secret(tmp_path: Path, line: str, cause: str) -> None:
    (tmp_path / "file").write_text(line)
    with pytest.raises(WrongUsage, match=cause) as raised:
        from_file(tmp_path / "file")
    assert "hidden" not in str(raised.value)
