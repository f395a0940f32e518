"""`ironkv restore --journal` reaches the requested point, or says that it does not."""

from itertools import count
from pathlib import Path

import pytest

from ironkv.modules.archive.store.backup_file import Header, Writer
from tests.cli.conftest import STAMP_MS, Builder
from tests.modules.archive.helpers import Ran, ironkv

pytestmark = pytest.mark.system  # the tools check a directory in a child process

MEMBERS = ("n1", "n2", "n3")


class Crashed:
    """Backup of entry 2, and the directory of a node that has crashed after entry 10.

    Entry N sets the key N at the time STAMP_MS + N. The commit hint ends at entry 6.
    """

    def __init__(self, path: Path, members: tuple[str, ...] = ()) -> None:
        self.path = path
        self._runs = count()
        node = Builder(path / "node", members=members)
        node.write("SET 1 v")
        node.write("SET 2 v")
        node.disk.snapshot()
        snapshots = node.disk.snapshots
        manifest = snapshots.manifests[-1]
        with (path / "backup").open("wb") as out:
            writer = Writer(out, Header(manifest, "c", "", 0))
            for group, index in snapshots.plan(manifest):
                writer.add([part for record in snapshots.records(group, index) for part in record])
            writer.finish()
        for index in range(3, 11):
            node.write(f"SET {index} v")
            if index == 6:
                node.journal.note_commit(index)
        node.crash()

    def restore(self, *words: object, journal: str = "node") -> Ran:
        into = f"n={self.path / str(next(self._runs))}"
        sources = self.path / "backup", "--journal", self.path / journal
        return ironkv("restore", *sources, "--cluster", "new", "--into", into, "--json", "-q", *words)


def test_writes_after_the_commit_hint_are_restored(tmp_path: Path) -> None:
    crashed = Crashed(tmp_path)
    assert ironkv("verify", tmp_path / "node").out.count("committed up to entry 6 of 10") == 1
    for words, index in (((), 10), (("--at", 9), 9), (("--at", STAMP_MS + 8), 8)):
        ran = crashed.restore(*words)
        assert ran.json["index"] == index
        assert ran.err == "", "a single server has committed all that it has written"


@pytest.mark.parametrize("end", [10, STAMP_MS + 10])
def test_point_after_the_journal_is_refused(tmp_path: Path, end: int) -> None:
    crashed = Crashed(tmp_path)
    assert crashed.restore("--at", end).json["index"] == 10
    ran = crashed.restore("--at", end + 1)
    assert ran.status == 1
    assert "which ends with entry 10" in ran.err


def test_journal_that_ends_before_the_backup_is_refused(tmp_path: Path) -> None:
    behind = Builder(tmp_path / "behind")
    behind.write("SET 1 v")
    behind.stop()
    ran = Crashed(tmp_path).restore(journal="behind")
    assert ran.status == 1
    assert "before the backup" in ran.err


def test_member_warns_unless_it_knows_that_the_point_is_complete(tmp_path: Path) -> None:
    crashed = Crashed(tmp_path, MEMBERS)
    for at, warns in ((6, False), (7, True), (STAMP_MS + 5, False), (STAMP_MS + 6, True)):
        ran = crashed.restore("--at", at)
        assert (ran.status, "may be missing" in ran.err) == (0, warns), at
    assert "the restore ends with entry 10" in crashed.restore().err
