"""Subscribers of the proxy: each message once while a node fails, and a closed connection at a gap."""

from __future__ import annotations

from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.pubsub.subscriptions import SubscriptionLinkState
from ironkv.proxy.client.pubsub import subscription_links
from ironkv.proxy.client.pubsub.subscription_link import SubscriptionLink
from ironkv.proxy.cluster import link
from ironkv.state.keyspace.observers import Cause
from tests.node.virtual import Cluster, Maker
from tests.proxy.virtual import Application, VirtualProxy

pytestmark = pytest.mark.extended

# node2 leads, so a subscriber's links are at node2 and node1.


def texts(app: Application) -> list[Any]:
    return [message[-1] for message in app.take()]


def links_at(cluster: Cluster) -> list[str]:
    nodes = sorted(cluster.nodes.items())
    return [
        name
        for name, node in nodes
        for client in node.server.clients.all
        if client.state(SubscriptionLinkState)
    ]


def counts(cluster: Cluster, channel: str = "a") -> set[int]:
    return {node.client().ask(f"PUBSUB NUMSUB {channel}")[0][1] for node in cluster.nodes.values()}


def notify(cluster: Cluster, *names: str) -> None:
    for name in names:
        cluster.nodes[name].server.live_settings.change({"server.notify_keyspace_events": "KE$"})


@pytest.mark.parametrize("proto", [2, 3])
def test_bytes_are_those_of_a_node(proxy: VirtualProxy, app: Application, proto: int) -> None:
    direct = proxy.cluster.leader().client()
    for client in (app, direct):
        client.ask(f"HELLO {proto}")
    app.received.clear()
    direct.transport.sent.clear()
    for requests in (["SUBSCRIBE a a b", "PSUBSCRIBE a* *", "SSUBSCRIBE a"], ["UNSUBSCRIBE a c"], ["RESET"]):
        direct.send(*requests)
        app.send(*requests)
        publisher = proxy.client()
        publisher.raw(encode(["PUBLISH", "a", "x\r\n:1\r\n:2"]) + encode(["SPUBLISH", "a", ""]))
    assert b"smessage" in app.received
    assert app.received == direct.transport.sent
    assert links_at(proxy.cluster) == []


def test_write_does_not_overtake_an_earlier_subscribe(proxy: VirtualProxy, app: Application) -> None:
    """Celery does not wait for the confirmation before it sends the task on another connection."""
    publisher = proxy.client()
    app.ask("SUBSCRIBE earlier")
    proxy.mute("node1")
    app.send("UNSUBSCRIBE earlier").send("SUBSCRIBE result")
    publisher.send("PUBLISH result done")
    proxy.cluster.advance(2_900)
    assert app.take()[-1] == [b"message", b"result", b"done"]
    assert publisher.take() == [1]


@pytest.mark.parametrize(
    ("reads", "replies"),
    [
        (["GET result"], [b"done"]),
        (["MGET other result"], [[None, b"done"]]),  # Celery names the results of a group in any order
        (["GET other", "GET result"], [None, b"done"]),
    ],
)
def test_read_of_the_channels_key_does_not_overtake_an_earlier_subscribe(
    proxy: VirtualProxy, app: Application, reads: list[str], replies: list[Any]
) -> None:
    """Celery subscribes to a running task's result, and then checks whether the result is already stored."""
    reader = proxy.client()
    bystander = proxy.client()
    app.end.write(encode([b"SUBSCRIBE", b"result"]))
    proxy.cluster.nodes["node1"].pause()
    reader.send(*reads)
    assert bystander.ask("GET res", "PING") == [None, b"PONG"]
    proxy.cluster.leader().client().ask("SET result done", "PUBLISH result done")
    proxy.cluster.advance(200)
    assert reader.take() == replies
    assert not proxy.proxy.pending_channels


@pytest.mark.parametrize("requests", [("SUBSCRIBE a", "BLPOP list 0"), ("BLPOP list 0", "SUBSCRIBE a")])
def test_writes_do_not_wait_for_a_blocked_subscriber(
    proxy: VirtualProxy, app: Application, requests: tuple[str, ...]
) -> None:
    writer = proxy.client()
    app.ask("HELLO 3")
    app.send(*requests)
    assert writer.ask("INCR n") == [1]


