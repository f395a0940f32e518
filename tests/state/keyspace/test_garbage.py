"""Large values are freed in slices, and never while something else uses them."""

import gc
import sys
from collections.abc import Iterator

import pytest

from ironkv.state.keyspace import garbage
from ironkv.state.keyspace.keyspace import SWEEP_SLOTS, Keyspace
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.types.value_types import STRING, VALUE_TYPES
from tests.state.commands.local import Local
from tests.support.value_samples import KEY, holding

COUNT = 1_500
STRUCTURES = [name for name in VALUE_TYPES if name != STRING.name]
HASH = [b"HSET", KEY, *(b"word%d" % number for number in range(2 * COUNT))]


@pytest.fixture(autouse=True)
def small_slices(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(garbage, "LARGE_ELEMENTS", 8)
    monkeypatch.setattr(garbage, "SLICE_ITEMS", 20)
    monkeypatch.setattr(garbage, "TAKEN_ITEMS", 10)
    gc.disable()  # a collection would free the objects of earlier tests within a slice
    yield
    gc.enable()


def large(name: bytes) -> Local:
    local = holding(name, COUNT, 400)
    local.keyspace.garbage.allow(1 << 40)
    return local


def freed_by_each_slice(keyspace: Keyspace) -> list[int]:
    """Free all garbage, and return the number of small objects that each slice has freed."""
    freed = []
    while keyspace.garbage.heaps:
        before = sys.getallocatedblocks()
        keyspace.garbage.free_some()
        freed.append(before - sys.getallocatedblocks())
    return freed


def assert_freed_in_slices(keyspace: Keyspace) -> None:
    assert keyspace.garbage.is_pending
    freed = freed_by_each_slice(keyspace)
    assert sum(freed) > 200
    assert max(freed) < 100
    assert keyspace.garbage._bytes == 0


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in STRUCTURES if name != b"ReJSON-RL"])
def test_a_value_of_each_type_is_freed_in_slices(name: bytes) -> None:
    """A JSON document is one text, which is freed at once like a string."""
    local = large(name)
    if name == b"stream":
        local.do("XGROUP CREATE key group 0")
        local.do("XREADGROUP GROUP group consumer STREAMS key >")
    local.do("UNLINK key")
    assert local.keyspace.garbage.pending_values == 1
    assert_freed_in_slices(local.keyspace)
    assert local.keyspace.counters.swept == 1


@pytest.mark.extended
@pytest.mark.sweep
@pytest.mark.parametrize(
    "commands",
    [
        ["DEL key"], ["SET key v"], ["SET key v EX 9"], ["SET key v KEEPTTL"], ["MSET key v"], ["FLUSHALL"],
        ["SET other v", "RENAME other key"], ["RENAME key other", "DEL other"], ["PEXPIREAT key 1"],
        ["PEXPIRE key 1", "PING"], ["PEXPIRE key 1", "INCR key"], ["SET key v"] * 4,
        ["HPEXPIRE key 100000 FIELDS 1 word0", "DEL key"],
    ],
    ids=", ".join,
)  # fmt: skip
def test_each_way_to_lose_a_value_frees_it_in_slices(commands: list[str]) -> None:
    machine = StateMachine()
    machine.keyspace.feature_level = Local().keyspace.feature_level
    machine.keyspace.garbage.allow(1 << 40)
    machine.run(1, 1_000, [[bytes(bytearray(word)) for word in HASH]])
    requests = [command.encode().split() for command in commands]
    if commands[0] == "PEXPIRE key 1":  # the next entry meets the expired key, or is late enough to purge it
        machine.run(2, 1_000, requests[:1])
        is_purged = commands[1] == "PING"
        machine.run(3, 9_000 if is_purged else 1_002, [] if is_purged else requests[1:])
    else:
        machine.run(2, 1_000, requests)
    assert_freed_in_slices(machine.keyspace)


@pytest.mark.parametrize("name", STRUCTURES)
def test_a_value_in_use_stays_whole_and_does_not_count(name: bytes) -> None:
    local = large(name)
    value = local.db.look_at(KEY)
    before = repr([*value.pieces(100)])
    local.do("UNLINK key")
    assert local.keyspace.garbage.pending_values == 0
    freed_by_each_slice(local.keyspace)
    assert repr([*value.pieces(100)]) == before


@pytest.mark.parametrize("command", ["RENAME key other", "RENAMENX key other", "MOVE key 1"])
def test_a_value_that_gets_another_key_is_not_examined(command: str) -> None:
    """These commands are estimated as constant, but examining a stream takes time for each of its groups."""
    local = large(b"stream")
    local.do(command)
    assert not local.db.look_at(KEY)
    assert not local.keyspace.garbage.heaps


@pytest.mark.parametrize("name", STRUCTURES)
def test_a_fork_keeps_what_it_shares_with_a_deleted_value(name: bytes) -> None:
    local = large(name)
    fork = local.db.look_at(KEY).fork()
    before = repr([*fork.pieces(100)])
    local.do("UNLINK key")
    freed_by_each_slice(local.keyspace)
    assert repr([*fork.pieces(100)]) == before


def test_values_beyond_the_allowance_are_freed_at_once() -> None:
    local = large(b"hash")
    local.do("COPY key copy")
    local.do("DEL copy")
    size = local.db.look_at(KEY).size_bytes()
    local.keyspace.garbage.allow(int(2.5 * size))
    for _ in range(5):
        local.do("COPY key copy")
        local.do("DEL copy")
    assert local.keyspace.garbage.pending_values == 2


@pytest.mark.extended
def test_a_flush_leaves_a_crowded_slot_and_the_deadlines_to_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.state.keyspace.keyspace.SWEEP_WORTH", 0)
    machine = StateMachine()
    keyspace = machine.keyspace
    keyspace.garbage.allow(1 << 40)
    machine.run(1, 1, [[b"SET", b"{tag}%d" % n, b"v%d" % n, b"EX", b"%d" % (9 + n)] for n in range(COUNT)])
    machine.run(2, 1, [[b"FLUSHALL"]])
    assert sum(freed_by_each_slice(keyspace)) > COUNT, "the index of the deadlines"
    for index in range(3, 200):
        machine.run(index, 1, [])
    assert keyspace.cleared_keys() == COUNT, "entries do not wait for memory that a timer frees"
    while keyspace.garbage.flushed:
        before = sys.getallocatedblocks()
        keyspace.sweep(SWEEP_SLOTS)
        assert before - sys.getallocatedblocks() < 2 * SWEEP_SLOTS
    assert_freed_in_slices(keyspace)


def test_a_replay_keeps_no_flushed_database(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.state.keyspace.keyspace.SWEEP_WORTH", 0)
    machine = StateMachine()
    machine.run(1, 1, [[b"SET", b"k", b"v"], [b"FLUSHALL"]])
    assert not machine.keyspace.garbage.is_pending


def test_entries_help_the_timer_if_flushes_follow_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.state.keyspace.keyspace.SWEEP_WORTH", 0)
    machine = StateMachine()
    machine.keyspace.garbage.allow(1 << 40)
    machine.run(1, 1, [[b"SET", b"k", b"v"], [b"FLUSHALL"]] * 2)
    for index in range(2, 200):
        machine.run(index, 1, [])
    assert len(machine.keyspace.garbage.flushed) == 1
