"""`ironkv skip` does not certify a version in which a write fails, because operators would install it."""

from pathlib import Path

import msgpack
import pytest

from ironkv.cli.__main__ import main
from tests.cli.conftest import STAMP_MS, Builder
from tests.support.offline_tools import append, arguments

pytestmark = pytest.mark.system


def test_failed_write_is_reported_and_not_skipped(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    builder = Builder(tmp_path / "n1", members=("n1", "n2", "n3"))
    builder.write("SET key value")
    entry = append(builder, msgpack.packb((1, STAMP_MS, [[b"EFFECTS", [0, [b"RENAME", b"missing", b"k"]]]])))
    builder.crash()
    for words in ([str(builder.path)], arguments(builder.path, entry)):
        status = main(["skip", *words])
        shown = " ".join("".join(capsys.readouterr()).split())
        assert "every entry can be applied" not in shown
        assert f"a write in entry {entry.index} fails" in shown
        assert "repair.md#a-write-fails-during-an-upgrade" in shown
        assert "--checksum" not in shown
        assert status == 70
