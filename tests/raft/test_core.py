"""Tests of the Raft core that are clearer as plain calls than as scenarios."""

import random

import pytest

from ironkv.errors import FatalError
from ironkv.raft.config import HardState, RaftConfig
from ironkv.raft.configuration import Configuration
from ironkv.raft.core import RaftCore
from ironkv.raft.messages import (
    Append,
    AppendReply,
    Entry,
    EntryKind,
    Message,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    Role,
    Vote,
    VoteReply,
)
from ironkv.raft.term_limit import TERMS_PER_TIMEOUT
from tests.sim.disk import Disk
from tests.support.raft_cores import THREE, alone, follower, turn


def messages(core: RaftCore, now: float) -> list[Message]:
    ready = core.ready(now)
    return list(ready.messages) if ready is not None else []


def test_read_ids_differ_after_a_restart() -> None:
    """Otherwise a late reply to a read from before the restart could answer a new read."""
    ids = []
    for life in (1, 2):
        core = follower(life)
        core.read(7, 2.0)
        ids += [message.read_id for message in messages(core, 2.0) if isinstance(message, ReadIndex)]
    assert len(set(ids)) == 2
    assert all(0 < read_id < 1 << 63 for read_id in ids), "must fit a signed 64-bit integer on the wire"


def test_the_same_inputs_give_the_same_outputs() -> None:
    def run() -> list[object]:
        core = follower(3)
        out: list[object] = []
        for now in range(0, 3000, 7):
            core.tick(float(now))
            out += [core.ready(float(now)), core.next_wakeup()]
        return out

    assert run() == run()


def test_memory_holds_only_the_tail_of_the_log() -> None:
    core, disk = alone(tail_bytes=10_000)
    for _ in range(1000):
        core.propose(b"x" * 100)
        turn(core, disk)
    assert core.commit == 1001
    assert core._log.tail_bytes <= 10_000
    assert len(core._log._tail) < 60


def test_committed_entries_are_returned_once_in_small_slices() -> None:
    core, disk = alone(apply_bytes=1)
    for _ in range(50):
        core.propose(b"x")
    assert [entry.index for entry in turn(core, disk)] == list(range(2, 52))


def test_promises_of_an_earlier_process_last_from_its_end() -> None:
    """They may end while the node loads its state. So a restarted cluster elects a leader at once."""
    config = RaftConfig("a", THREE)
    for loaded_for, granted in ((config.election_timeout_ms - 1, False), (config.election_timeout_ms, True)):
        core = RaftCore(config, HardState(1), Disk(), random.Random(1), 5_000.0, since=5_000.0 - loaded_for)
        core.step(PreVote("b", "a", 2, 1, 1), 5_000.0)
        (reply,) = messages(core, 5_000.0)
        assert isinstance(reply, PreVoteReply)
        assert reply.granted is granted


def test_a_node_that_loaded_for_long_asks_for_votes_soon_but_not_at_once() -> None:
    """A present leader calls it within a heartbeat, and then it asks for none."""
    config = RaftConfig("a", THREE)
    core = RaftCore(config, HardState(1), Disk(), random.Random(1), 5_000.0, since=0.0)
    core.tick(5_000.0 + config.heartbeat_ms)
    assert not messages(core, 5_050.0)
    core.tick(5_000.0 + 2 * config.heartbeat_ms)
    assert [type(message) for message in messages(core, 5_100.0)] == [PreVote, PreVote]


def test_propose_returns_the_entry_with_its_index() -> None:
    core, _ = alone()
    assert core.propose(b"x") == Entry(2, 1, EntryKind.BATCH, b"x")


def test_two_leaders_in_a_term_are_a_fault() -> None:
    core, _ = alone()
    other = RaftCore(RaftConfig("a", THREE), HardState(), Disk(), random.Random(1), 0.0)
    # No correct run reaches this state.
    other._lead = core._lead
    other.leader = "a"
    other._hard.set(1, "a")
    with pytest.raises(FatalError, match="two leaders"):
        other.step(Append("b", "a", 1, 0, 0, 0, 1, ()), 1.0)


def test_no_read_is_served_from_committed_entries_that_the_leader_lacks() -> None:
    disk = Disk()
    disk.log = [Entry(index, 1, EntryKind.BATCH, b"") for index in (1, 2, 3)]
    core = RaftCore(RaftConfig("a", THREE), HardState(1, None, 3), disk, random.Random(1), 0.0)
    core.step(Append("b", "a", 2, 1, 1, 2, 1, ()), 1.0)
    with pytest.raises(FatalError, match="has committed writes"):
        core.step(ReadIndexReply("b", "a", 2, 1, 2), 2.0)


def test_an_append_that_conflicts_with_committed_entries_is_a_fault() -> None:
    disk = Disk()
    disk.log = [Entry(1, 1, EntryKind.BATCH, b""), Entry(2, 1, EntryKind.BATCH, b"")]
    core = RaftCore(RaftConfig("a", THREE), HardState(1, None, 2), disk, random.Random(1), 0.0)
    with pytest.raises(FatalError, match="committed"):
        core.step(Append("b", "a", 2, 2, 9, 0, 1, ()), 1.0)


