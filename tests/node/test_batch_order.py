"""Order of batches: nothing joins or overtakes a batch once something was computed from it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ironkv.client.connection import encode
from tests.node.test_scripts import LONG, all_equal, run
from tests.node.virtual import Cluster, VirtualNode

INCR = "return redis.call('INCR', KEYS[1])"


def hold_threads(node: VirtualNode) -> Callable[[], None]:
    """Keep the next script that moves to a thread from ending. Return a function that ends it."""
    held: list[tuple[Callable[[], Any], Callable[[Any], None]]] = []
    node.scheduler.run_in_thread = lambda work, done: held.append((work, done))  # type: ignore[method-assign]

    def end() -> None:
        work, done = held.pop()
        done(work())

    return end


def test_script_that_arrives_at_the_end_of_a_slow_one_sees_its_writes(
    cluster: Cluster, leader: VirtualNode
) -> None:
    slow, fast = leader.client(), leader.client()
    assert run(fast, INCR, "n") == 1
    end_thread = hold_threads(leader)
    assert run(slow, LONG + INCR, "n") is None
    end_thread()
    assert run(fast, INCR, "n") == 3
    assert slow.take() == [2]
    assert all_equal(cluster)


def test_write_that_arrives_at_the_end_of_a_slow_script_gets_the_current_time(
    cluster: Cluster, leader: VirtualNode
) -> None:
    slow, other = leader.client(), leader.client()
    end_thread = hold_threads(leader)
    assert run(slow, LONG + INCR, "n") is None
    cluster.advance(3000)
    end_thread()
    assert other.ask("SET k v PX 2000") == [b"OK"]
    cluster.advance(100)
    assert other.ask("PTTL k") == [1900]


def test_read_behind_a_slow_script_sees_its_write(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET k old")
    client.raw(encode(["EVAL", LONG + "return redis.call('SET', 'k', 'new')", "0"]) + encode(["GET", "k"]))
    cluster.advance(500)
    assert client.take() == [b"OK", b"new"]
