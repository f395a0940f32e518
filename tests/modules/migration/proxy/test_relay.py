"""Each rule of the relay, in virtual time."""

from typing import Any

import pytest

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import info
from ironkv.modules.migration.client.sentinel_poller import SentinelPoller
from ironkv.modules.migration.client.sentinels import SentinelView
from ironkv.modules.migration.proxy.route import Destination, Route
from ironkv.modules.migration.state.switch import RelayState
from ironkv.proxy.client.client_socket import INPUT_MAX
from ironkv.proxy.cluster.link import BUFFERED_MAX, NodeAddress, NodeLink
from ironkv.request_rules.buffer_limits import SubscriberLimit
from ironkv.system import clock
from tests.modules.migration.proxy.virtual import (
    AT_SOURCE,
    SWITCH_REQUEST,
    ModelSource,
    VirtualRelay,
    follow,
    has_switched,
    switch,
)
from tests.support.virtual_cluster import Cluster, VirtualNode


@pytest.fixture
def source() -> ModelSource:
    return ModelSource()


@pytest.fixture
def proxy(cluster: Cluster, source: ModelSource) -> VirtualRelay:
    return VirtualRelay(cluster, source)


def lease_from(node: VirtualNode) -> Any:
    return node.client().ask("IRONKV RELAY redis:1")


# -- where the clients belong


def test_clients_stay_at_the_source_until_a_switch(cluster: Cluster, proxy: VirtualRelay) -> None:
    client = proxy.client()
    idle = proxy.client()
    assert client.ask("RPUSH k before") == AT_SOURCE
    follow(cluster)
    cluster.leader().client().ask(f"{SWITCH_REQUEST} DISCARD")
    cluster.advance(500)
    assert client.ask("RPUSH k aborted") == AT_SOURCE
    follow(cluster)
    proxy.fail_over()
    client.send("RPUSH k elected", "BLPOP jobs 0")
    cluster.advance(500)
    assert client.take() == AT_SOURCE
    assert info(cluster.leader().client().ask("INFO migration")[0])["migration_relays"] == "1"
    cluster.leader().client().send(SWITCH_REQUEST)
    cluster.advance(300)
    held = proxy.client().send("RPUSH k held")
    cluster.advance(1_200)
    assert not client.is_closed
    assert held.take() == [1]
    assert idle.ask("RPUSH k idle") == [2]


def test_only_a_new_migration_leads_back_to_the_source(cluster: Cluster, proxy: VirtualRelay) -> None:
    follow(cluster)
    switch(cluster)
    served = proxy.client()
    assert served.ask("FLUSHALL") == [b"OK"]
    follow(cluster)
    assert served.is_closed
    assert proxy.client().ask("GET k") == AT_SOURCE
    route = Route(trusts_clock=True)
    for state in (RelayState.SWITCHED, RelayState.NONE):  # the cluster was wiped, or restored
        route.ask(0)
        route.answer(state, 1, "")
    assert route.destination is Destination.NOBODY


def test_the_switch_of_another_source_does_not_count(cluster: Cluster, proxy: VirtualRelay) -> None:
    follow(cluster, "staging 1")
    assert proxy.client().ask("GET k") == AT_SOURCE
    status = info(cluster.leader().client().ask("INFO migration")[0])
    assert status["migration_relays_to_other_sources"] == "1"
    switch(cluster)
    assert "another source" in proxy.client().ask("GET k")[0]
    assert proxy.relay.problem


def test_a_cancelled_attempt_cannot_commit(cluster: Cluster, proxy: VirtualRelay) -> None:
    follow(cluster)
    tool = cluster.leader().client().send(f"{SWITCH_REQUEST} PREPARE")
    cluster.advance(1_200)
    assert tool.take() == [[1, b"migrating"]]
    client = proxy.client().send("RPUSH k held")
    cluster.advance(500)
    assert not client.take(), "the write would meet the fence"
    assert cluster.leader().client().ask(f"{SWITCH_REQUEST} CANCEL") == [[2, b"migrating"]]
    assert "cancelled" in tool.ask(f"{SWITCH_REQUEST} COMMIT 1")[0]
    cluster.advance(2_000)
    assert client.take() == AT_SOURCE


