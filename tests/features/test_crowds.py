"""A request does not visit the thousands of clients that it does not concern (`bench.client_counts`)."""

import sys
from types import FrameType
from typing import Any
from unittest import mock

import pytest

from ironkv.features.tracking.tracking import FEW_CLIENTS
from tests.support.virtual_cluster import Client, Maker, VirtualNode


@pytest.fixture
def node(make_cluster: Maker) -> VirtualNode:
    return make_cluster(1).boot().elect()


def calls_for(client: Client, request: str) -> int:
    """Return the number of function calls during a request."""
    calls = 0

    def count(frame: FrameType, event: str, argument: Any) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    sys.setprofile(count)
    try:
        client.ask(request)
    finally:
        sys.setprofile(None)
    return calls


@pytest.mark.parametrize(
    ("member", "probe"),
    [
        (["HELLO 3", "CLIENT TRACKING ON BCAST PREFIX user:{}:"], "SET user:0:name ada"),
        (["BLPOP jobs 0"], "RPUSH jobs {}"),
        (["XREADGROUP GROUP g c{} BLOCK 0 STREAMS events >"], "XADD events * a {}"),
    ],
    ids=["tracking prefixes", "waiters", "consumers"],
)
def test_work_does_not_grow_with_the_crowd(node: VirtualNode, member: list[str], probe: str) -> None:
    client = node.client()
    client.ask("XGROUP CREATE events g $ MKSTREAM")
    calls = []
    for numbers in range(10), range(10, 210):
        for number in numbers:
            node.client().send(*(request.format(number) for request in member))
        node.cluster.settle()
        calls.append(min(calls_for(client, probe.format(turn)) for turn in numbers[:3]))
    assert calls[1] < calls[0] + 100


def test_change_of_a_user_does_not_check_the_idle_clients_of_others(node: VirtualNode) -> None:
    admin = node.client()
    admin.ask("ACL SETUSER ada on nopass +get ~*")
    ada = node.client()
    ada.ask("AUTH ada any")
    authorizer = node.features.authorizer
    with mock.patch.object(authorizer, "refresh_guard", wraps=authorizer.refresh_guard) as refresh_guard:
        admin.ask("ACL SETUSER ada -get")
    refresh_guard.assert_called_once_with(ada.connection)


def test_all_clients_of_a_popular_key_get_one_invalidation(node: VirtualNode) -> None:
    clients = [node.client() for _ in range(FEW_CLIENTS + 3)]
    for client in clients:
        client.send("HELLO 3", "CLIENT TRACKING ON", "GET k", "GET k")
    assert b"tracking_total_items:%d\r" % len(clients) in node.client().ask("INFO stats")[0]
    for client in clients:
        client.take()
    node.client().ask("SET k 1", "SET k 2")
    assert [client.take() for client in clients] == [[[b"invalidate", [b"k"]]]] * len(clients)
