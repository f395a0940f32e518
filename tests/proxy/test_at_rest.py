"""A client at rest has its ordinary requests sent immediately, and its replies passed on without a look."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.proxy.client.client import ProxyClient
from ironkv.proxy.requests import PLAIN, WHOLE_TRANSACTIONS, plan_group
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import Application, VirtualProxy

TRANSACTION = ("MULTI", "INCR n", "EXPIRE n 60", "EXEC")
BEGUN = [b"OK", b"QUEUED", b"QUEUED"]


@pytest.fixture
def app(proxy: VirtualProxy) -> Application:
    """Return a client at rest, whose proxy has a session."""
    client = proxy.client()
    assert client.ask("SET other 1") == [b"OK"]
    return client


def test_ordinary_requests_need_no_decision(app: Application, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(ProxyClient, "advance")
    assert app.ask("INCR n") == [1]
    assert app.ask("GET n") == [b"1"]
    assert app.ask("INCR n", "GET n", "INCR n") == [2, b"2", 3]
    assert app.ask(*TRANSACTION) == [*BEGUN, [4, 1]]


@pytest.mark.parametrize(
    ("requests", "replies"),
    [(("INCR n",), [1]), (("GET n", "INCR n"), [None, 1]), (TRANSACTION, [*BEGUN, [1, 1]])],
)
def test_a_write_happens_once_although_its_reply_is_lost(
    proxy: VirtualProxy, app: Application, requests: tuple[str, ...], replies: list[object]
) -> None:
    proxy.mute("node2")
    app.send(*requests)
    proxy.fail_over()
    assert app.take() == replies
    assert app.ask("GET n") == [b"1"]


def test_a_transaction_whose_first_replies_arrive_alone_survives_a_failover(
    cluster: Cluster, proxy: VirtualProxy, app: Application
) -> None:
    """If these replies passed unseen, the next leader would get an EXEC without its MULTI."""
    cluster.isolate("node2")
    app.send(*TRANSACTION)
    for end in proxy.ends_to("node2"):
        end.peer.protocol.gathers_replies = False
        end.peer.protocol.flush()
    cluster.settle()
    assert app.take() == BEGUN
    proxy.fail_over()
    assert app.take() == [[1, 1]]


def test_a_transaction_ends_the_watch(cluster: Cluster, proxy: VirtualProxy, app: Application) -> None:
    """If the proxy missed that, it would restore the watch, and the second transaction would not run."""
    assert app.ask("WATCH n") == [b"OK"]
    assert app.ask(*TRANSACTION) == [*BEGUN, [1, 1]]
    proxy.fail_over()
    assert app.ask(*TRANSACTION) == [*BEGUN, [2, 1]]


def test_a_transaction_that_stays_open_is_restored(proxy: VirtualProxy, app: Application) -> None:
    assert app.ask(*TRANSACTION, "MULTI", "INCR n") == [*BEGUN, [1, 1], b"OK", b"QUEUED"]
    proxy.fail_over()
    assert app.ask("EXEC") == [[2]]


def test_a_chunk_that_ends_within_a_request_is_not_lost(app: Application) -> None:
    wire = 3 * encode(["INCR", "n"])
    assert app.raw(wire[:-4]).take() == [1, 2]
    assert app.raw(wire[-4:]).take() == [3]


def test_requests_in_front_of_a_protocol_error_run_once(proxy: VirtualProxy, app: Application) -> None:
    first, error = app.raw(encode(["INCR", "n"]) + b"*1\r\n?\r\n").take()
    assert (first, app.is_closed) == (1, True)
    assert error.startswith("-ERR Protocol error")
    assert proxy.client().ask("GET n") == [b"1"]


@pytest.mark.parametrize(
    ("requests", "is_whole"),
    [
        ("MULTI, INCR n, EXEC", True),
        ("GET n, multi, exec, MULTI, INCR n, EXEC, GET n", True),
        ("MULTI, INCR n", False),
        ("MULTI, MULTI, EXEC", False),
        ("MULTI, EXEC, EXEC", False),
        ("MULTI, DISCARD", False),
        ("MULTI, WATCH n, EXEC", False),
        ("MULTI, EXEC now", False),
    ],
)
def test_only_pairs_of_multi_and_exec_are_whole_transactions(requests: str, is_whole: bool) -> None:
    _, _, handling = plan_group([each.encode().split() for each in requests.split(", ")])
    assert handling is not PLAIN
    assert (handling is WHOLE_TRANSACTIONS) == is_whole


@pytest.mark.parametrize("login", ["AUTH user secret", "HELLO 2 AUTH user secret", "RESET"])
def test_no_write_follows_a_login_in_its_group(login: str) -> None:
    """The leader interrupts a group only for the user that has begun it, so no other may have to resume."""
    write = [b"INCR", b"n"]
    assert plan_group([write, login.encode().split(), write])[0] == 1
    assert plan_group([login.encode().split(), write])[0] == 1
