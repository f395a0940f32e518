"""Without a leader, a client's connection is closed in place of an error, but only if a retry is safe.

Each test runs through the proxy, at a follower, and at the leader, whose two peers then crash.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from ironkv.proxy.client.backend import Backend
from ironkv.proxy.client.responder import Responder
from ironkv.replication.writes.proposals import Proposals
from tests.node.virtual import Client, Cluster, Maker
from tests.proxy.virtual import Application, VirtualProxy

pytestmark = pytest.mark.extended

TIMEOUT_MS = 2_000
WAYS = ("proxy", "follower", "leader")


class Outage:
    """A cluster that can lose its majority, and a client that is connected in one of the `WAYS`."""

    def __init__(self, make_cluster: Maker, way: str, timeout_ms: int = TIMEOUT_MS, **server: str) -> None:
        settings = {"on_follower_write": "forward", "failover_timeout_ms": timeout_ms, **server}
        self.cluster: Cluster = make_cluster(server=settings, max_kept_reply=1_024).boot()
        self.cluster.elect("node1")
        self.survivor = self.cluster.nodes["node1" if way == "leader" else "node2"]
        self.proxy = None
        self.connect: Callable[[], Application | Client] = self.survivor.client
        if way == "proxy":
            self.proxy = VirtualProxy(self.cluster, failover_timeout_s=timeout_ms / 1000)
            self.connect = self.proxy.client
        self.client = self.connect()
        self.client.send("SET k v")
        self.cluster.advance(1_000)
        assert self.client.take() == [b"OK"]

    def begin(self) -> None:
        for name in self.cluster.names:
            if name != self.survivor.id:
                (self.cluster.crash if self.proxy is None else self.proxy.kill)(name)

    def codes(self, *requests: str) -> list[Any]:
        """Send requests, and return their replies after the timeout. An error is reduced to its code."""
        if requests:
            self.client.send(*requests)
        self.cluster.advance(2 * TIMEOUT_MS + 1_500)
        return [each.split()[0] if isinstance(each, str) else each for each in self.client.take()]

    @property
    def is_closed(self) -> bool:
        if isinstance(self.client, Application):
            return self.client.is_closed
        return bool(self.client.transport.closed)


@pytest.fixture(params=WAYS)
def outage(make_cluster: Maker, request: pytest.FixtureRequest) -> Outage:
    return Outage(make_cluster, request.param)


@pytest.mark.parametrize("requests", ["INCR n", "GET k", "BLPOP jobs 0", "MULTI, INCR n, EXEC"])
def test_a_request_that_finds_no_leader_gets_a_close(outage: Outage, requests: str) -> None:
    outage.begin()
    outage.cluster.advance(1_000)
    outage.client.send(*requests.split(", "))
    outage.cluster.advance(TIMEOUT_MS / 4)
    assert not outage.is_closed
    assert {*outage.codes()} <= {b"OK", b"QUEUED"}
    assert outage.is_closed


@pytest.mark.parametrize("is_blocked", [True, False], ids=["blocked", "on its way"])
def test_a_worker_that_asks_for_a_job_right_after_a_write_gets_a_close(
    outage: Outage, is_blocked: bool
) -> None:
    assert outage.client.ask("RPUSH jobs a", "SET result " + "x" * 7_000) == [1, b"OK"]
    assert outage.client.ask("SET heartbeat now") == [b"OK"]
    if is_blocked:
        outage.client.ask("BLPOP" + " other" * 200 + " 0")
        outage.begin()
    else:  # the leader logs a pop that it cannot commit
        outage.begin()
        outage.client.send("BLPOP jobs 0")
    assert outage.codes() == []
    assert outage.is_closed


def test_a_worker_that_asks_for_a_job_right_after_a_large_read_gets_a_close(outage: Outage) -> None:
    assert outage.client.ask("EXISTS " + "x" * 2_000) == [0]
    outage.client.ask("BLPOP jobs 0")
    outage.begin()
    assert outage.codes() == []
    assert outage.is_closed


def test_a_blocking_command_behind_a_write_gets_an_error(outage: Outage) -> None:
    assert outage.client.ask("INCR n", "BLPOP jobs 0") == [1]
    outage.begin()
    assert outage.codes() in (["-UNKNOWN"], ["-CLUSTERDOWN"])
    assert not outage.is_closed


@pytest.mark.parametrize("write", ["INCR n", "EVAL return(redis.call('INCR','n')) 0", "PUBLISH news hello"])
def test_a_later_piece_of_a_pipeline_gets_an_error(outage: Outage, write: str) -> None:
    """The write is answered, and further pieces with reads follow. After a close, it would be sent again."""
    assert outage.client.ask(write) in ([0], [1])
    outage.begin()
    for _ in range(6):
        outage.cluster.advance(150)
        outage.client.send("ECHO piece")
    assert outage.codes("INCR m")[-1] == "-CLUSTERDOWN"
    assert not outage.is_closed


@pytest.mark.parametrize("way", ["follower", "leader"])
def test_a_request_behind_a_publishing_transaction_gets_an_error(make_cluster: Maker, way: str) -> None:
    outage = Outage(make_cluster, way)
    outage.begin()
    outage.cluster.advance(1_000)
    assert outage.codes("MULTI", "PUBLISH news hello", "EXEC", "GET k")[-2:] == [[0], "-CLUSTERDOWN"]


def test_a_ping_behind_a_write_gets_no_error_at_which_libraries_retry(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    assert outage.client.ask("INCR n") == [1]
    outage.begin()
    assert outage.codes("PING") == ["-CLUSTERDOWN"]


def test_a_blocking_command_right_after_a_large_write_gets_an_error(outage: Outage) -> None:
    """redis-py sends such a pipeline in two pieces, and the first may be answered in between."""
    assert outage.client.ask("RPUSH calls " + "x" * 7_000) == [1]
    outage.client.ask("BLPOP results 0")
    outage.cluster.advance(3_000)
    outage.begin()
    assert outage.codes() in (["-UNKNOWN"], ["-CLUSTERDOWN"])
    assert not outage.is_closed


@pytest.mark.parametrize("way", ["proxy", "leader"])
def test_a_write_in_flight_gets_unknown(make_cluster: Maker, way: str) -> None:
    outage = Outage(make_cluster, way)
    outage.cluster.isolate("node1")
    outage.client.ask("INCR n")
    outage.begin()
    assert outage.codes() == ["-UNKNOWN"]
    assert not outage.is_closed


@pytest.mark.parametrize("way", WAYS)
def test_a_write_on_stalled_disks_fails_before_its_client_gives_up(make_cluster: Maker, way: str) -> None:
    """The leader steps down only after 9 s. At 15 s, the library would send the write again."""
    outage = Outage(make_cluster, way, timeout_ms=10_000)
    outage.cluster.automatic_disk = False
    outage.client.send("INCR n")
    outage.cluster.advance(13_500)
    assert outage.client.take() == []
    outage.cluster.advance(1_000)
    assert [reply.split()[0] for reply in outage.client.take()] == ["-UNKNOWN"]


def test_a_write_that_a_former_leader_has_held_fails_before_its_client_gives_up(make_cluster: Maker) -> None:
    """The script is never proposed, but learns that only after the timeout of the write in front of it."""
    outage = Outage(make_cluster, "leader", timeout_ms=10_000)
    outage.begin()
    outage.connect().ask("INCR first")
    outage.client.ask("EVAL return(redis.call('INCR','n')) 0")
    outage.cluster.advance(13_500)
    assert not outage.is_closed
    outage.cluster.advance(1_000)
    assert (outage.client.take(), outage.is_closed) == ([], True)


@pytest.mark.parametrize("way", ["proxy", "follower"])
def test_a_write_that_meets_two_outages_fails_before_its_client_gives_up(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    """The write waits 6 s for a leader, which holds it for some seconds and is then lost, too."""
    outage = Outage(make_cluster, way, timeout_ms=10_000)
    cluster = outage.cluster
    outage.begin()
    cluster.advance(200)
    sent_at_ms = cluster.now
    outage.client.send("INCR n")
    cluster.advance(6_000)
    monkeypatch.setattr(Proposals, "propose", lambda *_: None)
    cluster.boot("node1").boot("node3").elect()
    cluster.advance(2_500)
    outage.begin()
    cluster.advance(sent_at_ms + 13_500 - cluster.now)
    assert outage.client.take() == []
    cluster.advance(1_000)
    assert [reply.split()[0] for reply in outage.client.take()] == ["-UNKNOWN"]


def test_an_earlier_wait_does_not_shorten_that_of_the_next_write(make_cluster: Maker) -> None:
    """A listener's link is restored although the client has no request."""
    outage = Outage(make_cluster, "proxy", timeout_ms=10_000)
    assert outage.proxy is not None
    cluster = outage.cluster
    assert outage.client.ask("CLIENT TRACKING ON") == [b"OK"]
    lost_at_ms = cluster.now
    outage.proxy.fail_over()
    cluster.advance(lost_at_ms + 13_500 - cluster.now)
    outage.proxy.mute(cluster.leader().id)
    outage.client.send("INCR n")
    outage.proxy.kill(cluster.leader().id)
    cluster.advance(3_000)
    assert outage.client.take() == []


