"""A node keeps collections unpacked while it has memory to spare, and plans for the time to unpack them."""

import itertools
from types import SimpleNamespace
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.memory import headroom, machine_memory, unpack_budget
from ironkv.server import admission
from ironkv.state.commands.costs import write_meter
from ironkv.state.commands.costs.model import work_to_unpack
from ironkv.state.keyspace import draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine import state_machine
from ironkv.state.types.packing import PackedValue
from ironkv.system.cgroups import PROCESS_BYTES
from tests.support.node_reports import info
from tests.support.values import applied, fill, stored, structures
from tests.support.virtual_cluster import Maker, VirtualNode

FEEDS = 20
FEED_BYTES = 18_000
"""A little more than the memory of one unpacked feed."""
POSTS = [f"LSET k{number} 0 123456789" for number in range(FEEDS)]


def set_free(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    monkeypatch.setattr(machine_memory, "until_full", lambda unused: size)


def set_process(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    """Let the process appear `size` bytes larger than a node without keys."""
    process = SimpleNamespace(own_bytes=lambda: PROCESS_BYTES + size, unused=0)
    monkeypatch.setattr(unpack_budget, "process_memory", process)


@pytest.fixture
def node(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> VirtualNode:
    """Return a leader with ample memory and unpacked feeds."""
    monkeypatch.setattr(unpack_budget, "UNPACKED_BUDGET_MIN", 0)
    set_free(monkeypatch, 1 << 30)
    set_process(monkeypatch, 1 << 30)
    node = make_cluster(1).boot().elect()
    node.cluster.advance(1_100)
    node.client().ask(*(fill("RPUSH", f"k{number}") for number in range(FEEDS)))
    node.cluster.advance(1_100)
    post(node, "pipeline")
    return node


def post(node: VirtualNode, way: str) -> list[Any]:
    """Write to all feeds, and return the replies."""
    client = node.client()
    if way == "script":
        text = (
            b"for i = 0, %d do redis.call('lset', 'k' .. i, 0, 123456789) end return redis.status_reply('OK')"
        )
        client.raw(encode([b"EVAL", text % (FEEDS - 1), b"0"]))
    else:
        client.send(*(["MULTI", *POSTS, "EXEC"] if way == "transaction" else POSTS))
    node.cluster.advance(500)
    return client.take()[-1] if way == "transaction" else client.take()


def test_values_are_compressed_only_when_memory_is_short(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.cluster.advance(3_000)
    assert structures(node.keyspace) == FEEDS
    set_free(monkeypatch, FEEDS * FEED_BYTES)
    node.cluster.advance(1_100)
    assert structures(node.keyspace) == FEEDS, "half of the spare memory"
    node.client().ask(f"CONFIG SET maxmemory {node.keyspace.settled_bytes() + FEED_BYTES}")
    node.cluster.advance(1_100)
    assert 0 < node.keyspace.unpacked_bytes() <= 2 * FEEDS * FEED_BYTES // 8
    set_free(monkeypatch, -1 << 20)
    node.cluster.advance(1_100)
    assert not structures(node.keyspace)


def test_the_budget_is_what_the_data_leaves_of_maxmemory(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_free(monkeypatch, FEEDS * FEED_BYTES)
    node.client().ask(f"CONFIG SET maxmemory {node.keyspace.settled_bytes() + 10 * FEED_BYTES}")
    node.cluster.advance(1_100)
    assert structures(node.keyspace) == 10


def test_values_that_fit_into_maxmemory_unpacked_stay_unpacked(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The strings of an unpacked value are in the counted size too, but take memory only once."""
    set_free(monkeypatch, FEEDS * FEED_BYTES)
    set_process(monkeypatch, node.keyspace.unpacked_bytes())
    node.client().ask(f"CONFIG SET maxmemory {node.keyspace.unpacked_bytes()}")
    node.cluster.advance(1_100)
    assert structures(node.keyspace) == FEEDS


def test_the_budget_is_at_most_maxmemory(node: VirtualNode) -> None:
    node.client().ask(f"CONFIG SET maxmemory {5 * FEED_BYTES}")
    node.cluster.advance(1_100)
    assert structures(node.keyspace) == 5


def test_the_budget_follows_the_memory_without_a_timer(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No timer runs while a node replays its log."""
    monkeypatch.setattr(state_machine, "MEMORY_CHECK_ENTRIES", 1)
    monkeypatch.setattr(unpack_budget, "UNMEASURED_GROWTH", -1 << 40)
    monkeypatch.setattr("ironkv.features.memory.pressure.UNMEASURED_BYTES", 0)
    set_free(monkeypatch, -1 << 20)
    applied("SET a b", machine=node.group.machine)
    assert not structures(node.keyspace)


def test_a_replay_has_the_whole_budget_from_its_first_entry(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    budgets = []
    apply = state_machine.StateMachine.apply

    def noting(machine: state_machine.StateMachine, entry: Any) -> Any:
        budgets.append(machine.keyspace.unpacked_budget)
        return apply(machine, entry)

    monkeypatch.setattr(state_machine.StateMachine, "apply", noting)
    (name,) = node.cluster.names
    node.cluster.crash(name)
    node.cluster.boot()
    assert set(budgets) == {node.keyspace.unpacked_budget}


def test_memory_purge_compresses_all_values_in_steps(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(unpack_budget, "COMPRESSED_AT_ONCE", FEED_BYTES)
    client = node.client()
    client.send("MEMORY PURGE")
    node.cluster.advance(100)
    assert (client.take(), structures(node.keyspace)) == ([b"OK"], 0)
    post(node, "pipeline")
    assert client.ask("MULTI", "MEMORY PURGE", "EXEC")[-1] == [b"OK"]
    node.cluster.advance(100)
    assert not structures(node.keyspace)


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
@pytest.mark.parametrize("way", ["pipeline", "transaction", "script"])
def test_unpacking_on_a_nearly_full_node_costs_no_key_and_no_write(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch, way: str, policy: str
) -> None:
    monkeypatch.setattr(headroom, "MARGIN_MIN", 5 * FEED_BYTES)
    client = node.client()
    client.ask(f"CONFIG SET maxmemory-policy {policy}")
    client.ask(f"CONFIG SET maxmemory {int(info(client, 'used_memory') / 0.97)}")
    for _ in range(2):
        client.ask("MEMORY PURGE")
        assert set(post(node, way)) == {b"OK"}
        assert client.ask(*(f"LLEN k{number}" for number in range(FEEDS))) == [300] * FEEDS
    assert info(client, "evicted_keys") == 0


@pytest.mark.parametrize("is_compressed", [False, True])
def test_a_pipeline_to_many_feeds_gets_several_entries(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch, is_compressed: bool
) -> None:
    """The form on the leader must not matter, because a follower may have compressed the values."""
    if is_compressed:
        node.client().ask("MEMORY PURGE")
    monkeypatch.setattr(admission, "ENTRY_WORK_NS", 5 * work_to_unpack(stored(node.keyspace, b"k0")))
    before = node.core.last_index
    assert post(node, "pipeline") == [b"OK"] * FEEDS
    assert 4 <= node.core.last_index - before <= 6


@pytest.mark.parametrize("line", ["LMPOP 1 k{} LEFT", "LMOVE inbox k{} LEFT LEFT"])
def test_every_key_of_a_write_is_charged(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    node.client().ask("RPUSH inbox" + " post" * FEEDS)
    monkeypatch.setattr(admission, "ENTRY_WORK_NS", 5 * work_to_unpack(stored(node.keyspace, b"k0")))
    before = node.core.last_index
    node.client().ask(*map(line.format, range(FEEDS)))
    assert node.core.last_index - before >= 4


def test_every_key_of_a_read_behind_a_write_is_charged(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = node.client()
    client.ask(*(fill("SADD", f"s{number}") for number in range(FEEDS)))
    node.cluster.advance(1_100)
    monkeypatch.setattr(admission, "ENTRY_WORK_NS", 5 * work_to_unpack(stored(node.keyspace, b"s0")))
    before = node.core.last_index
    client.ask(*(line for number in range(FEEDS) for line in ("SET k v", f"SINTER none s{number}")))
    assert node.core.last_index - before >= 4


def test_a_pipeline_to_one_feed_gets_one_entry(node: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "ENTRY_WORK_NS", 5 * work_to_unpack(stored(node.keyspace, b"k0")))
    before = node.core.last_index
    node.client().ask(*["LPUSH k0 post", "RPOP k0"] * FEEDS)
    assert node.core.last_index - before == 1


# -- requests that cannot be split

ROUNDS = 5


@pytest.fixture
def slow_node(node: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> VirtualNode:
    """Return a leader that needs 1 ms to unpack a feed, and allows a write 10 ms."""
    unpacked = PackedValue.unpacked

    def slowly(value: PackedValue) -> Any:
        node.cluster.clock.ns += 1_000_000
        return unpacked(value)

    monkeypatch.setattr(draft, "UNPACKED_BUDGET_MIN", 0)
    monkeypatch.setattr(PackedValue, "unpacked", slowly)
    node.client().ask("CONFIG SET limits.max_write_work_ms 10")
    return node


def go_round(node: VirtualNode, way: str) -> Any:
    """Pop from each feed in turn, several times. Return the reply."""
    client = node.client()
    if way == "script":
        text = b"for i = 0, %d do redis.call('lpop', 'k' .. i %% %d) end" % (ROUNDS * FEEDS - 1, FEEDS)
        client.raw(encode([b"EVAL", text, b"0"]))
    else:
        client.send("MULTI", *[f"LPOP k{number}" for number in range(FEEDS)] * ROUNDS, "EXEC")
    node.cluster.advance(500)
    return client.take()[-1]


@pytest.mark.parametrize("way", ["transaction", "script"])
@pytest.mark.parametrize("fitting", [2, FEEDS - 2])
def test_a_request_that_keeps_unpacking_is_refused(slow_node: VirtualNode, way: str, fitting: int) -> None:
    """Even if only a few feeds do not fit, a round over all of them always misses."""
    client = slow_node.client()
    client.ask(f"CONFIG SET maxmemory {fitting * FEED_BYTES}")
    slow_node.cluster.advance(1_100)
    before = slow_node.core.last_index
    assert "on unpacking compressed collections" in go_round(slow_node, way)
    assert slow_node.core.last_index == before
    assert slow_node.keyspace.counters.unpacking_s > 0.01


@pytest.mark.parametrize("way", ["transaction", "script"])
def test_a_node_with_free_memory_takes_any_time_to_unpack(slow_node: VirtualNode, way: str) -> None:
    client = slow_node.client()
    client.ask("MEMORY PURGE")
    go_round(slow_node, way)
    assert client.ask("LLEN k0") == [300 - ROUNDS]


def test_idle_values_make_way_for_those_of_a_transaction(slow_node: VirtualNode) -> None:
    client = slow_node.client()
    client.ask(*(fill("RPUSH", f"idle{number}") for number in range(FEEDS)))
    slow_node.cluster.advance(1_100)
    client.ask("MEMORY PURGE", f"CONFIG SET maxmemory {(FEEDS + 1) * FEED_BYTES}")
    slow_node.cluster.advance(1_100)
    client.ask(*(f"LINDEX idle{number} 0" for number in range(FEEDS)))
    assert len(go_round(slow_node, "transaction")) == ROUNDS * FEEDS


def test_a_transaction_whose_draft_outgrows_the_machine_gets_oom(
    slow_node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow_node.client().ask("MEMORY PURGE")
    counter = itertools.count(step=100 << 20)
    monkeypatch.setattr(slow_node.features.memory, "process_bytes", lambda: next(counter))
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 500 << 20)
    slow_node.cluster.advance(1_100)
    assert "OOM command not allowed: a node has too little free memory" in go_round(slow_node, "transaction")
    assert slow_node.client().ask("LLEN k0") == [300]


@pytest.mark.parametrize("write", ["LPOP k{}", "LREM k{} 0 missing"])
@pytest.mark.parametrize("is_full", [False, True])
def test_a_draft_may_unpack_more_than_writes_may_add(
    slow_node: VirtualNode, monkeypatch: pytest.MonkeyPatch, write: str, is_full: bool
) -> None:
    """Outside a container, writes get a quarter of the free memory, and unpacked values get half of it."""
    client = slow_node.client()
    client.ask("MEMORY PURGE", "CONFIG SET limits.max_write_work_ms 30")
    sizes = [0]
    structure_of = Keyspace.structure_of

    def growing(keyspace: Keyspace, value: PackedValue) -> Any:
        structure = structure_of(keyspace, value)
        sizes.append(structure.size_bytes())
        return structure

    monkeypatch.setattr(Keyspace, "structure_of", growing)
    monkeypatch.setattr(slow_node.features.memory, "process_bytes", lambda: sum(sizes))
    monkeypatch.setattr(write_meter, "RETAINED_FREE", 0)
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: FEEDS * FEED_BYTES // 2)
    slow_node.cluster.advance(1_100)
    if is_full:
        monkeypatch.setattr(machine_memory, "until_full", lambda unused: -sum(sizes) or 1 << 30)
    client.send("MULTI", *map(write.format, range(FEEDS)), "EXEC")
    slow_node.cluster.advance(500)
    assert ("OOM" in str(client.take()[-1])) == is_full
