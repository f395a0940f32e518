"""Nodes and tools say that data is of a newer version. They never call it damaged, and never change it.

The tests lower this version's feature level, so that the recording of 1.0.0rc1 is of a newer version.
"""

import json
import re
import shutil
from pathlib import Path
from typing import Any, Final

import pytest

from ironkv.cli.__main__ import main
from ironkv.errors import FatalError, TooNew
from ironkv.modules.archive.store import backup_file
from ironkv.state.tables import feature_level
from ironkv.state.types.hashes import Hash
from ironkv.storage import codec
from ironkv.storage.snapshots import store
from tests.stability import unpack
from tests.stability.opening import hashes_of
from tests.support.child_python import run_first_in_children
from tests.support.virtual_cluster import Maker

pytestmark = pytest.mark.system

NEWER: Final = "A newer version of IronKV has written this data"
LOWER_LEVEL: Final = """
import sys
if "ironkv.cli.offline.skip" in sys.orig_argv:
    from ironkv.state.tables import feature_level
    feature_level.LEVEL = 5
"""
UNKNOWN_HASHES: Final = """
    from ironkv.state.types.hashes import Hash
    Hash.from_pieces = lambda *_: int("an unknown encoding")
"""
"""What the fixture `newer` changes, for the child process of `ironkv skip`."""
INTO: Final = "--cluster new --into node1=new"
TOOLS: Final = [
    "verify commands",
    "verify compacted/node1",
    "verify backup",
    "backup backup --verify",
    "dump commands",
    "dump commands --accept-loss",
    "dump compacted/node1 --accept-loss",
    "dump backup",
    "export backup new",
    "compact commands --force",
    "skip commands",
    f"restore backup {INTO}",
    f"restore ARCHIVE {INTO}",
    "archive verify ARCHIVE",
]


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(unpack("logs", "1.0.0rc1", tmp_path / "recorded"))
    return tmp_path / "recorded"


@pytest.fixture(params=["level", "value"])
def newer(
    request: pytest.FixtureRequest, folder: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Path:
    """Return a recording that has a higher level, and perhaps also values in an unknown form."""

    def from_pieces(*_: Any) -> None:
        raise ValueError("an unknown encoding")

    monkeypatch.setattr(feature_level, "LEVEL", 5)
    in_children = LOWER_LEVEL
    if request.param == "value":
        monkeypatch.setattr(Hash, "from_pieces", from_pieces)
        in_children += UNKNOWN_HASHES
    run_first_in_children(in_children, monkeypatch, tmp_path)
    return folder


def check_refusal(folder: Path, line: str, capsys: pytest.CaptureFixture[str]) -> str:
    before = hashes_of(folder)
    assert main(line.replace("ARCHIVE", (folder / "archive").as_uri()).split()) != 0, line
    printed = " ".join("".join(capsys.readouterr()).split())
    assert NEWER in printed, line
    for blame in ("damaged", "corrupt", "ironkv skip ", "--checksum"):
        assert blame not in printed.lower(), line
    assert hashes_of(folder) == before, line
    return printed


def test_tools(newer: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for line in TOOLS:
        check_refusal(newer, line, capsys)
    assert "TOO NEW" in check_refusal(newer, "verify commands", capsys)


@pytest.mark.parametrize("name", ["killed", "compacted"])
def test_node(newer: Path, name: str, make_cluster: Maker) -> None:
    cluster = make_cluster()
    cluster.levels["node1"] = feature_level.LEVEL
    directory = shutil.copytree(newer / name / "node1", cluster.path / "node1")
    before = hashes_of(directory)
    with pytest.raises(FatalError, match=NEWER) as raised:
        cluster.boot("node1")
    assert hashes_of(directory) == before
    assert "skip" not in str(raised.value)


def test_backup_that_is_imported_in_parts(newer: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup_file, "PART_BYTES", 1)
    with (newer / "backup").open("rb") as file, pytest.raises(TooNew):
        [*backup_file.load_in_parts(backup_file.Reader(file, "backup"))]


@pytest.mark.parametrize(
    ("module", "name"),
    [(store, "FORMAT"), (codec, "ENTRY_FORMAT"), (codec, "WAL_FORMAT")],
    ids=["snapshot", "entry", "write-ahead log"],
)
def test_format_of_a_record(
    folder: Path,
    module: object,
    name: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(module, name, 0)
    for line in ("verify held", "dump held --log", "dump held --log --accept-loss"):
        check_refusal(folder, line, capsys)


def test_format_of_an_archive(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for file in (folder / "archive" / "log").iterdir():
        file.write_bytes(file.read_bytes().replace(b"IRONKV ARCHIVE 1", b"IRONKV ARCHIVE 2"))
    check_refusal(folder, "archive verify ARCHIVE", capsys)
    (folder / "archive" / "archive.json").write_text(json.dumps({"format": 2, "other": "fields"}))
    check_refusal(folder, "archive verify ARCHIVE", capsys)


def test_snapshot_from_the_leader_is_not_blamed_on_its_disk(
    make_cluster: Maker, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = make_cluster(snapshot={"trailing_log_entries": 0})
    leader = cluster.boot().elect("node1")
    leader.client().ask("SET a 1")
    cluster.crash("node3")
    shutil.rmtree(cluster.path / "node3")
    leader.keyspace.feature_level = feature_level.LEVEL + 1
    leader.client().ask("BGSAVE")
    cluster.advance(1_000)
    leader.keyspace.feature_level = feature_level.LEVEL
    cluster.boot("node3").advance(1_000)
    assert re.search(f"from node1 was rejected: .*{NEWER}", caplog.text)
    assert "sender's disk" not in caplog.text
