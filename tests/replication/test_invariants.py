"""Assertions in production: broken bookkeeping stops one node before it writes, and no input can do that."""

import contextlib
import random
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from ironkv.errors import DamagedEntry, FatalError, InvariantViolation, NotAvailable
from ironkv.exit_status import TEMPORARY_FAILURE
from ironkv.raft.config import HardState, RaftConfig
from ironkv.raft.core import RaftCore
from ironkv.raft.messages import (
    BATCH,
    NOOP,
    Append,
    AppendReply,
    Entry,
    Message,
    Persist,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from ironkv.raft.persistent_state import PersistentState
from ironkv.storage import journal as journal_module
from ironkv.storage.io_thread import Done
from ironkv.storage.journal import DiskFull, Journal
from ironkv.storage.snapshots.store import Damaged, Manifest, SnapshotStore
from tests.support.journals import MAP, entries, held, persist
from tests.support.raft_cores import THREE, alone, follower
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

# -- the Raft core


@pytest.mark.parametrize(
    ("term", "vote", "text"),
    [(4, None, "term would decrease"), (5, "c", "vote in term 5"), (5, None, "vote in term 5")],
)
def test_a_term_or_a_vote_is_never_taken_back(term: int, vote: str | None, text: str) -> None:
    hard = PersistentState(5, "b", recovering=False)
    with pytest.raises(InvariantViolation, match=text):
        hard.set(term, vote)
    assert (hard.term, hard.voted_for) == (5, "b")


def test_a_node_leads_only_with_its_own_vote() -> None:
    with pytest.raises(InvariantViolation, match="would lead term 1"):
        follower(1)._become_leader(2.0)


@pytest.mark.parametrize("index", [0, 2])
def test_the_commit_index_neither_decreases_nor_leaves_the_log(index: int) -> None:
    core, _ = alone()
    assert core.commit == core.last_index == 1
    with pytest.raises(InvariantViolation, match="commit index would move"):
        core.log.commit_to(index)


@pytest.mark.parametrize("field", ["durable", "written", "last_index"])
def test_a_log_that_contradicts_itself_is_not_written(field: str) -> None:
    core, _ = alone()
    core.propose(b"x")
    setattr(core.log, field, 7)
    with pytest.raises(InvariantViolation, match="the log ends at entry"):
        core.ready(0.0)


def test_a_leader_that_replaces_its_own_entries_violates_nothing_here() -> None:
    core = follower(1)
    core.step(Append("b", "a", 2, 0, 0, 0, 1, entries(1, 5)), 2.0)
    core.step(Append("b", "a", 2, 1, 1, 5, 1, entries(2, 2, term=2)), 3.0)
    assert core.commit == core.last_index == 2


def any_message(draw: random.Random, core: RaftCore) -> Message:
    """Return a well-formed message that need not follow the protocol."""
    sender = draw.choice("bbc")
    term = max(core.term + draw.choice((-1, 0, 0, 0, 0, 0, 1)), 0)
    # Contradicting a committed entry is a fatal error of its own, which would end most runs early.
    index = max(core.last_index + draw.randint(-3, 1), core.commit)
    prev_term = core.log.term(index) if core.log.knows(index) else term
    new_term = draw.randint(min(prev_term, term), term)
    new = tuple(Entry(index + 1 + n, new_term, BATCH, b"x") for n in range(draw.randrange(4)))
    commit = draw.choice((0, 0, index + 9))
    messages: list[Message] = [
        *[Append(sender, "a", term, index, prev_term, commit, 1, new, draw.random() < 0.5)] * 4,
        AppendReply(sender, "a", term, draw.randrange(4), draw.choice((None, index, index + 2))),
        Vote(sender, "a", term, index + 2, term, transfer=True, round=9),
        VoteReply(sender, "a", term, granted=True),
        PreVoteReply(sender, "a", term + 1, granted=True),
        TimeoutNow(sender, "a", term, 9),
    ]
    return draw.choice(messages)


def run_among_faulty_peers(draw: random.Random, journal: Journal) -> None:
    """Run a core with arbitrary messages, snapshots and slow writes. Raises FatalError."""
    core = RaftCore(RaftConfig("a", THREE), HardState(), journal, draw, 0.0)
    writing: Persist | None = None
    for now in range(0, 8_000, 100):
        core.step(any_message(draw, core), now)
        core.tick(now)
        if draw.random() < 0.05:
            core.install(core.commit + draw.randint(0, 4), core.term, now)
        if draw.random() < 0.02 and core.leader != "a":
            core.begin_recovery(now + 1)
        with contextlib.suppress(NotAvailable):
            core.propose(b"x")
        if writing is not None and draw.random() < 0.4:
            journal.write(writing)
            core.persisted(writing.mark, now)
            writing = None
        while ready := core.ready(now):
            writing = ready.persist or writing


@pytest.mark.parametrize("seed", range(40))
def test_no_peer_can_cause_a_violation(seed: int, tmp_path: Path) -> None:
    with contextlib.closing(Journal(tmp_path / "journal", MAP)) as journal:
        try:
            run_among_faulty_peers(random.Random(seed), journal)
        except InvariantViolation:
            raise
        except FatalError:  # a second leader in this node's term
            pass


# -- the journal


@pytest.fixture(params=[False, True], ids=["lmdb", "wal"])
def journal(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Journal]:
    """Yield a journal with five entries, of which three are committed."""
    with contextlib.closing(Journal(tmp_path / "journal", MAP, write_ahead=request.param)) as journal:
        journal.write(persist(*entries(1, 2)))
        journal.write(persist(*entries(3, 5), commit=3))
        yield journal


@pytest.mark.parametrize(
    "write", [persist(*entries(3, 3, term=2), term=2), Persist(persist().mark, 2, None, 2, (), reset=(2, 2))]
)
def test_the_journal_keeps_committed_entries(journal: Journal, write: Persist) -> None:
    position = journal.position
    with pytest.raises(InvariantViolation, match="entries up to 3 are committed"):
        journal.write(write)
    journal.note_commit(5)
    assert journal.position == position
    assert held(journal) == list(entries(1, 5))


@pytest.mark.parametrize(("term", "vote"), [(2, "a"), (3, "b"), (3, None)])
def test_the_journal_keeps_the_term_and_the_vote(journal: Journal, term: int, vote: str | None) -> None:
    journal.write(persist(term=3, vote="a", commit=3))
    position = journal.position
    with pytest.raises(InvariantViolation, match="would replace term 3 and the vote for a"):
        journal.write(persist(*entries(6, 6), term=term, vote=vote, commit=3))
    journal.note_commit(5)
    assert journal.position == position


def test_a_truncation_is_repeated_after_a_full_disk(
    journal: Journal, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The failed write has a commit index beyond its own first entry, which must not count for the retry."""

    def fail(*_: object) -> None:
        raise OSError("no space")

    write = persist(*entries(4, 6, term=2), term=2, commit=6)
    with monkeypatch.context() as patch:
        patch.setattr(journal_module, "is_full", lambda path: True)
        patch.setattr(journal, "_drop_old", fail)
        with pytest.raises(DiskFull):
            journal.write(write)
    journal.write(write)
    assert held(journal) == [*entries(1, 3), *entries(4, 6, term=2)]


# -- whole nodes: each violation reaches `Scheduler.fail`, which makes a real process exit


def skip_an_entry(node: VirtualNode) -> None:
    node.group.machine.applied -= 1
    node.client().send("SET k v")


def erase_the_vote(node: VirtualNode) -> None:
    node.core.hard.voted_for = None
    node.client().send("SET k v")


def repeat_an_entry_in_memory(node: VirtualNode) -> None:
    node.core.log._tail.append(node.core.log._tail[-1])
    node.client().send("SET k v")


def forget_the_write_in_progress(node: VirtualNode) -> None:
    node.driver._writing = True
    node.core.store_commit()


def overstate_the_commit_of_the_journal(node: VirtualNode) -> None:
    node.journal._committed += 100
    node.client().call(b"SET", b"k", random.Random(1).randbytes(200_000))  # too large for the write-ahead log


def trim_without_a_snapshot(node: VirtualNode) -> None:
    node.persistence.compaction.trim_to = lambda *_, **__: 1  # type: ignore[method-assign]


def overtake_a_snapshot(node: VirtualNode) -> None:
    node.client().send("SAVE")
    node.cluster.advance(500)
    node.client().ask("SET k v")
    assert node.persistence.begin()
    snapshots = node.persistence.snapshots
    snapshots.manifests = [replace(snapshots.manifests[-1], index=1_000)]


@pytest.mark.parametrize(
    ("corrupt", "text"),
    [
        (skip_an_entry, "would be applied after entry"),
        (erase_the_vote, "and a vote for None"),
        (repeat_an_entry_in_memory, "entries in memory"),
        (forget_the_write_in_progress, "another one is in progress"),
        (overstate_the_commit_of_the_journal, "would remove the entries"),
        (trim_without_a_snapshot, "which no snapshot has"),
        (overtake_a_snapshot, "would replace the newer snapshot"),
    ],
)
def test_a_violation_stops_only_its_node(
    cluster: Cluster, leader: VirtualNode, corrupt: Callable[[VirtualNode], None], text: str
) -> None:
    def run() -> None:
        corrupt(leader)
        cluster.advance(2_000)

    assert leader.client().ask("SET before 1") == [b"OK"]
    with pytest.raises(InvariantViolation, match=text):
        run()
    assert isinstance(leader.faults[0], InvariantViolation)
    assert not any(node.faults for node in cluster.nodes.values() if node is not leader)
    cluster.crash(leader.id)
    assert cluster.boot(leader.id).elect().client().ask("GET before") == [b"1"]


def test_a_snapshot_never_stores_a_wrong_index(cluster: Cluster, leader: VirtualNode) -> None:
    leader.client().ask("INCR n")
    leader.group.machine.applied -= 1
    with pytest.raises(InvariantViolation, match="the last applied entry is"):
        leader.client().ask("SAVE")
    assert leader.faults
    cluster.crash(leader.id)
    assert cluster.boot(leader.id).nodes[leader.id].persistence.snapshots.newest is None


def test_a_local_command_that_tears_a_batch_stops_the_node(leader: VirtualNode) -> None:
    """The batch has a receiver without a count, so later replies would reach the wrong clients."""

    class Full(list[int]):
        def append(self, count: int) -> None:
            raise MemoryError

    client = leader.client()
    leader.proposals.open_batch.counts = Full()
    with pytest.raises(FatalError, match="replies could reach the wrong clients"):
        client.ask("IRONKV SESSION-OPEN")
    assert leader.faults


def test_a_watch_since_a_damaged_entry_fails_and_stops_no_node(leader: VirtualNode) -> None:
    """The node can repair the entry with its next snapshot, but only if it keeps running."""

    def damaged(log: object, index: int) -> int:
        raise DamagedEntry(index, "the entry is damaged")

    client = leader.client()
    client.ask("WATCH k")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(leader.core.log), "term", damaged)
        assert client.ask("IRONKV WATCHED-SINCE 1 1 0") == [b"OK"]
    assert client.ask("MULTI", "SET k v", "EXEC")[-1] is None


def test_a_snapshot_never_replaces_newer_data(cluster: Cluster, leader: VirtualNode) -> None:
    node = cluster.followers()[0]
    index = node.group.machine.applied = node.core.commit + 1
    with pytest.raises(InvariantViolation, match="would replace the newer data"):
        node.driver.install(index, node.core.term, None, lambda: pytest.fail("the data was replaced"))


def test_entries_stay_in_order_if_a_change_of_role_enters_the_driver_again(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = cluster.advance(500).followers()[0]
    last = node.core.last_index
    term = node.core.term + 1

    def commit(index: int) -> None:
        entry = Entry(index, term, NOOP, b"")
        append = Append(
            leader.id, node.id, term, index - 1, node.core.log.term(index - 1), index, 1, (entry,)
        )
        node.driver.received([append], cluster.now)

    monkeypatch.setattr(node.group.wiring, "role_changed", lambda: commit(last + 2))
    commit(last + 1)
    assert node.group.machine.applied == last + 2


# -- states that a correct node reaches, and that must neither stop it nor spoil its files


def test_the_snapshot_that_was_finished_last_is_current_after_a_restart(tmp_path: Path) -> None:
    with contextlib.closing(SnapshotStore(tmp_path / "snapshots", MAP)) as store:
        for index in (3, 5, 4):
            store.finish(Manifest(index, 1, index, 0, b""))
    with contextlib.closing(SnapshotStore(tmp_path / "snapshots", MAP)) as store:
        assert [manifest.index for manifest in store.manifests] == [3, 4]


@pytest.mark.parametrize("is_newer", [False, True], ids=["same index", "higher index"])
@pytest.mark.parametrize("crashes_early", [False, True])
def test_a_snapshot_that_ends_as_a_refetch_begins_does_not_bring_wrong_data_back(
    cluster: Cluster,
    leader: VirtualNode,
    monkeypatch: pytest.MonkeyPatch,
    is_newer: bool,
    crashes_early: bool,
) -> None:
    client = leader.client()
    client.ask("SET a right")
    node = cluster.advance(100).followers()[0]
    node.keyspace.database(0).set(b"a", b"wrong")
    node.persistence.begin()  # the next snapshot shares the wrong image with this one
    cluster.advance(500)
    client.ask("SET x 1")
    difference = leader.group.machine.applied
    client.send("SAVE")
    cluster.advance(500)
    if is_newer:
        client.ask("SET y 1")
        cluster.advance(100)

    # The disk thread stalls just before it writes the manifest, until the leader's snapshot has arrived.
    tasks: deque[tuple[Callable[[], object], Done]] = deque()

    def run_tasks() -> None:
        for _ in range(len(tasks)):
            node.in_thread(*tasks.popleft())

    with monkeypatch.context() as patch:
        patch.setattr(node.persistence, "in_thread", lambda work, done: tasks.append((work, done)))
        assert node.persistence.begin()
        job = node.persistence._snapshotting._job
        assert job is not None
        while not job.finishing:
            run_tasks()
            cluster.advance(1)
        node.persistence.refetch(difference)
        node.group.stop_serving()
        cluster.advance(1_500)
        assert node.persistence._receiving._loading
    run_tasks()
    assert node.persistence.snapshots.covers(job.index)

    if not crashes_early:
        cluster.advance(5_000)
    cluster.crash(node.id)
    node = cluster.boot(node.id).advance(5_000).nodes[node.id]
    assert not node.persistence.refetching.active
    assert node.client().ask("GET a") == [b"right"]


def test_the_journal_is_not_trimmed_for_a_snapshot_that_fails_to_load(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster(3, snapshot={"trailing_log_entries": 1}).boot()
    client = cluster.elect().client()
    node = cluster.followers()[0]
    for _ in range(10):
        client.ask("INCR n")
    cluster.advance(100).isolate(node.id)
    for _ in range(10):
        client.ask("INCR n")
    cluster.advance(20_000)
    client.send("SAVE")
    cluster.advance(2_000)

    def load_slowly_and_fail(*_: object) -> Iterator[float]:
        node.journal._note(DamagedEntry(5, "damaged"))
        for _step in range(50):
            cluster.now += 10
            yield 0.0
        cluster.isolate(node.id)
        raise Damaged("cannot be decoded")

    monkeypatch.setattr(node.persistence.snapshots, "load", load_slowly_and_fail)
    cluster.heal(lose=True)
    cluster.advance(3_000)
    assert node.persistence.scrubber.damage_count == 1
    cluster.crash(node.id)
    cluster.boot(node.id).heal(lose=True)
    assert cluster.advance(3_000).nodes[node.id].client().ask("GET n") == [b"20"]


@pytest.mark.smoke
@pytest.mark.parametrize("way", ["guard", "contain"])
def test_the_process_exits_even_if_python_omits_assert_statements(way: str) -> None:
    program = (
        "from ironkv.raft.persistent_state import PersistentState\n"
        "from ironkv.replication.scheduler import Scheduler\n"
        f"Scheduler().{way}(PersistentState(5, None, False).set, 4, None)\n"
    )
    ended = subprocess.run([sys.executable, "-O", "-c", program], capture_output=True, text=True, check=False)
    assert ended.returncode == TEMPORARY_FAILURE
    assert ended.stderr.startswith("invariant violated: the term would decrease from 5 to 4. ")
    assert "Traceback" in ended.stderr
