"""Eviction with real memory: a cluster that is a cache takes any number of writes."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import trustme

from ironkv.testing import TIMEOUT, Cluster, Server, free_ports, wait_for
from tests.support.certificates import MountedSecret
from tests.support.real_nodes import excess, facts, section

MB = 1 << 20
ROOM = 48 * MB
BUFFERS = 16 * MB
"""Writes that may be applied before the eviction that they cause."""
VALUE = "v" * 400
WRITES = 100_000
KEYS_MIN = 70_000
"""A little less than what fits in `ROOM`."""


@pytest.mark.system
@pytest.mark.slow
def test_log_caches_do_not_count_against_the_keys_of_a_small_cache() -> None:
    with Cluster(1) as cluster, cluster.connect_to_leader() as client:
        limit = int(facts(client)["used_memory"]) + 10 * MB
        client.call("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "allkeys-lru")
        for number in range(3_000):
            assert client.call("SET", number, "v" * 10_000) == "OK"
        wait_for(lambda: excess(client) <= 0, "enough is evicted")
        assert 1_000 <= int(client.call("DBSIZE")) <= 1_100  # type: ignore[call-overload]


@pytest.mark.system
@pytest.mark.parametrize(("clients", "reply_bytes"), [(300, 1), (40, 1_000_000)], ids=["idle", "large reply"])
def test_buffers_of_tls_clients_do_not_count_as_data(tmp_path: Path, clients: int, reply_bytes: int) -> None:
    """The buffers take 75 MB or 50 MB. The node evicted all keys for them, and then refused writes."""
    secret = MountedSecret(tmp_path / "tls")
    secret.renew(trustme.CA())
    (port,) = free_ports(1)
    settings: Any = {"server": {"port": port}, "tls": {**section(secret), "port": port, "auth_clients": "no"}}
    with Server(parent=tmp_path, settings=settings) as node, node.connect() as client, ExitStack() as others:
        limit = int(facts(client)["used_memory"]) + 30 * MB
        client.call("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "allkeys-lru")
        client.call("SET", "page", "v" * reply_bytes)
        for _ in range(clients):
            others.enter_context(node.connect()).call("GET", "page")
        for number in range(600):
            assert client.call("SET", number, "v" * 100_000) == "OK"
        wait_for(lambda: excess(client) <= 0, "enough is evicted")
        assert 300 <= int(client.call("DBSIZE")) <= 315  # type: ignore[call-overload]


@pytest.mark.nightly  # tests/features/memory/test_eviction.py has the same in virtual time
def test_cache_stays_within_its_memory_also_under_the_next_leader() -> None:
    with Cluster(3) as cluster:
        for node in cluster.nodes:
            with node.connect() as client:
                limit = int(facts(client)["used_memory"]) + ROOM
                client.call("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "allkeys-lru")
        for part in range(2):
            leader = cluster.wait_for_leader()
            with leader.connect(TIMEOUT) as client:
                for low in range(0, WRITES, 1_000):
                    keys = [f"{part}:{n}" for n in range(low, low + 1_000)]
                    assert client.pipeline([["SET", key, VALUE] for key in keys]) == ["OK"] * 1_000
                    assert client.call("GET", keys[-1]) == VALUE.encode(), "the newest key is there"
                    assert excess(client) < 2 * BUFFERS
                wait_for(lambda: excess(client) < BUFFERS / 2, "enough is evicted")
                assert int(client.call("DBSIZE")) > KEYS_MIN  # type: ignore[call-overload]
                client.call("RAFT", "TRANSFER")
            cluster.wait_for_leader(other_than=leader)

        def evicted() -> set[str]:
            found = set()
            for node in cluster.nodes:
                with node.connect() as client:
                    found.add(facts(client)["evicted_keys"])
            return found

        wait_for(lambda: len(evicted()) == 1, "all nodes have deleted the same number of keys")