@pytest.mark.parametrize("does_tool_die", [False, True])
def test_requests_are_held_during_a_slow_switch(
    cluster: Cluster, proxy: VirtualRelay, does_tool_die: bool
) -> None:
    follow(cluster)
    tool = cluster.leader().client().send(f"{SWITCH_REQUEST} PREPARE")
    cluster.advance(1_200)
    client = proxy.client().send("RPUSH k held")
    cluster.advance(5_000)
    assert not client.take(), "the write would meet the fence"
    if does_tool_die:
        tool.vanish()
    cluster.advance(200 if does_tool_die else 3_200)
    assert client.take() == AT_SOURCE


def test_a_release_ends_the_service_from_the_cluster(
    cluster: Cluster, proxy: VirtualRelay, source: ModelSource
) -> None:
    follow(cluster)
    switch(cluster)
    assert proxy.client().ask("RPUSH k new") == [1]
    cluster.leader().client().ask(f"{SWITCH_REQUEST} RELEASE 0")
    cluster.advance(200)
    assert "no longer has a record" in proxy.client().ask("GET k")[0]
    cluster.leader().client().ask("FLUSHALL")
    assert VirtualRelay(cluster, source).client().ask("GET k") == AT_SOURCE


def test_keys_without_a_record_stop_only_a_new_proxy(
    cluster: Cluster, proxy: VirtualRelay, source: ModelSource
) -> None:
    assert proxy.client().ask("GET k") == AT_SOURCE
    cluster.leader().client().ask("SET k new")
    cluster.advance(1_200)
    assert proxy.client().ask("GET k") == AT_SOURCE
    assert "keys of its own" in VirtualRelay(cluster, source).client().ask("GET k")[0]


def test_a_new_leader_gets_requests_only_after_it_has_shown_the_record(
    cluster: Cluster, proxy: VirtualRelay, monkeypatch: pytest.MonkeyPatch
) -> None:
    follow(cluster)
    switch(cluster)
    client = proxy.client()
    assert client.ask("INCR n") == [1]
    with monkeypatch.context() as patch:
        patch.setattr(proxy.relay, "_ask", lambda: None)
        proxy.fail_over()
        client.send("INCR n")
        cluster.advance(500)
        assert not client.take()
    cluster.advance(500)
    assert client.take() == [2]


def test_a_leader_with_slow_handshakes_renews_the_lease(cluster: Cluster, proxy: VirtualRelay) -> None:
    proxy.overload(cluster.leader().id)
    cluster.advance(10_000)
    assert proxy.client().ask("GET k") == AT_SOURCE


def test_a_scan_is_refused(cluster: Cluster, proxy: VirtualRelay) -> None:
    cluster.leader().client().ask("SET ironkv:migration redis:1")
    cluster.advance(200)
    assert "--mode scan" in proxy.client().ask("GET k")[0]


def test_the_newest_view_of_the_sentinels_counts(cluster: Cluster, source: ModelSource) -> None:
    poller = SentinelPoller([Access(), Access()], "orders")
    proxy = VirtualRelay(cluster, source, poller, "s1:1/orders")
    old = SentinelView("redis-a", 1, 5)
    client = proxy.client().send("GET k")
    poller._answers[:] = [old, old]
    cluster.advance(100)
    assert client.take() == AT_SOURCE
    poller._answers[:] = [old, SentinelView("redis-b", 1, 6)]
    cluster.advance(500)
    assert client.is_closed
    poller._answers[:] = [old, "down"]
    cluster.advance(100)
    client = proxy.client()
    assert client.ask("GET k") == AT_SOURCE
    assert [each.address.host for each in source.connections] == ["redis-a", "redis-b"]
    poller._answers[:] = ["down", "down"]
    cluster.advance(100)
    assert proxy.client().ask("GET k")[0].startswith("-MASTERDOWN")
    assert client.ask("GET k") == AT_SOURCE