def test_an_append_that_conflicts_with_compacted_entries_is_a_fault() -> None:
    core = RaftCore(RaftConfig("a", THREE), HardState(1, None, 0), Disk(), random.Random(1), 0.0)
    core.install(5, 1, 0.0)
    with pytest.raises(FatalError, match="has committed writes"):
        core.step(Append("b", "a", 2, 3, 2, 0, 1, ()), 1.0)


def test_a_node_outside_the_configuration_cannot_stop_a_member() -> None:
    """Such a node may lead another cluster of the same name, or be damaged."""
    disk = Disk()
    disk.log = [Entry(1, 1, EntryKind.BATCH, b""), Entry(2, 1, EntryKind.BATCH, b"")]
    core = RaftCore(RaftConfig("a", THREE), HardState(1, None, 2), disk, random.Random(1), 0.0)
    core.step(Append("x", "a", 2, 2, 9, 0, 1, ()), 1.0)
    core.step(Append("x", "a", 2, 0, 0, 0, 1, (Entry(1, 2, EntryKind.BATCH, b""),)), 1.0)
    assert (core.term, core.leader, core.last_index) == (1, None, 2)
    core.step(Append("x", "a", 2, 2, 1, 0, 1, ()), 1.0)
    assert (core.term, core.leader) == (2, "x"), "a member that this node does not know yet"
    leader, _ = alone()
    leader.step(Append("x", "a", 1, 0, 0, 0, 1, ()), 1.0)
    assert leader.role is Role.LEADER


def test_terms_do_not_run_out() -> None:
    """Neither one message nor many messages of a peer may raise the term to its limit."""
    last = (1 << 63) - 2
    core = follower(0)
    for kind in (Append("b", "a", last, 0, 0, 0, 1, ()), Vote("b", "a", last, 9, last, False)):
        core.step(kind, 1000.0)
        assert core.term == 1
    for kind in (
        AppendReply("x", "a", 5, 1, 1),
        VoteReply("x", "a", 5, False),
        PreVoteReply("x", "a", 5, False),
    ):
        core.step(kind, 1000.0)
        assert core.term == 1
    core.step(AppendReply("b", "a", 5, 1, 1), 1000.0)
    assert core.term == 5
    for _ in range(10_000):
        core.step(Append("b", "a", core.term + TERMS_PER_TIMEOUT // 2, 0, 0, 0, 1, ()), 1000.0)
    assert core.term <= 5 + TERMS_PER_TIMEOUT


def test_a_malformed_append_changes_nothing() -> None:
    core = follower(1)
    gap = (Entry(1, 1, EntryKind.BATCH, b""), Entry(3, 1, EntryKind.BATCH, b""))
    core.step(Append("b", "a", 1, 0, 0, 0, 1, gap), 2.0)
    assert core.last_index == 0


def test_a_follower_that_needs_a_snapshot_starts_no_election() -> None:
    """The leader's heartbeats prevent elections until a snapshot arrives."""
    disk = Disk()
    disk.base_index = 10
    disk.base_term = 1
    core = RaftCore(RaftConfig("a", THREE), HardState(1, None, 10), disk, random.Random(1), 0.0, applied=10)
    other = RaftCore(RaftConfig("b", THREE), HardState(1), Disk(), random.Random(2), 0.0)
    cores = {"a": core, "b": other}
    disks = {"a": disk, "b": other._log._stored}
    now = 0.0
    while now < 3000:
        now += 5
        for each in cores.values():
            each.tick(now)
        for _ in range(20):
            for name, each in cores.items():
                while (ready := each.ready(now)) is not None:
                    for message in ready.messages:
                        if message.to in cores:
                            cores[message.to].step(message, now)
                    if ready.persist is not None:
                        store = disks[name]
                        assert isinstance(store, Disk)
                        store.begin(ready.persist)
                        each.persisted(store.finish().mark, now)
    assert core.role is Role.LEADER
    assert other.leader == "a"
    assert core.needs_snapshot() == ("b",)
    assert other.last_index == 0


def test_a_configuration_that_replaces_an_entry_is_in_force_before_it_is_committed() -> None:
    core = follower(1)
    core.step(Append("b", "a", 1, 0, 0, 0, 2, (Entry(1, 1, EntryKind.BATCH, b""),)), 2.0)
    grown = Configuration(THREE, learners=frozenset("d"))
    core.step(Append("c", "a", 2, 0, 0, 0, 1, (Entry(1, 2, EntryKind.CONFIG, grown.encode()),)), 3.0)
    assert core.configuration == grown


def test_a_node_that_is_no_member_gets_no_read_index() -> None:
    """A removed node is sent no entries any more, so it must not serve reads."""
    core, _ = alone()
    core.step(ReadIndex("x", "a", core.term, 7), 1.0)
    assert messages(core, 1.0) == [ReadIndexReply("a", "x", core.term, 7, None)]
