"""Garbage on whole nodes in virtual time: it is freed by a timer, and does not count as data meanwhile."""

from __future__ import annotations

import pytest

from ironkv.features.memory import counted_memory, headroom, lazy_free
from ironkv.state.keyspace import garbage
from tests.features.memory.test_eviction import KEYS, OOM, Gauge, fill, installed_gauge, keys_of, limit
from tests.modules.search.node import requests
from tests.node.virtual import Cluster, VirtualNode

SADD = "SADD large " + " ".join(f"m{number}" for number in range(1_200))


class GaugeWithGarbage:
    """Takes the place of `process_memory`: the garbage takes `factor` times its estimated size."""

    def __init__(self, gauge: Gauge, node: VirtualNode, factor: float) -> None:
        self._gauge = gauge
        self._garbage = node.keyspace.garbage
        self._factor = factor
        self.forget = gauge.forget

    @property
    def measurements(self) -> int:
        return self._gauge.measurements

    def bytes(self, share: float = 0.0) -> int:
        return self._gauge.bytes() + int(self._factor * self._garbage.pending_bytes)


def test_every_node_frees_an_unlinked_value_later(cluster: Cluster, leader: VirtualNode) -> None:
    cluster.advance(1_100)
    client = leader.client()
    assert client.ask(SADD, "UNLINK large") == [1_200, 1]
    assert b"lazyfree_pending_objects:1\r" in client.ask("INFO memory")[0]
    cluster.advance(500)
    for node in cluster.nodes.values():
        (info,) = node.client().ask("INFO memory")
        assert b"lazyfree_pending_objects:0\r\nlazyfreed_objects:1\r" in info


@pytest.mark.parametrize(("policy", "factor"), [("allkeys-lru", 1.9), ("noeviction", 1.0)])
def test_garbage_causes_neither_evictions_nor_refusals(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, policy: str, factor: float
) -> None:
    gauge = GaugeWithGarbage(installed_gauge(cluster, monkeypatch), leader, factor)
    monkeypatch.setattr(counted_memory, "process_memory", gauge)
    monkeypatch.setattr(garbage, "SLICE_ITEMS", 0)  # the garbage stays
    cluster.advance(1_100)
    client = leader.client()
    fill(client, KEYS - 100)
    assert client.ask(SADD, "UNLINK large") == [1_200, 1]
    limit(cluster, policy)
    cluster.advance(2_000)
    assert leader.keyspace.garbage.pending_values == 1
    assert client.ask("SET one more") == [b"OK"]
    assert keys_of(leader) == KEYS - 99


@pytest.mark.parametrize(("factor", "keys", "reply"), [(0.0, KEYS - 100, OOM), (1.0, 50, 150_001)])
def test_a_write_gets_only_the_room_that_the_garbage_really_holds(
    cluster: Cluster,
    leader: VirtualNode,
    monkeypatch: pytest.MonkeyPatch,
    factor: float,
    keys: int,
    reply: object,
) -> None:
    """A value counts in full until its last slice, although the process has long got its memory back."""
    gauge = GaugeWithGarbage(installed_gauge(cluster, monkeypatch), leader, factor)
    monkeypatch.setattr(counted_memory, "process_memory", gauge)
    monkeypatch.setattr(garbage, "SLICE_ITEMS", 0)
    monkeypatch.setattr(headroom, "MARGIN_MIN", 0)
    cluster.advance(1_100)
    client = leader.client()
    fill(client, keys)
    assert client.ask(SADD + " " + " ".join(map(str, range(1_200))), "UNLINK large") == [2_400, 1]
    limit(cluster, "noeviction")
    assert leader.keyspace.garbage.pending_bytes > 150_000
    assert client.ask("SETRANGE string 150000 x") == [reply]


def test_a_flush_of_many_small_keys_makes_only_the_room_that_they_hold(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed_gauge(cluster, monkeypatch)  # flushed keys take no memory in it
    monkeypatch.setattr("ironkv.state.keyspace.keyspace.SWEEP_WORTH", 0)
    monkeypatch.setattr(lazy_free, "SLICE_SLOTS", 1)
    monkeypatch.setattr(headroom, "MARGIN_MIN", 0)
    cluster.advance(1_100)
    client = leader.client()
    fill(client, KEYS - 100)
    small_keys = "MSET " + " ".join(f"k{number} v" for number in range(3_000))
    assert client.ask("SELECT 1", small_keys, "FLUSHDB") == [b"OK"] * 3
    limit(cluster, "noeviction")
    assert leader.keyspace.cleared_share() > 0.8
    assert client.ask("SETRANGE string 150000 x") == [OOM]
    assert not leader.keyspace.garbage.is_pending


@pytest.mark.parametrize("command", ["FT.DROPINDEX i", "FLUSHALL"])
def test_the_contents_of_an_index_are_freed_later(
    cluster: Cluster, leader: VirtualNode, command: str
) -> None:
    client = leader.client()
    requests.fill(client, 50)
    assert client.ask(requests.CREATE) == [b"OK"]
    cluster.advance(1_100)
    assert client.ask(requests.COUNT) == [[50]]
    assert client.ask(command) == [b"OK"]
    assert leader.keyspace.garbage.pending_bytes > 0
    cluster.advance(500)
    assert not leader.keyspace.garbage.is_pending
