"""The proxy does not send a request that costs two leaders to a third (`request_rules.retry_limit`)."""

import logging
import re
from typing import Any

import pytest

from ironkv.proxy import replies
from ironkv.request_rules.retry_limit import NOT_READ, NOT_REPEATED
from ironkv.resp.proxy_notices import RETRY_CODES
from tests.support.marks import MARK, Marks
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.virtual_proxy import Application, VirtualProxy

pytestmark = pytest.mark.extended

REFUSED = f"-{NOT_REPEATED}"
ABORTED = f"-EXECABORT Transaction discarded because of: {NOT_REPEATED}"
UNREAD = f"-{NOT_READ}"


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node2")
    return cluster


@pytest.fixture
def marks(cluster: Cluster, proxy: VirtualProxy, app: Application) -> Marks:
    assert app.ask("SET opened session") == [b"OK"]
    return Marks(cluster, crash=proxy.kill)


def _lose_leader(cluster: Cluster, marks: Marks) -> None:
    marks.kill(cluster.leader().id)
    marks.await_leader()


def _pause_writes(cluster: Cluster, ms: int) -> None:
    for node in cluster.nodes.values():
        node.client().ask(f"CLIENT PAUSE {ms} WRITE")


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("requests", "replies"),
    [
        ([f"LLEN {MARK}"], [REFUSED]),
        (["INCR k", f"EVAL_RO return 0 {MARK}", "INCR k"], [REFUSED] * 3),
        (["MULTI", "INCR k", f"SET k {MARK}", "EXEC"], [b"OK", b"QUEUED", b"QUEUED", ABORTED]),
        ([f"BLPOP {MARK} 0"], [REFUSED]),
        ([f"XREAD BLOCK 0 STREAMS {MARK} $"], [REFUSED]),
    ],
    ids=["read", "pipeline", "transaction", "blocking", "the request for $"],
)
def test_request_costs_two_leaders_at_most(
    marks: Marks, app: Application, requests: list[str], replies: list[Any]
) -> None:
    app.send(*requests).send("GET k", "INCR other")
    marks.run(3_000)
    assert len(marks.hit_terms) == 2
    assert app.take() == [*replies, None, 1]


def test_read_stalls_two_leaders_at_most(marks: Marks, app: Application) -> None:
    marks.fault = "stall"
    app.send(f"LLEN {MARK}")
    marks.run(3_500)
    assert (app.take(), len(marks.hit_terms)) == ([REFUSED], 2)


def test_exec_is_refused_long_after_its_commands_were_queued(
    marks: Marks, app: Application, caplog: pytest.LogCaptureFixture
) -> None:
    [client_id] = app.ask("CLIENT ID")
    app.ask("MULTI", "INCR k", f"SET k {MARK}")
    with caplog.at_level(logging.WARNING, "ironkv.request_rules.retry_limit"):
        app.send("EXEC").send("INCR k")
        marks.run(3_000)
    assert (app.take(), len(marks.hit_terms)) == ([ABORTED, 1], 2)
    assert f"exec, incr, set of client id={client_id} addr=127.0.0.1:" in caplog.text


def test_rest_of_a_transaction_does_not_run_behind_a_refused_multi(marks: Marks, app: Application) -> None:
    app.send(f"LLEN {MARK}", "MULTI", "INCR k").send("INCR k", "EXEC", "GET k")
    marks.run(3_000)
    refusal, *queued, aborted, value = app.take()
    assert (refusal, queued, aborted[:10], value) == (REFUSED, [b"OK", *[b"QUEUED"] * 2], "-EXECABORT", None)


def test_refused_select_ends_the_connection_after_all_replies(marks: Marks, app: Application) -> None:
    app.send(f"SELECT {MARK}", "GET k", "INCR k")
    marks.run(3_000)
    assert (app.take(), app.is_closed) == ([REFUSED] * 3, True)


@pytest.mark.parametrize("size", [1, 100_000])
def test_only_a_large_state_is_not_restored_at_a_third_leader(
    cluster: Cluster, marks: Marks, app: Application, size: int
) -> None:
    app.ask("MULTI", "SET k " + "x" * size)
    for node in cluster.nodes.values():
        node.client().ask("CLIENT PAUSE 4000 ALL")
    for lost in range(3):  # the second and the third leader do not answer the request that restores it
        name = cluster.leader().id
        marks.kill(name)
        cluster.nodes[name].client().ask("CLIENT PAUSE 3000 ALL")
        if lost == 0:
            app.send("EXEC")
        marks.await_leader()
    cluster.advance(3_000)
    assert (app.take(), app.is_closed) == (([[b"OK"]], False) if size == 1 else ([REFUSED], True))


