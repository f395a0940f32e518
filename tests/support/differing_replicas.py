"""Virtual nodes whose states differ, and the comparison that finds them."""

from collections.abc import Callable
from typing import Any

from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

EVERY_S = 4
LOADING = "-LOADING Redis is loading the dataset in memory"


def founded(make_cluster: Maker, size: int = 3, **more: Any) -> Cluster:
    cluster = make_cluster(size, compare_every_s=EVERY_S, **more)
    cluster.boot().elect("node1")
    write(cluster, *(f"SET key{n} {n}" for n in range(300)), "ZADD z 1 a 2 b", "SET old x PX 100000000")
    return cluster.advance(1_000)


def write(cluster: Cluster, *commands: str) -> None:
    assert not any(str(reply).startswith("-") for reply in cluster.leader().client().ask(*commands))


def plant(node: VirtualNode, key: bytes = b"key7", value: bytes = b"wrong") -> None:
    """Change a key without a log entry, like a write that replicas apply differently."""
    node.keyspace.database(0).set(key, value)


def begin_check(cluster: Cluster) -> None:
    """Advance until a comparison is due, then write once: without writes, none runs."""
    cluster.advance(1_000 * EVERY_S)
    write(cluster, "INCR checks")


def until(cluster: Cluster, reached: Callable[[], bool], max_ms: int = 20_000) -> None:
    for _ in range(0, max_ms, 20):
        if reached():
            return
        cluster.advance(20)
    raise AssertionError("it did not come to that")


def assert_equal(cluster: Cluster) -> None:
    """Check that all replicas are equal, serve clients, and pass the next comparison."""
    cluster.advance(500)
    assert not any(node.group.is_suspect for node in cluster.nodes.values())
    assert len({digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1
    index = cluster.leader().state_machine.applied
    begin_check(cluster)
    cluster.advance(2_000)
    assert cluster.leader().features.comparison.equal_index >= index
    assert cluster.leader().features.comparison.differing == ()


def check_repair_of_a_follower(make_cluster: Maker) -> None:
    """Let a follower differ, and check that it stops serving reads until it has fetched the state again."""
    cluster = founded(make_cluster)
    follower = cluster.nodes["node2"]
    plant(follower)
    begin_check(cluster)
    until(cluster, lambda: follower.group.is_suspect)
    assert follower.client().ask("GET key7") == [LOADING]
    write(cluster, "SET key8 new")
    until(cluster, lambda: not follower.group.is_suspect)
    assert cluster.leader().features.comparison.differing == ("node2",)
    cluster.advance(500)
    assert follower.client().ask("READONLY", "GET key7", "GET key8") == [b"OK", b"7", b"new"]
    assert_equal(cluster)
