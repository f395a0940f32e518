"""In an outage, the proxy's fail-fast port refuses each request that would wait and has had no effect."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.request_rules.outage import READ_S
from tests.support.proxy_outages import DOWN, OUTAGE_MS, SCRIPT, Site
from tests.support.proxy_outages import site as site
from tests.support.virtual_cluster import Maker
from tests.support.virtual_proxy import FAIL_FAST_PORT, VirtualProxy

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("is_new", [False, True], ids=["pooled", "new connection"])
def test_each_write_is_refused_immediately_and_has_no_effect(site: Site, is_new: bool) -> None:
    assert site.read("RPUSH jobs j") == 1
    site.fail()
    if is_new:
        site.client = site.connect()
    assert site.codes("INCR n", "INCR n", ms=0) == [DOWN, DOWN]
    assert site.codes(SCRIPT, ms=0) == [DOWN]
    assert site.codes("BLPOP jobs 0", ms=0) == [DOWN]
    assert site.codes("MULTI", "INCR n", "EXEC", ms=100) == [b"OK", b"QUEUED", "-EXECABORT"]
    assert site.codes(ms=12_000) + site.recover() == []
    assert site.codes("INCR n", "LLEN jobs", ms=500) == [1, 1]


def test_the_first_port_keeps_waiting(site: Site) -> None:
    site.fail()
    site.worker.send("INCR n")
    assert site.codes("INCR n") == [DOWN]
    site.recover()
    assert site.worker.take() == [1]


def test_a_request_from_before_the_outage_is_refused_when_the_outage_begins(site: Site) -> None:
    site.fail(1_500)
    assert site.codes("INCR n", ms=1_000) == []
    assert site.codes(ms=1_500) == [DOWN]
    site.recover()
    assert site.read("GET n") is None


def test_a_read_from_before_the_disks_hung_is_refused(make_cluster: Maker) -> None:
    site = Site(make_cluster, "hanging disks")
    assert site.read("SET soon 1 PX 300") == b"OK"
    site.fail(500)
    assert site.codes("GET soon", ms=OUTAGE_MS) == [DOWN]


@pytest.mark.parametrize("request_", ["GET k", "PING"])
def test_a_request_without_effect_is_refused_if_all_nodes_fall_silent(
    make_cluster: Maker, request_: str
) -> None:
    site = Site(make_cluster, "none")
    assert site.proxy is not None
    for name in site.cluster.names:
        site.proxy.mute(name)
    assert site.codes(request_, ms=OUTAGE_MS) == [DOWN]


def test_a_write_in_flight_keeps_waiting(site: Site) -> None:
    site.cluster.automatic_disk = False
    site.client.send("INCR n")
    site.fail()
    assert site.codes() == []
    site.cluster.automatic_disk = True
    assert site.recover() == [1]
    assert site.read("GET n") == b"1"


def test_a_transaction_that_the_outage_interrupts_fails_as_a_whole(site: Site) -> None:
    assert site.codes("MULTI", "INCR a", ms=100) == [b"OK", b"QUEUED"]
    site.fail()
    assert site.codes("INCR b", ms=100) == [b"QUEUED"]
    site.recover()
    assert site.codes("INCR c", "EXEC", ms=500) == [b"QUEUED", "-EXECABORT"]
    assert site.read("EXISTS a b c") == 0


@pytest.mark.parametrize("delay_ms", [0, OUTAGE_MS], ids=["in flight", "later"])
@pytest.mark.parametrize("is_new", [False, True], ids=["pooled", "new connection"])
def test_a_change_of_subscriptions_waits(make_cluster: Maker, is_new: bool, delay_ms: float) -> None:
    """Celery reads these replies only in a later `get()`, which would raise an error of the past."""
    site = Site(make_cluster, "no majority")
    site.fail(delay_ms)
    if is_new:
        site.client = site.connect()
    assert site.codes("SUBSCRIBE a", "SUBSCRIBE b", "UNSUBSCRIBE a", ms=12_000) == []
    confirmations = [[b"subscribe", b"a", 1], [b"subscribe", b"b", 2], [b"unsubscribe", b"a", 1]]
    assert site.recover() + site.codes(ms=3_000) == confirmations
    assert site.worker.ask("PUBLISH b result") == [1]
    assert site.codes(ms=100) == [[b"message", b"b", b"result"]]


@pytest.mark.parametrize("delay_ms", [0, OUTAGE_MS], ids=["in flight", "later"])
def test_a_subscribe_waits_while_all_nodes_are_silent(make_cluster: Maker, delay_ms: float) -> None:
    site = Site(make_cluster, "none")
    assert site.proxy is not None
    for name in site.cluster.names:
        site.proxy.mute(name)
    site.cluster.advance(delay_ms)
    assert site.codes("SUBSCRIBE a", ms=12_000) == []
    assert not site.is_closed


def test_a_refused_select_closes_the_connection(make_cluster: Maker) -> None:
    site = Site(make_cluster, "no majority")
    site.fail()
    site.client = site.connect()
    assert site.codes("SELECT 1", "SET k new", ms=0)[0] == DOWN
    assert site.is_closed
    site.recover()
    assert site.read("GET k") == b"v"


def test_a_new_connection_stays_open_at_a_proxy_that_no_node_has_answered(make_cluster: Maker) -> None:
    site = Site(make_cluster, "none")
    for name in site.cluster.names:
        site.kill(name)
    proxy = VirtualProxy(site.cluster, failover_timeout_s=10)
    site.cluster.advance(12_000)
    site.client = proxy.client(port=FAIL_FAST_PORT)
    assert site.codes("INCR n", ms=12_000) == [DOWN]
    assert site.codes("INCR n", ms=12_000) == [DOWN]
    assert not site.is_closed


def test_a_new_connection_gets_the_error_of_a_timeout_only_as_a_reply(make_cluster: Maker) -> None:
    site = Site(make_cluster, "none")
    assert site.proxy is not None
    site.proxy.connect_error = OSError("no local port is free")
    site.client = site.connect()
    assert site.codes(ms=12_000) == []
    assert site.codes("INCR n", ms=12_000) == ["-LOADING"]


def test_no_request_of_a_new_connection_waits_for_ever_after_an_outage(make_cluster: Maker) -> None:
    """Before a login, requests are parsed one by one, so the second one waits in the parser."""
    site = Site(make_cluster, "hanging disks")
    assert site.proxy is not None
    site.fail()
    site.proxy.connect_error = OSError("no local port is free")
    site.client = site.connect()
    replies = site.codes("SUBSCRIBE a", "SUBSCRIBE b", ms=500) + site.recover() + site.codes(ms=25_000)
    assert replies == [DOWN, "-LOADING"]


def test_a_large_request_before_any_login_gets_the_cause(make_cluster: Maker) -> None:
    site = Site(make_cluster, "no majority")
    site.fail()
    site.client = site.connect()
    assert site.codes("SET k " + "x" * 100_000, ms=0) == [DOWN]


def test_a_stranger_cannot_fill_the_memory_with_a_transaction(make_cluster: Maker) -> None:
    site = Site(make_cluster, "no majority")
    assert site.proxy is not None
    site.fail()
    site.client = site.connect()
    site.codes("MULTI", ms=0)
    for _ in range(20):
        site.codes(*["SET k " + "x" * 10_000] * 10, ms=0)
    assert site.proxy.proxy.memory < 1 << 20


def test_a_stranger_cannot_fill_the_memory_with_names_of_channels(make_cluster: Maker) -> None:
    """The port refuses requests as fast as they come, so the limit of the input buffer would not help."""
    site = Site(make_cluster, "no majority")
    assert site.proxy is not None
    site.fail()
    site.client = site.connect()
    disguised = encode(["GET", encode(["SUBSCRIBE", "a"]) * 100])
    site.client.connection.data_received(disguised * 3 + encode(["SUBSCRIBE", "b"]))
    assert site.codes(ms=100) == [DOWN] * 3
    assert not site.proxy.proxy.subscribe_order.channels


def test_the_pipeline_of_a_stranger_does_not_block_the_event_loop(make_cluster: Maker) -> None:
    site = Site(make_cluster, "no majority")
    assert site.proxy is not None
    site.fail()
    site.client = stranger = site.connect()
    stranger.connection.data_received(b"GET k\r\n" * 200)
    assert site.proxy.proxy.statistics.refused_requests == 1
    assert site.codes(ms=0) == [DOWN] * 200


def test_reads_are_served_while_the_disks_hang_unless_they_need_an_entry(make_cluster: Maker) -> None:
    site = Site(make_cluster, "hanging disks")
    assert site.read("SET soon 1 PX 2000") == b"OK"
    site.fail()
    assert site.codes("GET k", ms=0) == [b"v"]
    assert site.codes("GET soon", ms=1000 * READ_S + 100) == [DOWN]
    assert site.codes("GET k", ms=200) == [b"v"]
    [error] = site.client.ask("INCR n")
    assert error == "-CLUSTERDOWN the leader is node1, but it has committed no write for 4 s"


@pytest.mark.parametrize("is_frozen", [False, True], ids=["killed", "frozen"])
def test_an_ordinary_failover_is_invisible(make_cluster: Maker, is_frozen: bool) -> None:
    site = Site(make_cluster, "none")
    if is_frozen:
        site.cluster.nodes["node1"].pause()
    else:
        site.kill("node1")
    clients = []
    for _ in range(20):
        clients.append(site.connect().send("INCR n"))
        site.cluster.advance(250)
    assert sorted(client.take() for client in clients) == [[number] for number in range(1, 21)]