def test_kept_replies_are_passed_on_and_do_not_renew_the_count(
    proxy: VirtualProxy, marks: Marks, app: Application
) -> None:
    marks.waits_for_earlier_writes = True
    proxy.mute("node2")
    app.send("INCR k", f"SET k {MARK}")
    marks.run(3_000)
    assert (app.take(), len(marks.hit_terms)) == ([1, REFUSED], 2)


def test_transfers_and_broken_links_do_not_count(
    cluster: Cluster, proxy: VirtualProxy, marks: Marks, app: Application
) -> None:
    _pause_writes(cluster, 600_000)
    app.send("INCR k")
    for name in ("node1", "node3", "node2"):
        cluster.elect(name)
        cluster.advance(300)
        proxy.ends_to(name)[-1].reset(TimeoutError())
        cluster.advance(300)
    _lose_leader(cluster, marks)
    _pause_writes(cluster, 0)
    cluster.advance(100)
    assert app.take() == [1]


@pytest.mark.parametrize("fault", ["frozen followers", "leader cut off"])
def test_leaders_that_only_step_down_do_not_count(
    cluster: Cluster, marks: Marks, app: Application, fault: str
) -> None:
    _pause_writes(cluster, 600_000)
    app.send("INCR k")
    for _ in range(3):
        leader, followers = cluster.leader(), cluster.followers()
        if fault == "leader cut off":
            cluster.isolate(leader.id)
        else:
            for node in followers:
                node.pause()
        cluster.advance(2_000)
        assert not leader.leading
        cluster.heal()
        for node in followers:
            node.resume()
        marks.await_leader()
    _pause_writes(cluster, 0)
    cluster.advance(100)
    assert app.take() == [1]


def test_waiting_does_not_count(cluster: Cluster, proxy: VirtualProxy, marks: Marks) -> None:
    requests = ("BLPOP q 0", "XREAD BLOCK 0 STREAMS s $", "WAIT 5 5000")
    clients = [proxy.client().send(request) for request in requests]
    for _ in range(3):
        _lose_leader(cluster, marks)
    cluster.leader().client().ask("RPUSH q a", "XADD s 1-1 f v")
    cluster.advance(4_000)
    entries = [[b"s", [[b"1-1", [b"f", b"v"]]]]]
    assert [client.take() for client in clients] == [[[b"q", b"a"]], [entries], [2]]


def test_half_closed_client_gets_its_writes_but_no_second_read(marks: Marks, app: Application) -> None:
    app.send(
        "INCR k",
        f"LLEN {MARK}",
        "MULTI",
        "GET k",
        "EXEC",
        "MULTI",
        "INCR k",
        "GET k",
        "EXEC",
        "GET k",
        "PING",
    )
    app.send("GET k").end.write_eof()
    marks.run(2_500)
    assert app.take() == [
        *(1, UNREAD),
        *(b"OK", b"QUEUED", f"-EXECABORT Transaction discarded because of: {NOT_READ}"),
        *(b"OK", b"QUEUED", b"QUEUED", [2, b"2"]),
        *(UNREAD, b"PONG", b"2"),
    ]
    assert (len(marks.hit_terms), app.is_closed) == (1, True)


def test_read_is_repeated_while_the_proxy_drains(
    cluster: Cluster, proxy: VirtualProxy, marks: Marks, app: Application
) -> None:
    proxy.mute("node2")
    app.send("GET opened")
    proxy.proxy.drain()
    _lose_leader(cluster, marks)
    assert app.take() == [b"session"]


def test_read_of_a_broken_connection_is_dropped(marks: Marks, app: Application) -> None:
    app.send(f"LLEN {MARK}")
    app.connection.connection_lost(ConnectionResetError())
    marks.run(2_000)
    assert len(marks.hit_terms) == 1


def test_deposed_leader_does_not_forward_for_the_proxy(
    cluster: Cluster, proxy: VirtualProxy, app: Application
) -> None:
    """The proxy continues the XREAD itself. Two parties would each try it at two leaders."""
    app.send("XREAD BLOCK 0 STREAMS s $")
    for name in cluster.names:
        proxy.mute(name)
    cluster.elect("node1")
    assert cluster.nodes["node2"].features.forwarding.forwarder.requests == 0


def test_nodes_know_every_code_after_which_the_proxy_tries_again() -> None:
    """A node marks a script's error as final only if it has one of these codes."""
    codes = set(re.findall(r"[A-Z]{5,}", replies._NOT_SERVED.pattern.decode()))
    assert codes | {"UNKNOWN"} == set(RETRY_CODES)
