"""`maxmemory` limits the counted size of the data: overwrites cost nothing, and the whole limit is usable."""

from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.modules.search.state.contents import IndexContents
from ironkv.state.keyspace.size_count import EMPTY_BYTES
from ironkv.storage.snapshots import encoder
from tests.support.memory_limits import OOM
from tests.support.node_reports import info
from tests.support.virtual_cluster import Client, Maker, VirtualNode

pytestmark = pytest.mark.extended

MB = 1 << 20
KEYS = 150
INDEX = "FT.CREATE i PREFIX 1 k SCHEMA text TEXT tag TAG number NUMERIC"


def fields(count: int, value: str) -> str:
    return " ".join(f"field{number} {value}" for number in range(count))


def scored(count: int, score: int) -> str:
    return " ".join(f"{score}.5 member{number}" for number in range(count))


def members(count: int, prefix: str) -> str:
    return " ".join(f"{prefix}{number}" for number in range(count))


WRITES: dict[str, Callable[[str, int], list[str]]] = {
    "strings": lambda key, turn: [f"SET {key} {str(turn) * 300}"],
    "SET and EXPIRE": lambda key, turn: [f"SET {key} {turn}"],
    "packed hashes": lambda key, turn: [f"HSET {key} {fields(100, str(turn))}"],
    "unpacked hashes": lambda key, turn: [f"HSET {key} {fields(200, str(turn))}"],
    "replaced hashes": lambda key, turn: [f"DEL {key}", f"HSET {key} {fields(20, str(turn))}"],
    "field TTLs": lambda key, turn: [f"HSET {key} a {turn} b {turn}", f"HEXPIRE {key} 1000 FIELDS 2 a b"],
    "intsets": lambda key, turn: [f"SADD {key} {members(100, '1000000')}"],
    "sets": lambda key, turn: [f"SADD {key} {members(100, 'm')}"],
    "sorted sets": lambda key, turn: [f"ZADD {key} {scored(80 if key[-1] == '0' else 20, turn)}"],
    "lists": lambda key, turn: [f"LPUSH {key} {members(20, str(turn))}", f"LTRIM {key} 0 19"],
    "streams": lambda key, turn: [f"DEL {key}", f"XADD {key} 1 {fields(5, str(turn))}"],
    "documents": lambda key, turn: [f'JSON.SET {key} $ {{"a":[{turn},2]}}'],
    "indexed hashes": lambda key, turn: [f"HSET {key} text {key}w{turn} tag {key}t{turn} number {turn}"],
}
"""By kind of data: the writes of a key in a turn. Each turn leaves as much data as the first one."""


@pytest.fixture
def leader(make_cluster: Maker) -> VirtualNode:
    return make_cluster(1).boot().elect()


def write_all(client: Client, kind: str, turn: int) -> list[Any]:
    keys = [f"k{number}" for number in range(KEYS)]
    replies = client.ask(*(line for key in keys for line in [*WRITES[kind](key, turn), f"EXPIRE {key} 1000"]))
    client.node.cluster.advance(500)
    return [*replies, *client.take()]


@pytest.mark.sweep
@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru", "volatile-lfu", "allkeys-random"])
@pytest.mark.parametrize("kind", WRITES)
def test_overwrites_on_a_nearly_full_node_cost_no_key_and_no_write(
    leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, kind: str, policy: str
) -> None:
    client = leader.client()
    client.ask(f"CONFIG SET maxmemory-policy {policy}", *[INDEX] * (kind == "indexed hashes"))
    write_all(client, kind, 0)
    assert not leader.keyspace.unpacked
    client.ask(f"CONFIG SET maxmemory {int(info(client, 'used_memory') / 0.97)}")
    monkeypatch.setattr(encoder, "QUEUED_MAX", 0)  # the snapshot stays in progress
    assert leader.persistence.begin()
    for turn in range(1, 5):
        assert OOM not in write_all(client, kind, turn)
    assert leader.keyspace.captures
    assert (info(client, "evicted_keys"), client.ask("DBSIZE")) == (0, [KEYS])


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
@pytest.mark.parametrize("write", ["SET", "RPUSH"])
def test_a_node_holds_about_as_much_data_as_maxmemory_says(
    leader: VirtualNode, policy: str, write: str
) -> None:
    client = leader.client()
    client.ask(f"CONFIG SET maxmemory 8mb maxmemory-policy {policy}")
    for number in range(120):
        client.raw(encode([write, f"k{number}", "v" * 100_000]))
        leader.cluster.advance(5)
    leader.cluster.advance(500)
    assert (OOM in client.take()) == (policy == "noeviction")
    assert 7.8 * MB < client.ask("DBSIZE")[0] * 100_000 < 9 * MB


def test_used_memory_is_the_sum_of_the_keys(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("CONFIG SET maxmemory-policy allkeys-lru")
    client.ask(*(line for number, write in enumerate(WRITES.values()) for line in write(f"k{number}", 0)))
    usage = [f"MEMORY USAGE k{number}" for number in range(len(WRITES))]
    before_packing = client.ask(*usage)
    leader.cluster.advance(500)
    assert client.ask(*usage) == before_packing
    assert info(client, "used_memory") == EMPTY_BYTES + sum(before_packing)
    client.ask("FLUSHALL")
    assert info(client, "used_memory") == EMPTY_BYTES
    assert info(client, "used_memory_peak") == EMPTY_BYTES + sum(before_packing)


def test_a_capped_collection_is_packed_again_after_it_was_too_long(leader: VirtualNode) -> None:
    client = leader.client()
    sizes = []
    for write in (f"ZADD top {scored(1_024, 1)}", "ZADD top 2 member1024", "ZREM top member1024"):
        client.ask(write)
        leader.cluster.advance(1_500)
        sizes.append(info(client, "used_memory"))
    assert sizes[0] == sizes[2] < sizes[1] / 2


def test_search_indexes_count(leader: VirtualNode) -> None:
    client = leader.client()
    write_all(client, "indexed hashes", 0)
    of_keys = info(client, "used_memory")
    client.ask(INDEX)
    leader.cluster.advance(1_100)
    assert info(client, "used_memory") - of_keys == info(client, "search_used_memory_indexes") > 0
    for change in ("HSET k0 text more", "DEL k1", "FT.DROPINDEX i", INDEX, "FLUSHALL"):
        client.ask(change)
        leader.cluster.advance(1_100)
        of_keys = EMPTY_BYTES + sum(database.size_bytes() for database in leader.keyspace.used())
        assert info(client, "used_memory") - of_keys == info(client, "search_used_memory_indexes")


def test_only_the_indexes_that_have_changed_are_counted_again(leader: VirtualNode) -> None:
    """A cache asks for its size after each entry."""
    client = leader.client()
    client.ask(*(f"FT.CREATE i{n} PREFIX 1 k{n} SCHEMA text TEXT" for n in range(5)))
    client.ask(*(f"HSET k{n} text old" for n in range(5)))
    leader.cluster.advance(500)
    leader.keyspace.size_bytes()
    client.ask("HSET k3 text new", "FT.SEARCH i3 new")
    with mock.patch.object(
        IndexContents, "_all_stores", autospec=True, side_effect=IndexContents._all_stores
    ) as stores:
        leader.keyspace.size_bytes()
    assert stores.call_count <= 1