def test_protected_mode_needs_a_password_at_the_source(proxy: VirtualRelay, source: ModelSource) -> None:
    assert proxy.client("10.9.9.9").ask("GET k")[0].startswith("-DENIED")
    assert not source.executed
    source.has_password = True
    assert proxy.client("10.9.9.9").ask("GET k") == AT_SOURCE


def test_an_unreachable_source_is_named_in_the_log_but_not_to_the_client(
    proxy: VirtualRelay, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail_lookup(address: NodeAddress, link: NodeLink) -> None:
        proxy.post(lambda: link.connection_lost(OSError(f"cannot resolve {address.host}: no answer")))

    monkeypatch.setattr(proxy, "connect", fail_lookup)
    error = "-MASTERDOWN the proxy cannot reach the source: cannot resolve <hidden>: no answer"
    assert proxy.client().ask("AUTH guess") == [error]
    assert "cannot connect to redis:1: cannot resolve redis: no answer" in caplog.text


# -- the lease


@pytest.mark.parametrize("fault", ["freeze", "cut", "freeze with a stopped clock"])
def test_a_proxy_that_missed_the_switch_passes_nothing_on(
    cluster: Cluster, source: ModelSource, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock, "may_stop", lambda: "clock" in fault)
    proxy = VirtualRelay(cluster, source)
    follow(cluster)
    client = proxy.client()
    assert client.ask("GET first") == AT_SOURCE
    proxy.cut()
    cluster.advance(150)  # a lease is on its way, and arrives after the switch
    if fault != "cut":
        proxy.freeze()
    if "clock" in fault:
        stopped = proxy.now()
        monkeypatch.setattr(proxy, "now", lambda: stopped)
    switch(cluster)
    client.send("GET late")
    proxy.thaw()
    proxy.heal()
    cluster.advance(500)
    assert source.executed == [b"first"]


def test_a_lease_counts_from_the_question() -> None:
    route = Route(trusts_clock=True)
    route.ask(10.0)
    route.answer(RelayState.FOLLOWING, 0.9, "")
    assert route.may_pass(route.questions, 10.8)
    assert not route.may_pass(route.questions, 10.9)
    assert route.may_pass(route.questions - 1, 99.0)


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_the_switch_outwaits_each_lease(cluster: Cluster, has_new_leader: bool) -> None:
    follow(cluster)
    [[_, lease_ms, _]] = lease_from(cluster.leader())
    expires = cluster.now + lease_ms
    if has_new_leader:
        cluster.elect("node2")
    tool = cluster.followers()[0].client().send(SWITCH_REQUEST)
    cluster.advance(200)
    assert not tool.take()
    assert lease_from(cluster.leader()) == [[b"switching", 0, b""]]
    cluster.advance(expires - cluster.now)
    assert not has_switched(cluster)
    assert has_switched(cluster.advance(400))


def test_a_switch_without_relays_does_not_wait_and_ends_all_leases(cluster: Cluster) -> None:
    follow(cluster)
    cluster.automatic_disk = False
    tool = cluster.leader().client().send(SWITCH_REQUEST)
    tool.vanish()
    assert lease_from(cluster.leader()) == [[b"switching", 0, b""]]
    cluster.automatic_disk = True
    assert has_switched(cluster.settle())


def test_leases_are_granted_again_after_a_failed_switch(cluster: Cluster, proxy: VirtualRelay) -> None:
    cluster.leader().client().ask("IRONKV FOLLOW redis 1")
    cluster.advance(200)
    tool = cluster.leader().client().send(SWITCH_REQUEST)
    client = proxy.client()
    cluster.advance(500)
    client.send("GET k")
    cluster.advance(1_000)
    assert "not complete" in tool.take()[0]
    assert client.take() == AT_SOURCE


def test_only_a_confirmed_leader_grants_leases(cluster: Cluster) -> None:
    assert lease_from(cluster.followers()[0])[0].startswith("-TRYAGAIN")
    deposed = cluster.leader()
    cluster.isolate(deposed.id)
    cluster.advance(deposed.driver.readable_until - cluster.now + 1)
    assert deposed.leading
    assert deposed.client().ask("READONLY", "IRONKV RELAY redis:1") == [b"OK"]


# -- the bytes


@pytest.mark.parametrize("obstacle", ["slow client", "frozen proxy"])
def test_replies_are_delivered_before_the_move(
    cluster: Cluster, proxy: VirtualRelay, source: ModelSource, obstacle: str
) -> None:
    follow(cluster)
    client = proxy.client()
    client.end.pause_reading()
    client.send("BIG 40", "RPUSH k last")
    assert proxy.proxy.memory < 2 * BUFFERED_MAX
    switch(cluster)
    cluster.advance(1_000)
    if obstacle == "frozen proxy":
        source.connections[0].end.peer.is_cut = True
        client.end.resume_reading()
        cluster.settle()
        proxy.freeze()
        cluster.advance(1_000)
        source.connections[0].end.peer.is_cut = False
        source.connections[0].end.peer.wake()
        cluster.settle()
        proxy.thaw()
    client.end.resume_reading()
    cluster.advance(500)
    assert client.take()[1:] == AT_SOURCE
    assert client.ask("RPUSH k moved") == [1]


def test_a_subscriber_that_does_not_read_is_closed_but_not_paused(
    proxy: VirtualRelay, source: ModelSource
) -> None:
    proxy.proxy.shards.first.tracker.subscriber_limit = SubscriberLimit(1_000_000)
    client = proxy.client()
    client.end.pause_reading()
    client.send("BIG 6").send("SUBSCRIBE a").send("SUBSCRIBE b")
    assert source.executed == [b"6", b"a", b"b"]
    assert proxy.proxy.statistics.evicted_clients == 0
    client.send("BIG 6")
    assert proxy.proxy.statistics.evicted_clients == 1


def test_a_slow_source_slows_the_client(cluster: Cluster, proxy: VirtualRelay, source: ModelSource) -> None:
    client = proxy.client()
    client.ask("GET k")
    source.connections[0].end.pause_reading()
    for _ in range(40):
        client.send(b"SET k " + b"v" * 30_000)
    assert proxy.proxy.memory < 2 * INPUT_MAX
    source.connections[0].end.resume_reading()
    cluster.settle()
    assert client.take() == 40 * AT_SOURCE


def test_a_half_closed_client_is_served_but_not_after_a_long_wait(
    cluster: Cluster, proxy: VirtualRelay, source: ModelSource
) -> None:
    client = proxy.client()
    client.end.write(b"*2\r\n$3\r\nGET\r\n$5\r\nfirst\r\n")
    client.end.write_eof()
    cluster.advance(100)
    assert client.take() == AT_SOURCE
    assert client.is_closed
    proxy.cut()
    cluster.advance(1_000)
    proxy.client().send("LPOP jobs").end.write_eof()
    cluster.advance(500)
    proxy.heal()
    cluster.advance(500)
    assert source.executed == [b"first"]
    assert not proxy.proxy.clients


def test_the_limit_and_the_stop_of_the_proxy_cover_relayed_clients(
    cluster: Cluster, source: ModelSource
) -> None:
    proxy = VirtualRelay(cluster, source, maxclients=1)
    client = proxy.client()
    assert client.ask("GET k") == AT_SOURCE
    assert proxy.client().ask("GET k") == ["-ERR max number of clients reached"]
    proxy.proxy.drain()
    cluster.advance(500)
    assert client.is_closed
    assert not proxy.proxy.clients
