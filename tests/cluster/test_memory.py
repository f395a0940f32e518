"""Memory accounting: `used_memory` follows the live data, and `maxmemory` refuses no write that fits."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.testing import TIMEOUT, Cluster, Node, NodeSet, Server, wait_for
from tests.profiles import chosen, scaled

pytestmark = pytest.mark.system

MB = 1 << 20
COUNT = 24_000
TEXT = "v" * 400
LOADS = {
    "strings": lambda n: ["SET", f"string:{n}", TEXT + "v" * (n % 400)],
    "strings, overwritten": lambda n: ["SET", f"string:{n}", TEXT + "v" * (7 * n % 800)],
    "a hash": lambda n: ["HSET", "hash", f"{n}", f"{TEXT}{n}"],
    "small hashes": lambda n: ["HSET", f"hash:{n // 4}", f"{n}", f"{TEXT}{n}"],
    "a list": lambda n: ["RPUSH", "list", f"{TEXT}{n}"],
    "a set": lambda n: ["SADD", "set", f"{TEXT}{n}"],
    "a sorted set": lambda n: ["ZADD", "zset", f"{n / 2}", f"{TEXT}{n}"],
    "a stream": lambda n: ["XADD", "stream", "*", "field", f"{TEXT}{n}"],
    "keys that expire": lambda n: ["SET", f"dies:{n}", f"{TEXT}{n}", "EX", "3600"],
}
"""Commands by kind of data. Each kind writes some 10 MB."""


@pytest.fixture(scope="module")
def alone() -> Iterator[Node]:
    with Server() as server:
        yield server


def used(client: Client) -> int:
    return int(info(client.call("INFO", "memory"))["used_memory"])


def resident(node: Node) -> int:
    """Return the process's resident memory in bytes, without mapped files."""
    process = node.process()
    assert process is not None
    _, pages, of_files, *_ = map(int, Path(f"/proc/{process.pid}/statm").read_text().split())
    return (pages - of_files) * 4096


def load(client: Client, kind: str) -> None:
    for low in range(0, COUNT, 1_000):
        client.pipeline([LOADS[kind](n) for n in range(low, low + 1_000)])


@pytest.mark.nightly
def test_used_memory_grows_with_the_process(alone: Node) -> None:
    """For one kind of data, `used_memory` may differ from the resident memory by a quarter and 4 MB.

    For all kinds together, the difference may be a tenth and 4 MB.
    """
    with alone.connect(TIMEOUT) as client:
        client.call("MEMORY", "PURGE")
        began = used(client), resident(alone)
        for kind in LOADS:
            before = used(client), resident(alone)
            load(client, kind)
            client.call("MEMORY", "PURGE")
            by = used(client) - before[0]
            really = resident(alone) - before[1]
            assert abs(by - really) < really / 4 + 4 * MB, f"{kind}: {by / MB:.1f} of {really / MB:.1f} MB"
        all_of_it = used(client) - began[0]
        really = resident(alone) - began[1]
        assert abs(all_of_it - really) < really / 10 + 4 * MB
        client.call("SWAPDB", 0, 1)
        assert abs(used(client) - began[0] - all_of_it) < 4 * MB
        client.call("SAVE")
    alone.stop()
    alone.start()
    wait_for(lambda: alone.facts() and alone.facts().role == "leader", "it is back")  # type: ignore[union-attr]
    with alone.connect() as client:
        assert abs(used(client) - began[0] - all_of_it) < all_of_it / 4, "restored from a snapshot"
        client.call("SELECT", 1)
        keys = [f"dies:{n}" for n in range(COUNT)]
        before = used(client)
        client.call("DEL", *keys)
        wait_for(lambda: before - used(client) > 8 * MB, "deleted data stops to count")
        client.call("FLUSHDB")
        wait_for(lambda: used(client) < began[0] + 8 * MB, "FLUSHDB frees what is left")


