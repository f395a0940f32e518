"""Cases that no other test covered, as planted bugs showed (`tests/mutation`)."""

from collections.abc import Callable
from typing import Any

import lmdb
import pytest

from ironkv.config.settings import SnapshotSection
from ironkv.errors import FatalError
from ironkv.raft.config import Overloaded
from ironkv.raft.messages import Entry, EntryKind
from ironkv.replication.disk.persistence import Persistence
from ironkv.replication.events import GroupEvents
from ironkv.replication.writes.proposals import Proposals
from ironkv.state.commands.costs.model import FREE
from ironkv.state.machine import entry_codec
from ironkv.storage.snapshots.policy import SnapshotPolicy
from ironkv.storage.snapshots.store import Manifest
from tests.support.exceptions import never_fails
from tests.support.proposals import NOT_READ, LogOf
from tests.support.versions import new_machine
from tests.support.virtual_cluster import Maker


def test_a_write_in_flight_at_step_down_is_answered(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    client = leader.client()
    cluster.isolate(leader.id)
    client.send("SET a 1")
    cluster.advance(5000)
    (reply,) = client.take()
    assert reply.startswith("-UNKNOWN")


def test_writes_refused_at_step_down_are_counted(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect()
    cluster.automatic_disk = False
    leader.client().send("SET a 1")
    cluster.settle()
    client = leader.client().send("SET b 1")  # it waits for the end of the first write
    cluster.isolate(leader.id)
    cluster.advance(2_000)
    assert client.take()[0].startswith("-CLUSTERDOWN")
    assert leader.proposals.stats.proposals_refused == 1


def test_write_that_a_full_log_refused_is_proposed_once() -> None:
    machine = new_machine()
    proposals = Proposals(machine, GroupEvents(), lambda: NOT_READ, never_fails)
    told: list[Any] = []

    class Asker:
        batch = None
        pending = 0
        recorder = None
        counts_bytes = True

        @staticmethod
        def deliver(replies: list[Any]) -> None:
            told.extend(replies)

    proposals.write(Asker(), [[b"INCR", b"n"]], FREE, 0)  # type: ignore[arg-type]
    entries: list[Entry] = []

    def refuse(data: bytes) -> Entry:
        raise Overloaded

    def take(data: bytes) -> Entry:
        entries.append(Entry(len(entries) + 1, 1, EntryKind.BATCH, data))
        return entries[-1]

    proposals.propose(1, LogOf(machine, entries, refuse))
    proposals.propose(2, LogOf(machine, entries, take))
    assert [entry_codec.decode(entry.data)[1] for entry in entries] == [[[b"INCR", b"n"]]]
    for entry in entries:
        proposals.in_flight.apply(entry, Overloaded)
    assert told == [1]
    assert proposals.idle


def test_trimming_keeps_the_log_behind_a_snapshot_being_sent() -> None:
    compaction = SnapshotPolicy(SnapshotSection(trailing_log_entries=0, trailing_log_bytes=0), 0.0)
    compaction.advanced(100, 5000)
    compaction.begun(1.0)
    compaction.finished(Manifest(100, 1, 0, 5, b""), 10, 2.0)
    assert compaction.trim_to(1 << 63, 100) == 100
    for keep_tail in (True, False):
        assert compaction.trim_to(40, 100, keep_tail) == 40


def test_failed_lmdb_environment_stops_the_node(make_cluster: Maker) -> None:
    """The node could not store snapshots any more, so a follower that needs one would never catch up."""
    node = make_cluster().boot().elect()
    told: list[object] = []

    def fail() -> None:
        raise FatalError("snapshots could not be written") from lmdb.PanicError("MDB_PANIC")

    class Now:
        """Snapshot thread that runs its work at once."""

        @staticmethod
        def do(work: Callable[[], object], done: Callable[[BaseException | None], None]) -> None:
            try:
                work()
            except FatalError as fault:
                done(fault)

    storage = node.persistence
    storage._worker, worker = Now(), storage._worker  # type: ignore[assignment]
    Persistence.in_thread(storage, fail, told.append)
    storage._worker = worker
    with pytest.raises(FatalError, match="Check the disk"):
        node.cluster.turn()
    assert node.faults
    assert not told
