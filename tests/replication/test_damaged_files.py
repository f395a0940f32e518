"""Each kind of damage to each file of a data directory.

Afterwards the node has every entry, its term and its vote; or it stops; or it recovers without a vote.
Neither a second start nor an offline tool makes a directory that has lost something pass for complete.
"""

import logging
import os
import random
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import lmdb
import pytest

from ironkv.cli.__main__ import main
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.errors import FatalError
from ironkv.state.keyspace import slot_codec
from ironkv.storage import integrity_check
from ironkv.storage.wal_format import PAGE
from tests.profiles import chosen, scaled
from tests.support.disk_faults import Files, files_of
from tests.support.recovery import TAIL
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

FLIPS = scaled(int(os.environ.get("IRONKV_EXAMPLES", "40")) // 10, in_ci=1)
"""Number of random bits that are flipped in each file, one at a time."""
NODE = "node1"
WAL = "journal/wal"
MARK = "journal.mark"
FILES = (
    "LOCK", "identity", "recent", "version", MARK, WAL, "journal/data.mdb", "journal/lock.mdb",
    "snapshots/data.mdb", "snapshots/lock.mdb",
)  # fmt: skip


class Promises(NamedTuple):
    """What a node must not forget."""

    term: int
    voted_for: str | None
    last_index: int
    digest: bytes
    """Digest of the state after the last entry."""


@dataclass
class History:
    """A cluster whose nodes have ended, with the past of one data directory."""

    cluster: Cluster
    files: Files
    copies: list[Files]
    """Earlier states, oldest first. Only the last one is from the newest checkpoint."""
    promises: Promises
    incarnation: int

    @property
    def path(self) -> Path:
        return self.cluster.path / NODE

    def restore(self, files: Files) -> None:
        shutil.rmtree(self.path)
        for name, content in files.items():
            (self.path / name).parent.mkdir(0o700, parents=True, exist_ok=True)
            (self.path / name).write_bytes(content)


def promises_of(node: VirtualNode) -> Promises:
    """Return what a node has on its disk. It applies all its entries for that, so it must end afterwards."""
    journal = node.persistence.journal
    machine = node.state_machine
    for entry in journal.replay(machine.applied + 1):
        machine.apply(entry)
    digest = slot_codec.digest_of_keyspace(machine.keyspace)
    return Promises(journal.term_at_open, journal.voted_for, journal.last_index, digest)


def live(cluster: Cluster, ending: str) -> History:
    """Let a node write, restart and take snapshots, and copy its directory in between."""
    path = cluster.path / NODE
    copies = []

    def write(count: int, size: int = 50) -> None:
        client = cluster.leader().client()
        for _ in range(count):
            assert type(client.ask(f"RPUSH list {'x' * size}")[0]) is int
        cluster.advance(200)
        copies.append(files_of(path))

    cluster.boot()
    copies.append(files_of(path))
    for _ in range(2 if ending != "young" else 0):
        cluster.elect(NODE)
        write(8)
        cluster.nodes[NODE].persistence.begin()
        cluster.advance(1_000)
        write(1, 6_000)
        cluster.nodes[NODE].persistence.note_commit()
        cluster.crash(NODE)
        copies.append(files_of(path))
        cluster.boot(NODE)
    # The journal's thread removes old entries when it is idle. That would be a checkpoint at a random time.
    cluster.nodes[NODE].persistence.writer.trim_to = lambda index: None  # type: ignore[method-assign]
    cluster.elect(NODE)
    write(3)
    write(3, 6_000 if ending == "killed" else 50)
    if ending == "after a large write":
        write(1, 140_000)
    copies.pop()
    if ending == "stopped":
        cluster.nodes[NODE].persistence.note_commit()
    for name in cluster.names:
        cluster.crash(name)
    files = files_of(path)
    assert set(files) == set(FILES)
    node = cluster.boot(NODE).nodes[NODE]
    history = History(cluster, files, copies, promises_of(node), node.persistence.directory.incarnation)
    cluster.crash(NODE)
    return history


def damages(history: History, name: str) -> Iterator[tuple[str, bytes | None]]:
    """Yield descriptions and damaged contents of a file. None is a missing file."""
    whole = history.files[name]
    rng = random.Random(name)
    yield "missing", None
    if not whole or name.endswith("lock.mdb"):  # LMDB initializes its lock file at each start
        yield "noise", rng.randbytes(len(whole) + 1)
        return
    for age, copy in enumerate(reversed(history.copies)):
        if copy.get(name, whole) != whole:
            yield f"copy {age}", copy[name]
    # The bytes that the last writes have changed, where damage is most like a write that never happened.
    unit = PAGE if len(whole) > PAGE else 4
    before = next((copy[name] for copy in history.copies[::-1] if copy.get(name, whole) != whole), b"")
    recent = [at for at in range(0, len(whole), unit) if whole[at : at + unit] != before[at : at + unit]]
    first = recent[0]
    end = recent[-1] + unit
    for size in {0, first, max(end - 2 * unit, 0), len(whole) // 16, len(whole) - 1}:
        yield f"cut to {size}", whole[:size]
    runs = {
        (0, 2 * unit),
        (first, end),
        (end - 2 * unit, end),
        (end - 4 * unit, end),
        (first + 30, len(whole)),
    }
    for low, high in runs:
        low = max(low, 0)
        high = min(high, len(whole))
        if low < high:
            yield f"zeros from {low} to {high}", whole[:low] + bytes(high - low) + whole[high:]
    yield "noise", whole[:first] + rng.randbytes(len(whole[first:end])) + whole[end:]
    for _ in range(FLIPS):
        flipped = bytearray(whole)
        at = min(rng.choice(recent) + rng.randrange(rng.choice((min(unit, 160), unit))), len(whole) - 1)
        flipped[at] ^= 1 << rng.randrange(8)
        yield f"flipped bit at {at}", bytes(flipped)


def start(history: History) -> str:
    """Start the node and end it. Return `complete`, `stops` or `recovers`; anything else is a failure."""
    cluster = history.cluster
    try:
        integrity_check.check_files(history.path)
        node = cluster.boot(NODE).nodes[NODE]
    except FatalError, lmdb.Error:
        return "stops"
    try:
        if node.core.recovering:
            is_new = node.persistence.directory.incarnation != history.incarnation
            return "recovers" if is_new and len(cluster.names) > 1 else "counts as one that remembers"
        return "complete" if promises_of(node) == history.promises else "has forgotten"
    finally:
        cluster.crash(NODE)


def check_tools(history: History, files: Files, scratch: Path) -> None:
    """Check that the offline tools refuse a directory on which the node stops, unless it lacks nothing."""
    path = history.path
    history.restore(files)
    try:
        with OfflineNode(path) as node:
            digest = slot_codec.digest_of_keyspace(node.state(node.last).keyspace)
            found = Promises(node.journal.term_at_open, node.journal.voted_for, node.last, digest)
    except FatalError, lmdb.Error:
        assert main(["verify", str(path)]), "verify"
        assert main(["dump", str(path)]), "dump"
        assert main(["export", str(path), str(scratch / "dump.rdb")]), "export"
        assert main(["recover", str(path), "--into", str(scratch / "new"), "--cluster", "new", "--yes"])
        main(["compact", str(path)])
        assert start(history) in ("stops", "recovers"), "after compact"
    else:
        assert found == history.promises, "the tools take it for complete"


@pytest.fixture(autouse=True)
def check_each_content_once(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    """Remember the results of the integrity check, because each costs a process."""
    known: dict[bytes, str] = {}
    check = integrity_check._damage

    def damage(file: Path, report: integrity_check.Report) -> str:
        content = file.read_bytes()
        if content not in known:
            known[content] = check(file, report)
        return known[content]

    monkeypatch.setattr(integrity_check, "_damage", damage)
    caplog.set_level(logging.CRITICAL)


@pytest.mark.system
@pytest.mark.parametrize(
    ("size", "ending"),
    chosen(
        [(3, "killed"), (3, "after a large write"), (3, "stopped"), (3, "young"), (1, "young")],
        in_ci=[(3, "killed"), (1, "young")],
    ),
)
def test_no_damaged_file_passes_for_complete(
    make_cluster: Maker, tmp_path: Path, size: int, ending: str
) -> None:
    history = live(make_cluster(size, snapshot=TAIL), ending)
    outcomes = set()
    for name in FILES if ending == "killed" else (WAL, "journal/data.mdb"):
        for damage, content in damages(history, name):
            files = {each: data for each, data in history.files.items() if each != name}
            files |= {name: content} if content is not None else {}
            history.restore(files)
            outcomes.add(outcome := start(history))
            assert outcome in ("complete", "stops", "recovers"), f"{name}, {damage}"
            if outcome != "complete":
                assert start(history) == outcome, f"{name}, {damage}: second start"
            if outcome == "stops" and ending == "killed":
                check_tools(history, files, tmp_path)
    assert outcomes == {"complete", "stops", "recovers"} - ({"recovers"} if size == 1 else set())


@pytest.mark.system
def test_write_ahead_log_reveals_its_damage_without_the_mark(make_cluster: Maker) -> None:
    """The mark is not flushed, so a power cut may leave an old one."""
    history = live(make_cluster(3, snapshot=TAIL), "killed")
    headers = history.files[WAL][:PAGE]
    for damage, content in damages(history, WAL):
        if damage.startswith("copy") and content is not None and content.startswith(headers):
            continue  # a copy from the same checkpoint is the whole directory as it was
        files = {name: data for name, data in history.files.items() if name not in (WAL, MARK)}
        history.restore(files | ({WAL: content} if content is not None else {}))
        assert start(history) in ("complete", "stops"), damage


@pytest.mark.system
@pytest.mark.parametrize("ending", ["killed", "stopped"])
def test_earlier_copy_of_the_whole_journal_is_noticed(make_cluster: Maker, ending: str) -> None:
    history = live(make_cluster(3, snapshot=TAIL), ending)
    for copy in history.copies[1:]:
        history.restore(history.files | {name: copy[name] for name in copy if name.startswith("journal/")})
        assert start(history) == "stops"


@pytest.mark.system
def test_compaction_keeps_the_journal_comparable_with_its_mark(make_cluster: Maker) -> None:
    history = live(make_cluster(3, snapshot=TAIL), "killed")
    assert main(["compact", str(history.path)]) == 0
    assert start(history) == "complete"
    history.restore(files_of(history.path) | {WAL: history.copies[-1][WAL], MARK: history.files[MARK]})
    assert start(history) == "complete"


@pytest.mark.system
def test_operator_can_keep_what_is_left(make_cluster: Maker, tmp_path: Path) -> None:
    history = live(make_cluster(1, snapshot=TAIL), "killed")
    history.restore(history.files | {WAL: history.copies[-1][WAL]})
    words = [str(history.path), "--into", str(tmp_path / "new"), "--cluster", "new", "--yes"]
    assert main(["recover", *words]) != 0
    assert main(["recover", *words, "--accept-loss"]) == 0
    with OfflineNode(tmp_path / "new") as node:
        assert node.last == history.promises.last_index - 3


@pytest.mark.parametrize("size", [1, 3])
def test_node_that_is_told_to_continue_from_its_snapshot_gives_up_its_vote(
    make_cluster: Maker, size: int
) -> None:
    history = live(make_cluster(size, snapshot=TAIL), "killed")
    cluster = history.cluster
    history.restore(history.files | {WAL: b""})
    with pytest.raises(FatalError, match=r"wal is truncated.*copy the directory") as refusal:
        cluster.boot(NODE)
    assert (
        ("other node" in str(refusal.value)) == ("start the node empty" in str(refusal.value)) == (size > 1)
    )
    cluster.snapshot["load_index"] = int(str(refusal.value).rpartition("--recover-snapshot ")[2])
    assert cluster.boot(NODE).nodes[NODE].core.recovering == (size > 1)
    del cluster.snapshot["load_index"]
    if size > 1:
        cluster.boot(*cluster.names[1:])
    for _ in range(3):
        assert type(cluster.elect(NODE).client().ask("RPUSH list x")[0]) is int
        cluster.crash(NODE)
        cluster.boot(NODE)


@pytest.mark.parametrize("content", [b"", b"\0\0\0", b"0\n", b"\xff7\n"])
def test_damaged_refetch_file_still_keeps_the_node_from_serving(make_cluster: Maker, content: bytes) -> None:
    cluster = make_cluster(3).boot()
    cluster.crash(NODE)
    (cluster.path / NODE / "refetch").write_bytes(content)
    assert cluster.boot(NODE).nodes[NODE].persistence.refetching.active


@pytest.mark.system
def test_missing_write_ahead_log_is_named_although_the_snapshot_is_ahead_too(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    node = cluster.elect()
    for number in range(5):
        node.client().ask(f"SET key {number}")
    node.persistence.begin()
    cluster.advance(1_000)
    cluster.crash(NODE)
    (cluster.path / NODE / WAL).unlink()
    with pytest.raises(FatalError, match=f"{WAL} is missing"):
        OfflineNode(cluster.path / NODE)
    with pytest.raises(FatalError, match=f"{WAL} is missing"):
        cluster.boot(NODE)