@pytest.mark.nightly
def test_pages_are_returned_after_large_deletes() -> None:
    with Cluster(1) as cluster, cluster.connect_to_leader() as client:
        (alone,) = cluster.nodes
        before = resident(alone)
        kept = 40 * MB
        keys = [f"key:{n}" for n in range(COUNT)]
        endings = [["DEL", *keys], ["FLUSHALL"]]
        for ending in chosen(endings, in_ci=endings[:1]):
            for low in range(0, COUNT, 1_000):
                client.pipeline([["SET", key, TEXT * 20] for key in keys[low : low + 1_000]])
            assert resident(alone) > before + 180 * MB
            client.call(*ending)
            wait_for(lambda: resident(alone) < before + kept, f"{ending[0]} returns its pages")


@pytest.mark.nightly
def test_an_emptied_node_returns_the_memory_of_small_keys() -> None:
    """Each entry of the slow log, and each sample of the hot keys, would hold an arena of the allocator."""
    with Cluster(1) as cluster, cluster.connect_to_leader() as client:
        (alone,) = cluster.nodes
        before = resident(alone)
        keys = [f"key:{n}" for n in range(128_000)]
        for low in range(0, len(keys), 1_000):
            client.pipeline([["SET", key, TEXT, "EX", 3600] for key in keys[low : low + 1_000]])
            slower_than = ["CONFIG", "SET", "slowlog-log-slower-than"]
            client.pipeline([[*slower_than, 0], ["ECHO", TEXT], [*slower_than, -1]])
        assert resident(alone) > before + 70 * MB
        for low in range(0, len(keys), 1_000):
            client.call("DEL", *keys[low : low + 1_000])
        wait_for(lambda: resident(alone) < before + 40 * MB, "the memory is returned")
        assert len(client.call("SLOWLOG", "GET", -1)) == 128


def fill(client: Client) -> None:
    """Write until memory is full."""
    for low in range(0, 100_000, 250):
        replies = client.pipeline([["SET", f"key:{n}", f"{TEXT}{n}" * 12] for n in range(low, low + 250)])
        if errors := [reply for reply in replies if isinstance(reply, ErrorReply)]:
            assert all("OOM" in str(error) for error in errors)
            return
    raise AssertionError("there is no limit")


def limit(cluster: NodeSet, room: int) -> None:
    for node in cluster.nodes:
        with node.connect() as client:
            client.call("CONFIG", "SET", "maxmemory", used(client) + room)


@pytest.mark.slow
def test_flushall_frees_memory_for_writes_at_once() -> None:
    """This must hold on every leader, and on nodes that restart with the FLUSHALL in their log."""
    with Cluster(3) as cluster:
        limit(cluster, 24 * MB)
        for _ in range(scaled(len(cluster.nodes), in_ci=1)):
            leader = cluster.wait_for_leader()
            with leader.connect() as client:
                fill(client)
                assert client.pipeline([["FLUSHALL"], ["SET", "a", "1"]]) == ["OK", "OK"]
                fill(client)
                assert client.call("FLUSHALL") == "OK"
                assert client.call("SET", "a", "1") == "OK"
                client.call("RAFT", "TRANSFER")
            successor = cluster.wait_for_leader(other_than=leader)
            with successor.connect() as client:
                assert client.call("SET", "b", "1") == "OK"
        cluster.stop()
        cluster.start()
        limit(cluster, 24 * MB)
        with cluster.connect_to_leader() as client:
            assert client.call("SET", "a", "1") == "OK"
            assert client.call("DBSIZE") == 2


def test_follower_applies_writes_beyond_its_own_maxmemory() -> None:
    """Only the leader refuses writes. A forwarding follower passes everything on, including transactions."""
    with Cluster(3, settings={"server": {"on_follower_write": "forward"}}) as cluster:
        follower = cluster.followers()[0]
        cluster.write("SET", "a", "0")
        follower.stop()
        follower.environment = {**follower.environment, "IRONKV_NODE_OVERRIDE": "maxmemory 1"}
        cluster.start()
        with follower.connect() as client:
            assert client.call("CONFIG", "GET", "maxmemory")[1] == b"1"
            assert client.call("SET", "a", "1") == "OK"
            assert client.pipeline([["MULTI"], ["SET", "a", "2"], ["EXEC"]]) == ["OK", "QUEUED", ["OK"]]
            assert "writes_refused:no" in str(client.call("INFO", "persistence"))
            assert client.call("GET", "a") == b"2"