def test_writes_do_not_wait_for_the_later_requests_of_a_subscriber(
    proxy: VirtualProxy, app: Application
) -> None:
    """A library that sends all requests of a process on one connection may never leave it idle."""
    writer = proxy.client()
    writer.ask("INCR n")
    app.ask("HELLO 3")
    request_link = proxy.ends_to("node2")[-2]
    app.end.write(encode([b"SUBSCRIBE", b"a"]))
    proxy.mute("node1")
    app.send("GET k")
    request_link.is_cut = True
    proxy.cluster.advance(2_000)
    assert app.take() == [[b"subscribe", b"a", 1]]
    assert writer.ask("INCR n") == [2]


@pytest.mark.parametrize("proto", [2, 3])
def test_confirmation_is_seen_however_long_it_is(proxy: VirtualProxy, app: Application, proto: int) -> None:
    name = b"x" * 2 * link.HOLD_MAX
    app.ask(f"HELLO {proto}")
    assert app.ask(b"UNSUBSCRIBE %b a" % name, "ECHO next")[1:] == [[b"unsubscribe", b"a", 0], b"next"]
    assert texts(app.send(b"SUBSCRIBE %b a" % name)) == [1, 2]
    assert proxy.client().ask(b"PUBLISH %b long" % name, "PUBLISH a short") == [1, 1]
    assert texts(app) == [b"long", b"short"]


def test_every_node_dies_in_turn(proxy: VirtualProxy, app: Application) -> None:
    cluster = proxy.cluster
    publisher = proxy.client()
    notify(cluster, *cluster.names)
    app.ask("SUBSCRIBE a __keyspace@0__:k", "PSUBSCRIBE a*", "SSUBSCRIBE a")
    for victim in ("node2", "node1", "node3", "node2"):
        survivor = next(node for node in cluster.nodes.values() if node.id != victim)
        proxy.mute(victim)
        publisher.send("PUBLISH a 1", "SPUBLISH a 2", "SET k v", "PUBLISH a 3", "PUBLISH a 3")
        proxy.kill(victim)
        assert counts(cluster) == {1}
        cluster.elect()
        cluster.advance(300)
        assert survivor.client().ask("PUBLISH a 4") == [2]
        assert publisher.take() == [2, 1, b"OK", 2, 2]
        assert texts(app) == [b"1", b"1", b"2", b"set", *[b"3"] * 4, b"4", b"4"]
        cluster.boot(victim)
        notify(cluster, victim)
        cluster.advance(500)
    assert len(links_at(cluster)) == 2
    assert app.ask("PING") == [[b"pong", b""]]


