"""After the loss of two nodes, transactions that publish wait until the subscribers can be back."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.proxy.client.routing.router import route
from ironkv.proxy.cluster.shard import RESUBSCRIBE_S
from ironkv.proxy.core import SLOW_TICK_S
from ironkv.proxy.requests import REQUESTS_MAX
from tests.node.virtual import Maker
from tests.proxy.test_fail_fast import Site
from tests.proxy.test_outages import LONG_MS, Outage
from tests.proxy.virtual import Application, VirtualProxy

pytestmark = pytest.mark.extended

HELD_MS = 1000 * RESUBSCRIBE_S
RESULT = ("MULTI", "SET task done", "PUBLISH task done", "EXEC")
"""How a worker of Celery stores a result."""
STORED = [b"OK", b"QUEUED", b"QUEUED", [b"OK", 0]]
COUNTED = ("MULTI", "INCR n", "PUBLISH news 1", "EXEC")


@pytest.fixture
def outage(make_cluster: Maker) -> Outage:
    return Outage(make_cluster, "proxy")


@pytest.mark.parametrize("outage_ms", [500, LONG_MS])
@pytest.mark.parametrize(("before", "during"), [(0, 4), (3, 4), (0, 0)], ids=["waiting", "queued", "later"])
def test_a_subscriber_of_another_proxy_is_back_before_its_message(
    outage: Outage, outage_ms: float, before: int, during: int
) -> None:
    other_proxy = VirtualProxy(outage.cluster)
    outage.codes(*RESULT[:before], ms=100)
    outage.begin()
    outage.codes(*RESULT[before:during], ms=outage_ms)
    outage.end()
    outage.codes(*RESULT[during:], ms=100)
    subscriber = other_proxy.client()
    subscriber.send("SUBSCRIBE task")
    outage.cluster.advance(HELD_MS)
    assert subscriber.take() == [[b"subscribe", b"task", 1], [b"message", b"task", b"done"]]


@pytest.mark.parametrize(
    ("size", "lost", "is_held"), [(1, 1, True), (3, 1, False), (3, 2, True), (5, 1, False), (5, 2, True)]
)
def test_messages_wait_if_a_subscriber_can_have_lost_all_its_nodes(
    make_cluster: Maker, size: int, lost: int, is_held: bool
) -> None:
    cluster = make_cluster(size=size).boot()
    cluster.elect("node1")
    proxy = VirtualProxy(cluster)
    publisher = proxy.client()
    cluster.advance(1_000)
    victims = cluster.names[:lost]
    for name in victims:
        proxy.kill(name)
    publisher.send(*RESULT)
    cluster.advance(100)
    cluster.boot(*victims)
    cluster.elect()
    cluster.advance(HELD_MS / 2)
    assert publisher.take() == ([] if is_held else STORED)
    cluster.advance(HELD_MS)
    assert publisher.take() == (STORED if is_held else [])


def test_only_transactions_that_publish_wait(outage: Outage) -> None:
    outage.begin()
    assert outage.codes("INCR n", "PUBLISH news 1") == []
    assert outage.end() == [1, 0]
    assert outage.codes("MULTI", "INCR n", "EXEC", ms=10) == [b"OK", b"QUEUED", [2]]
    assert outage.codes("MULTI", "SPUBLISH news 1", "EXEC", ms=100) == []
    assert outage.codes(ms=HELD_MS) == [b"OK", b"QUEUED", [0]]


def test_a_pipeline_whose_first_writes_have_run_is_not_held(outage: Outage) -> None:
    """If its client timed out, the retry would repeat those writes."""
    outage.begin()
    outage.codes()
    outage.end()
    assert outage.codes(*["INCR n"] * REQUESTS_MAX, *RESULT, ms=100)[REQUESTS_MAX:] == STORED


@pytest.mark.parametrize("cut", range(1, len(RESULT)))
@pytest.mark.parametrize("writes", [0, 1])
def test_a_transaction_in_two_packets_is_held_only_if_it_begins_its_pipeline(
    outage: Outage, writes: int, cut: int
) -> None:
    outage.begin()
    outage.codes()
    outage.end()
    assert isinstance(outage.client, Application)
    first_packet = ["INCR n"] * writes + [*RESULT[:cut]]
    outage.client.end.write(b"".join(encode(request.split()) for request in first_packet))
    assert outage.codes(*RESULT[cut:], ms=100) == ([1, *STORED] if writes else STORED[:cut])


@pytest.mark.parametrize("cut", [1, 5, 12])
def test_a_pipeline_is_not_held_if_its_rest_arrives_after_the_first_reply(outage: Outage, cut: int) -> None:
    outage.begin()
    outage.codes()
    outage.end()
    assert isinstance(outage.client, Application)
    transaction = b"".join(encode(request.split()) for request in RESULT)
    outage.client.raw(encode(["INCR", "n"]) + transaction[:cut])
    assert outage.codes(ms=50) == [1]
    outage.client.raw(transaction[cut:])
    assert outage.codes(ms=100) == STORED


def test_held_transactions_are_routed_only_a_few_times_a_second(
    outage: Outage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a thousand of them would take the CPU time that the returning subscribers need."""
    outage.begin()
    outage.codes(*RESULT)
    outage.end()
    routing = Mock(wraps=route)
    monkeypatch.setattr("ironkv.proxy.client.dispatcher.route", routing)
    assert outage.codes(ms=HELD_MS) == STORED
    assert 1 <= routing.call_count <= RESUBSCRIBE_S / SLOW_TICK_S + 2


