"""Whatever an executor has begun before an exception, each reply is true, and belongs to its request."""

import logging
from collections.abc import Iterator
from itertools import count
from typing import Any

import pytest

from tests.profiles import chosen
from tests.support.exceptions import ExecutorCountdown, Planted, marked, raising_in_marked_requests
from tests.support.virtual_cluster import Cluster, Maker

INTERNAL = "-ERR internal error, see the node's log"

REQUESTS = (
    "LRANGE list 0 -1",
    "INCR k",
    "RPOP missing",
    "BLPOP missing 0.001",
    "BLPOP list 1",
    "ACL SETUSER made on",
    "EVAL return(redis.call('incr','k')) 0",
    "PUBLISH channel message",
    "MULTI; INCR k; EXEC",
    "MULTI; INCR k; SELECT 0; EXEC",
    "MULTI; ACL SETUSER made on; EXEC",
    "WATCH list; MULTI; INCR k; EXEC",
)
"""Requests of which the last is marked."""
BEHIND = ("INCR n", "GET n", "MULTI", "INCR n", "EXEC", "SELECT 0", "INCR n", "ECHO last")
"""Requests that a follower forwards in two request groups, of which the first may join the marked request."""
REPLIES_IF_UNSENT = (
    [INTERNAL, INTERNAL, b"OK", b"QUEUED", INTERNAL, b"OK", 1, b"last"],
    [INTERNAL, INTERNAL, b"OK", b"QUEUED", [1], b"OK", 2, b"last"],
)
"""Replies to `BEHIND` if the follower refuses the first request group, with or without the transaction."""
RESET = ("DEL k n list", "RPUSH list a", "ACL DELUSER made")
INSPECT = ("GET k", "LLEN list", "ACL USERS")
WAYS = {
    "leader with a lease": ("node1", "lease"),
    "leader without a lease": ("node1", "read_index"),
    "follower": ("node2", "lease"),
}


@pytest.fixture(autouse=True)
def without_tracebacks() -> Iterator[None]:
    logging.disable(logging.ERROR)
    yield
    logging.disable(logging.NOTSET)


def ask_leader(cluster: Cluster, requests: tuple[str, ...]) -> list[Any]:
    client = cluster.leader().client().send(*requests)
    cluster.advance(5)
    client.half_close()
    return client.take()


def send(
    cluster: Cluster, node: str, requests: list[str], countdown: ExecutorCountdown
) -> tuple[list[Any], bool]:
    """Return the replies, and whether the node has closed the connection."""
    client = cluster.nodes[node].client()
    client.ask("DBSIZE")
    with raising_in_marked_requests(lambda: None if countdown.raised_in else countdown):
        client.send(*requests)
        cluster.advance(20)
    is_closed = client.transport.closed or client.transport.aborted
    client.half_close()
    return client.take(), is_closed


@pytest.mark.extended
@pytest.mark.sweep
@pytest.mark.parametrize("requests", REQUESTS)
@pytest.mark.parametrize("way", chosen([*WAYS], in_ci=["leader without a lease", "follower"]))
def test_each_reply_is_true_and_in_its_place(make_cluster: Maker, way: str, requests: str) -> None:
    node, reads = WAYS[way]
    cluster = make_cluster(on_follower_write="forward", reads=reads).boot()
    cluster.elect("node1")
    *leading, last = requests.split("; ")
    name, _, rest = last.partition(" ")
    sent = [*leading, f"{marked(name.encode()).decode()} {rest}", *BEHIND]
    position = len(leading)
    ask_leader(cluster, RESET)
    unchanged = ask_leader(cluster, INSPECT)
    expected, _ = send(cluster, node, sent, ExecutorCountdown(1 << 30, Planted()))
    assert expected[-2:] == [3, b"last"]

    for calls in count():
        ask_leader(cluster, RESET)
        countdown = ExecutorCountdown(calls, Planted())
        got, is_closed = send(cluster, node, sent, countdown)
        if not countdown.raised_in:
            break
        if len(got) > position and INTERNAL[1:] in str(got[position]):
            assert ask_leader(cluster, INSPECT) == unchanged, countdown.raised_in
            got[position] = expected[position]
            if got[position + 1 :] in REPLIES_IF_UNSENT:
                got[position + 1 :] = expected[position + 1 :]
        assert got == (expected[: len(got)] if is_closed else expected), countdown.raised_in
    assert calls > 0
    assert not any(each.faults for each in cluster.nodes.values())