@pytest.mark.parametrize("way", ["proxy", "follower"])
@pytest.mark.parametrize(
    ("request_", "held_ms", "reply"), [("INCR n", 16_000, 1), ("BLPOP jobs 20", 13_900, None)]
)
def test_a_patient_client_gets_the_whole_failover_timeout(
    make_cluster: Maker, way: str, request_: str, held_ms: int, reply: int | None
) -> None:
    outage = Outage(make_cluster, way, timeout_ms=10_000)
    cluster = outage.cluster
    if request_ == "INCR n":
        assert cluster.leader().client().ask("CLIENT PAUSE 60000 WRITE") == [b"OK"]
    outage.client.send(request_)
    cluster.advance(held_ms)
    (cluster.crash if outage.proxy is None else outage.proxy.kill)("node1")
    cluster.advance(9_000)
    assert (outage.client.take(), outage.is_closed) == ([reply], False)


@pytest.mark.parametrize("way", WAYS)
def test_a_busy_client_gets_a_close_if_the_setting_asks_for_it(make_cluster: Maker, way: str) -> None:
    outage = Outage(make_cluster, way, on_unknown_outcome="close")
    assert outage.client.ask("INCR n") == [1]
    outage.cluster.isolate("node1")
    outage.client.ask("INCR n")
    outage.begin()
    assert outage.codes() == []
    assert outage.is_closed