def test_messages_do_not_wait_after_a_failover_or_after_hanging_disks(outage: Outage) -> None:
    outage.kill("node1")
    assert outage.codes(*RESULT, ms=1_500) == STORED
    outage.hang_disks(LONG_MS)
    outage.client.send(*RESULT)
    assert outage.release_disks() == STORED


def test_the_time_stands_still_while_the_new_leader_cannot_commit(outage: Outage) -> None:
    outage.begin()
    outage.codes(*RESULT)
    outage.cluster.boot("node1", "node3")
    outage.elect_without_commit()
    outage.cluster.advance(LONG_MS)
    outage.cluster.automatic_disk = True
    assert outage.codes(ms=HELD_MS / 4) == []
    assert outage.codes(ms=HELD_MS) == STORED


@pytest.mark.parametrize("sync_ms", [1_500, 3_000])
def test_steadily_slow_disks_do_not_hold_messages_forever(outage: Outage, sync_ms: int) -> None:
    """The proxy holds writes before each of these commits, so it never serves them for 2 s in a row."""
    cluster = outage.cluster
    outage.begin()
    outage.codes(*RESULT)
    cluster.boot("node1", "node3")
    outage.elect_without_commit()
    busy = cluster.leader().client()
    for _ in range(8):
        for _ in range(4):
            busy.send("INCR other")
            cluster.advance(sync_ms / 4)
        for node in cluster.nodes.values():
            node.finish()
    assert outage.codes(ms=0) == STORED


def test_a_client_that_times_out_just_after_the_outage_leaves_no_copy(outage: Outage) -> None:
    outage.begin()
    outage.codes(*RESULT)
    assert outage.end() == []
    outage.half_close()
    assert (outage.codes(ms=HELD_MS), outage.is_closed, outage.read("GET task")) == ([], True, None)


@pytest.mark.parametrize("timeout_ms", [50, 250])
def test_retries_just_after_the_outage_leave_no_copies(outage: Outage, timeout_ms: float) -> None:
    outage.begin()
    outage.codes()
    outage.end()
    answered = 0
    while not answered:
        outage.client = outage.connect()
        answered = len(outage.codes(*COUNTED, ms=timeout_ms))
        outage.half_close()
    outage.cluster.advance(HELD_MS)
    assert outage.read("GET n") == b"1"


def test_a_client_that_publishes_after_the_hold_may_half_close(outage: Outage) -> None:
    outage.begin()
    outage.codes(*RESULT)
    outage.end()
    assert outage.codes(ms=HELD_MS) == STORED
    outage.client.send(*RESULT)
    outage.half_close()
    assert outage.codes(ms=100) == STORED


def test_the_fail_fast_port_refuses_a_message_only_during_the_outage(make_cluster: Maker) -> None:
    site = Site(make_cluster, "no majority")
    site.fail()
    assert site.codes(*RESULT, ms=100) == [b"OK", b"QUEUED", b"QUEUED", "-EXECABORT"]
    site.recover()
    assert site.read("GET task") is None
    assert site.codes(*RESULT, ms=100) == []
    assert site.codes(ms=HELD_MS) == STORED