def test_new_link_waits_for_the_messages_that_a_lagging_one_owes(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    publisher = cluster.nodes["node3"].client()
    cluster.cut = {("node3", "node1")}
    proxy.mute("node2")
    publisher.ask("PUBLISH a 1")
    proxy.kill("node2")
    cluster.settle()
    assert links_at(cluster) == ["node1", "node3"]
    publisher.ask("PUBLISH a 2")
    assert texts(app) == []
    cluster.heal()
    cluster.advance(600)
    proxy.kill("node1")
    publisher.ask("PUBLISH a 3")
    assert texts(app) == [b"1", b"2", b"3"]


@pytest.mark.parametrize("reached", ["node1", "node2"])
def test_publishers_node_dies_having_reached_one_link(
    proxy: VirtualProxy, app: Application, reached: str
) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    cluster.cut = {("node3", name) for name in cluster.names if name != reached}
    cluster.nodes["node3"].client().ask("PUBLISH a last")
    proxy.kill("node3")
    cluster.heal(lose=True)
    cluster.advance(12_000)
    assert (texts(app), app.is_closed) == ([b"last"], False)


def test_message_that_has_reached_no_link_closes_only_earlier_subscribers(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    cluster.cut = {("node2", "node1")}
    proxy.mute("node2")
    cluster.nodes["node2"].client().ask("PUBLISH a lost")
    proxy.kill("node2")
    cluster.heal(lose=True)
    cluster.elect()
    cluster.boot("node2").elect("node1")
    cluster.advance(300)
    later = proxy.client()
    later.ask("SUBSCRIBE a")
    proxy.kill("node2")
    cluster.advance(11_000)
    assert (texts(app), app.is_closed, later.is_closed) == ([], True, False)


def test_stall_of_the_proxy_does_not_make_a_lost_message_seem_older_than_the_subscription(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    cluster.advance(400)
    cluster.cut = {("node2", "node1")}
    proxy.mute("node2")
    cluster.nodes["node2"].client().ask("PUBLISH a lost")
    with monkeypatch.context() as patch:
        patch.setattr("ironkv.proxy.core.STEP_MAX_S", 0.0)  # `ProxyCore.now` does not count a stall
        cluster.advance(600)
    proxy.kill("node2")
    cluster.heal(lose=True)
    cluster.elect()
    cluster.advance(11_000)
    assert (texts(app), app.is_closed) == ([], True)


def test_node_never_overstates_the_age_of_a_message(cluster: Cluster) -> None:
    publisher = cluster.nodes["node2"].client()
    client = cluster.nodes["node3"].client()
    client.ask("HELLO 3")
    for _ in range(10):
        publisher.ask("PUBLISH a x")
        cluster.advance(17)
        (progress,) = client.ask("IRONKV FEED")
        assert max(age_ms for _, _, age_ms in progress) <= 17


def test_messages_in_flight_precede_the_end_of_their_subscription(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    publisher = proxy.client()
    publisher.ask("SET session open")
    app.ask("SUBSCRIBE a b")
    cluster.cut = {("node2", "node1"), ("node3", "node1")}
    proxy.mute("node2")
    publisher.send("PUBLISH a 1", "PUBLISH b 2", "PUBLISH a 3")
    cluster.advance(100)
    cluster.nodes["node1"].pause()
    proxy.kill("node2")
    cluster.boot("node2")
    cluster.elect("node3")
    cluster.advance(200)
    assert (publisher.take(), app.ask("UNSUBSCRIBE a")) == ([1, 1, 1], [])
    cluster.nodes["node1"].resume()
    cluster.settle()
    cluster.heal()
    cluster.advance(1000)
    assert texts(app) == [b"1", b"2", b"3", 1]


def test_missed_messages_close_the_client_only_if_both_links_lack_them(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    publisher = cluster.nodes["node3"].client()
    cluster.cut = {("node3", "node1"), ("node3", "node2")}
    other = proxy.client()
    publisher.ask("PUBLISH a lost")
    cluster.heal(lose=True)
    publisher.ask("PUBLISH a next")
    assert (texts(app), app.is_closed) == ([], True)
    other.ask("SUBSCRIBE a")
    cluster.cut = {("node3", "node1")}
    publisher.ask("PUBLISH a 1")
    cluster.heal(lose=True)
    publisher.ask("PUBLISH a 2")
    assert (texts(other), other.is_closed) == ([b"1", b"2"], False)


def test_snapshot_that_jumps_over_messages(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    cluster.elect("node2")
    proxy = VirtualProxy(cluster)
    app = proxy.client()
    app.ask("SUBSCRIBE a")
    cluster.nodes["node1"].keyspace.report_new_state(Cause.SNAPSHOT)
    cluster.settle()
    assert links_at(cluster) == ["node2", "node3"]
    for name in ("node2", "node3"):
        cluster.nodes[name].keyspace.report_new_state(Cause.SNAPSHOT)
    cluster.settle()
    assert app.is_closed


def test_new_subscription_gets_no_old_messages_from_a_lagging_node(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    publisher = proxy.client()
    cluster.cut = {("node2", "node1")}
    publisher.ask("PUBLISH a old")
    app.send("SUBSCRIBE a")
    cluster.heal()
    cluster.settle()
    assert publisher.ask("PUBLISH a new") == [1]
    assert app.take() == [[b"subscribe", b"a", 1], [b"message", b"a", b"new"]]


def test_hanging_node_delays_a_subscription_which_counts_only_then(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    cluster.nodes["node1"].pause()
    assert app.ask("SUBSCRIBE a", "PING") == []
    assert cluster.leader().client().ask("PUBLISH a early") == [0]
    cluster.advance(2000)
    assert app.take() == [[b"subscribe", b"a", 1], [b"pong", b""]]
    cluster.nodes["node1"].resume()
    cluster.advance(100)
    assert (counts(cluster), links_at(cluster)) == ({1}, ["node2", "node3"])
    app.ask("UNSUBSCRIBE")
    assert counts(cluster) == {0}
    cluster.advance(6000)
    assert links_at(cluster) == []


def test_leader_dies_during_a_subscription(proxy: VirtualProxy, app: Application) -> None:
    proxy.mute("node2")
    app.send("SUBSCRIBE a b")
    proxy.fail_over()
    assert proxy.client().ask("PUBLISH b x") == [1]
    assert texts(app) == [1, 2, b"x"]


def test_links_follow_the_leader_and_leave_an_isolated_node(proxy: VirtualProxy, app: Application) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    cluster.elect("node3")
    cluster.advance(1200)
    other, leader = links_at(cluster)
    assert leader == "node3"
    cluster.isolate(other)
    proxy.client().ask("PUBLISH a 1")
    cluster.advance(16_000)
    assert other not in links_at(cluster)
    assert (texts(app), len(links_at(cluster))) == ([b"1"], 2)


def test_idle_subscriber_has_no_timer_and_sends_nothing(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.ask("SUBSCRIBE a")
    proxy.fail_over()
    proxy.client().ask("PUBLISH a 1")
    proxy.cluster.boot("node2").advance(3_000)
    calls = []
    monkeypatch.setattr(subscription_links.SubscriptionLinks, "check", lambda _: calls.append("check"))
    monkeypatch.setattr(SubscriptionLink, "ask_progress", lambda _: calls.append("ask"))
    proxy.client().ask("SET k v")
    proxy.cluster.advance(11_000)
    assert (calls, texts(app)) == ([], [b"1"])


def test_idle_subscriber_leaves_a_frozen_node(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SUBSCRIBE a")
    proxy.cluster.advance(1_000)
    proxy.mute("node1")
    proxy.cluster.advance(3_000)
    assert links_at(proxy.cluster) == ["node2", "node3"]


@pytest.mark.parametrize("trouble", ["silent", "lagging"])
def test_link_to_a_slow_node_stays_until_it_is_replaced(
    proxy: VirtualProxy, app: Application, trouble: str
) -> None:
    """After a long script, both followers are slow, because each must run the script, too."""
    cluster = proxy.cluster
    publisher = cluster.leader().client()
    app.ask("SUBSCRIBE a")
    cluster.advance(1_000)
    proxy.muted.add("node3")  # no new link gets through
    if trouble == "silent":
        cluster.nodes["node1"].pause()
        cluster.advance(3_000)
        cluster.nodes["node1"].resume()
    else:
        cluster.cut = {("node2", "node1")}
        publisher.ask("SET k v")
        cluster.advance(11_000)
        cluster.heal()
    assert proxy.proxy.shards.first.watch.subscribers_at_risk == 1
    publisher.ask("PUBLISH a 1")
    proxy.muted.clear()
    proxy.fail_over()
    proxy.client().ask("PUBLISH a 2")
    cluster.advance(11_000)
    assert (texts(app), app.is_closed) == ([b"1", b"2"], False)


def let_node1_lag(proxy: VirtualProxy) -> None:
    """Cut node1 off from the other nodes, and return as soon as the proxy has noticed that it lags."""
    cluster = proxy.cluster
    cluster.isolate("node1")
    cluster.leader().client().ask("SET k v")
    while not proxy.proxy.shards.first.watch.lagging:
        cluster.advance(100)
    cluster.advance(100)


def test_change_does_not_give_up_the_leader_for_a_lagging_node(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SUBSCRIBE a b")
    leaders_link = proxy.ends_to("node2")[-1]
    proxy.muted.add("node3")  # no new link gets through
    let_node1_lag(proxy)
    leaders_link.is_cut = True
    proxy.client().ask("PUBLISH b 1")
    app.send("UNSUBSCRIBE b")
    proxy.cluster.advance(2_200)
    leaders_link.is_cut = False
    leaders_link.wake()
    proxy.cluster.advance(13_000)
    assert (texts(app), app.is_closed) == ([b"1", 1], False)


def test_change_does_not_wait_for_a_lagging_node(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SUBSCRIBE a b")
    proxy.muted.add("node3")
    let_node1_lag(proxy)
    proxy.mute("node1")
    app.send("UNSUBSCRIBE b")
    proxy.cluster.advance(900)
    assert app.take() == [[b"unsubscribe", b"b", 1]]


def test_idle_subscriber_has_no_timer_while_both_followers_lag(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = proxy.cluster
    tracker = proxy.proxy.shards.first.tracker
    applied = tracker.applied_indexes
    app.ask("SUBSCRIBE a")
    proxy.connect_s = 3
    let_node1_lag(proxy)
    calls = []
    with monkeypatch.context() as patch:
        patch.setattr(tracker, "applied_indexes", lambda: applied() | {"node3": 0})
        cluster.advance(6_000)
        assert links_at(cluster) == ["node1", "node2", "node3"]
        patch.setattr(subscription_links.SubscriptionLinks, "check", lambda _: calls.append("check"))
        cluster.advance(3_000)
    cluster.advance(1_000)
    assert (calls, links_at(cluster)) == ([], ["node2", "node3"])


def test_idle_subscriber_is_closed_if_a_firewall_has_dropped_all_connections(
    proxy: VirtualProxy, app: Application
) -> None:
    """The tracker soon has new connections, but the subscriber's links stay silent for ever."""
    app.ask("SUBSCRIBE a")
    proxy.cluster.advance(1_000)
    for name in proxy.cluster.names:
        proxy.mute(name)
    proxy.muted.clear()
    proxy.cluster.leader().client().ask("PUBLISH a lost")
    proxy.cluster.advance(14_000)
    assert app.is_closed


def test_silently_broken_link_does_not_vouch_for_a_replacement(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SUBSCRIBE a")
    proxy.cluster.advance(1_000)
    proxy.ends_to("node2")[-1].is_cut = True
    proxy.mute("node1")
    proxy.cluster.leader().client().ask("PUBLISH a lost")
    proxy.kill("node1")
    proxy.cluster.advance(100)
    proxy.cluster.leader().client().ask("PUBLISH a later")
    proxy.cluster.advance(11_000)
    assert (texts(app), app.is_closed) == ([], True)


def test_notifications_of_one_node_arrive_until_it_dies(proxy: VirtualProxy, app: Application) -> None:
    writer = proxy.client()
    app.ask("SUBSCRIBE a __keyevent@0__:set")
    proxy.cluster.leader().server.live_settings.change({"server.notify_keyspace_events": "E$"})
    proxy.mute("node2")
    writer.send("SET k v", "PUBLISH a x")
    for end in proxy.ends_to("node2"):
        end.is_cut = False
        end.wake()
    proxy.cluster.settle()
    assert sorted(texts(app)) == [b"k", b"x"]
    proxy.fail_over()
    assert app.is_closed


def test_replacement_does_not_hide_the_notifications_that_a_frozen_node_owes(
    proxy: VirtualProxy, app: Application
) -> None:
    notify(proxy.cluster, "node1", "node3")
    app.ask("SUBSCRIBE __keyspace@0__:k")
    proxy.mute("node1")
    proxy.client().ask("SET k v")
    proxy.cluster.advance(5_000)
    assert (texts(app), app.is_closed) == ([], True)


def test_channel_permissions(proxy: VirtualProxy, app: Application) -> None:
    admin = proxy.client()
    admin.ask("ACL SETUSER ann on >p &a +subscribe +unsubscribe", "ACL SETUSER bob on >p &b +subscribe")
    _, refused, _ = app.ask("AUTH ann p", "SUBSCRIBE a b", "SUBSCRIBE a")
    assert refused.startswith("-NOPERM")
    assert admin.ask("PUBLISH b secret", "PUBLISH a x") == [0, 1]
    assert texts(app) == [b"x"]
    app.ask("UNSUBSCRIBE", "AUTH bob p", "SUBSCRIBE b")
    assert admin.ask("PUBLISH b y") == [1]
    assert texts(app) == [b"y"]
    admin.ask("ACL SETUSER bob resetchannels", "PUBLISH b secret")
    proxy.cluster.advance(300)
    assert (texts(app), app.is_closed) == ([], True)


def test_link_leaves_a_node_that_is_removed(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SUBSCRIBE a")
    proxy.cluster.leader().client().send("RAFT REMOVE node1")
    proxy.cluster.advance(2_000)
    assert links_at(proxy.cluster) == ["node2", "node3"]
    proxy.client().ask("PUBLISH a m")
    assert texts(app) == [b"m"]


def test_a_client_can_subscribe_although_all_nodes_are_slow(proxy: VirtualProxy, app: Application) -> None:
    proxy.connect_s = 2.5
    app.send("SUBSCRIBE a")
    proxy.cluster.advance(9_000)
    assert app.take() == [[b"subscribe", b"a", 1]]


def test_a_subscriber_is_closed_if_no_link_ever_answers(proxy: VirtualProxy, app: Application) -> None:
    proxy.muted.update(proxy.cluster.names)  # the polls keep their connections
    app.send("SUBSCRIBE a")
    proxy.cluster.advance(12_000)
    assert app.is_closed