def test_the_proxy_closes_in_place_of_a_reply_that_was_not_kept(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy", on_unknown_outcome="close")
    assert outage.proxy is not None
    assert outage.client.ask("SET k " + "x" * 2_000) == [b"OK"]
    outage.proxy.mute("node1")
    outage.client.send("GETDEL k")
    outage.proxy.fail_over()
    assert outage.codes() == []
    assert outage.is_closed


def test_an_administrative_command_gets_the_error(outage: Outage) -> None:
    outage.begin()
    outage.cluster.advance(1_000)
    assert outage.codes("ACL SETUSER app") == ["-CLUSTERDOWN"]
    assert not outage.is_closed


def test_the_proxy_names_the_reason_in_an_error_at_which_libraries_wait(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    outage.begin()
    outage.codes()
    for error in [*outage.client.ask("PING", "INFO"), *outage.connect().take()]:
        assert error.startswith("-LOADING the proxy finds no leader")
    assert not outage.is_closed


def test_a_node_names_the_reason_in_info(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "follower")
    assert b"raft_no_leader_reason" not in outage.client.ask("INFO raft")[0]
    outage.begin()
    outage.cluster.advance(1_000)
    assert b"raft_no_leader_reason:CLUSTERDOWN no leader is known" in outage.client.ask("INFO raft")[0]


def test_clients_that_look_for_the_leader_themselves_get_the_error(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "leader", on_follower_write="reject")
    outage.begin()
    outage.cluster.advance(1_000)
    assert outage.codes("GET k", "INCR n") == ["-CLUSTERDOWN"] * 2
    assert not outage.is_closed


@pytest.mark.parametrize("request_", ["GET k", "BLPOP k 0"])
def test_a_request_that_two_lost_leaders_were_running_gets_an_error(
    make_cluster: Maker, request_: str
) -> None:
    """After a close, the library would send it to further leaders as soon as the nodes are back."""
    outage = Outage(make_cluster, "proxy")
    assert outage.proxy is not None
    cluster = outage.cluster
    outage.proxy.mute("node1")
    outage.client.send(request_)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Backend, "on_reply", lambda backend, wire: None)
        patch.setattr(Backend, "take_chunk", lambda backend, data: False)
        patch.setattr(Responder, "on_kept", lambda responder, kept: None)
        outage.proxy.fail_over()
        outage.proxy.kill(cluster.leader().id)
    assert outage.codes() in (["-CLUSTERDOWN"], ["-UNKNOWN"])
    assert not outage.is_closed
