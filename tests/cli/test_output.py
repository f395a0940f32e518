"""The progress that the tools print."""

from itertools import count
from types import SimpleNamespace

import pytest

from ironkv.cli import output


def test_estimate_begins_again_with_the_work(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """A backup first waits for the node's own snapshot."""
    monkeypatch.setattr(output, "time", SimpleNamespace(monotonic=count(0, 10).__next__))
    with output.progress(quiet=False) as report:
        for done in (0.0, 0.5, 1.0, 0.0, 0.5):
            report("waiting", done)
    assert capsys.readouterr().err.endswith("waiting, 50%, 10 s left\n")


def test_a_name_with_colons_is_no_emoji(capsys):
    output.out.print("the queue shop:email:jobs")
    assert "shop:email:jobs" in capsys.readouterr().out
