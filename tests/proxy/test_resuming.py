"""A subscriber whose link is lost gets each message once and in order, or its connection is closed."""

from typing import Any

import pytest

from ironkv.features.connection_restore import ConnectionRestore, Restoring
from ironkv.features.pubsub import recent_messages, subscription_links
from ironkv.proxy.client.pubsub.subscription_link import SubscriptionLink
from ironkv.replication.members.lineage import Lineage
from ironkv.server.client import Client
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.observers import Cause
from tests.support.proxy_clusters import slow_down_subscribing
from tests.support.proxy_subscribers import counts, link_of, links_at, move_to, notify, publish_unheard, texts
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.virtual_proxy import Application, VirtualProxy

pytestmark = pytest.mark.extended

# node2 leads.


@pytest.fixture
def small(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> VirtualProxy:
    """Return a proxy whose nodes keep about 14 messages and channels."""
    monkeypatch.setattr(recent_messages, "KEPT_BYTES", 10_000)
    cluster = make_cluster().boot()
    cluster.elect("node2")
    return VirtualProxy(cluster)


# -- what is resumed


def test_the_next_leader_sends_what_the_last_one_has_not(proxy: VirtualProxy, app: Application) -> None:
    notify(proxy.cluster, *proxy.cluster.names)
    app.ask("SUBSCRIBE a __keyspace@0__:k", "PSUBSCRIBE a* b?", "SSUBSCRIBE a")
    proxy.client().ask("PUBLISH a 1")
    publish_unheard(proxy, "PUBLISH a 2", "SET k v", "SPUBLISH a 3", "PUBLISH b no", "PUBLISH bb 4")
    proxy.cluster.advance(50)  # followers without clients apply the entries with the next heartbeat
    proxy.cluster.nodes["node1"].client().ask("PUBLISH ab direct")
    proxy.fail_over()
    assert texts(app) == [b"1", b"1", b"2", b"2", b"set", b"3", b"4", b"direct"]


def test_a_new_message_does_not_overtake_the_missed_ones(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.ask("SUBSCRIBE a b")
    publish_unheard(proxy, "PUBLISH a 1")
    slow_down_subscribing(proxy.cluster, monkeypatch, 0.4)
    proxy.fail_over()
    proxy.cluster.advance(400)
    proxy.client().ask("PUBLISH a 2")  # the new link has `a`, but not yet `b`
    proxy.cluster.advance(1_000)
    assert texts(app) == [b"1", b"2"]


@pytest.mark.parametrize("heard", range(5))
def test_a_link_may_end_within_an_entry(proxy: VirtualProxy, app: Application, heard: int) -> None:
    app.ask("SUBSCRIBE a", "PSUBSCRIBE a*")
    link = link_of(proxy).protocol
    wires: list[bytes] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SubscriptionLink, "on_reply", lambda _, wire: wires.append(wire))
        proxy.client().ask("MULTI", "PUBLISH a 1", "PUBLISH a 2", "EXEC")
    link.data_received(b"".join(wires[:heard]))
    proxy.fail_over()
    assert [(each[0], each[-1]) for each in app.take()] == [
        (b"message", b"1"), (b"pmessage", b"1"), (b"message", b"2"), (b"pmessage", b"2"),
    ]  # fmt: skip


@pytest.mark.sweep
@pytest.mark.parametrize(("size", "lost"), [(1, 1), (3, 2), (3, 3), (5, 2)])
@pytest.mark.parametrize("outage_ms", [500, 30_000])
def test_a_subscriber_outlasts_the_loss_of_many_nodes(
    make_cluster: Maker, size: int, lost: int, outage_ms: int
) -> None:
    """The publisher uses another proxy, whose message gets to the new leader before the subscriber does."""
    cluster = make_cluster(size=size).boot()
    cluster.elect("node1")
    proxy = VirtualProxy(cluster)
    other = VirtualProxy(cluster)
    app = proxy.client()
    worker = other.client()
    worker.ask("CONFIG SET notify-keyspace-events K$")
    app.ask("SUBSCRIBE task __keyspace@0__:task")
    publish_unheard(proxy, "PUBLISH task started", "SET task started")
    proxy.connect_s = 0.5
    for name in cluster.names[:lost]:
        proxy.kill(name)
        for end in other.ends_to(name):
            end.peer.vanish()
    worker.send("MULTI", "SET task done", "PUBLISH task done", "EXEC")
    cluster.advance(outage_ms)
    cluster.boot(*cluster.names[:lost])
    cluster.elect()
    cluster.advance(400)
    assert len(worker.take()) == 4
    cluster.advance(3_000)
    assert (texts(app), app.is_closed) == ([b"started", b"set", b"set", b"done"], False)


def test_a_resumed_subscriber_gets_nothing_from_before_its_subscription(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("SUBSCRIBE a")
    proxy.client().ask("PUBLISH b early")
    proxy.cluster.nodes["node1"].client().ask("PUBLISH b early")
    app.ask("SUBSCRIBE b")
    publish_unheard(proxy, "PUBLISH b late")
    proxy.fail_over()
    assert texts(app) == [b"late"]


def test_a_deposed_leader_begins_no_subscription(proxy: VirtualProxy, app: Application) -> None:
    """Its progress is old, so the next link would bring messages from before the SUBSCRIBE."""
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    other = VirtualProxy(cluster)
    proxy.mute("node1")
    proxy.mute("node3")
    cluster.isolate("node2")
    cluster.nodes["node2"].pause()
    cluster.advance(1_000)
    other.client().ask("PUBLISH b early")
    cluster.nodes["node2"].driver.core.tick = lambda now: None  # type: ignore[method-assign]
    app.send("SUBSCRIBE b")
    cluster.nodes["node2"].resume()
    proxy.muted.clear()
    cluster.advance(4_000)
    assert app.take() == [[b"subscribe", b"b", 2]]


@pytest.mark.parametrize(
    ("change", "expected"), [("UNSUBSCRIBE a", [b"1", 0]), ("SUBSCRIBE b", [b"1", 2])], ids=["end", "begin"]
)
def test_a_leader_that_has_stepped_down_changes_no_subscription(
    proxy: VirtualProxy, app: Application, change: str, expected: list[Any]
) -> None:
    """That node lacks the messages of the next leader, which another proxy has found first."""
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    other = VirtualProxy(cluster)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(proxy.proxy.shards.first.tracker, "choose_leader", lambda changed: None)
        cluster.isolate("node2")
        cluster.advance(1_500)
        assert not cluster.nodes["node2"].leading
        assert len(other.client().ask("PUBLISH a 1", "PUBLISH b 2")) == 2
        app.send(change)
    cluster.advance(1_000)
    assert texts(app) == expected


def test_a_resumed_subscriber_gets_nothing_that_its_user_may_no_longer_read(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("ACL SETUSER ann on >p &a +subscribe", "AUTH ann p", "SUBSCRIBE a")
    proxy.cluster.leader().server.clients.by_id.clear()  # so that it closes neither of the client's links
    link_of(proxy).is_cut = True
    proxy.cluster.leader().client().ask("ACL SETUSER ann resetchannels", "PUBLISH a secret")
    proxy.fail_over()
    assert (texts(app), app.is_closed) == ([], True)


def test_messages_of_a_lost_link_precede_the_end_of_their_subscription(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("SUBSCRIBE a b")
    publish_unheard(proxy, "PUBLISH a 1", "PUBLISH b 2", "PUBLISH a 3")
    assert app.ask("UNSUBSCRIBE a") == []
    proxy.fail_over()
    assert texts(app) == [b"1", b"2", b"3", 1]


def test_a_subscription_that_has_ended_at_the_lost_leader_is_not_resumed(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would lack the message 1, which that leader has left out, and get the message 3."""
    run_one = ConnectionRestore._run_one

    def stall_at_b(self: ConnectionRestore, client: Client, restoring: Restoring, args: Args) -> bool:
        if args != [b"unsubscribe", b"b"] or self.settings.node.id != "node2":
            return run_one(self, client, restoring, args)
        client.suspend(restoring)
        return False

    publisher = proxy.client()
    app.ask("SUBSCRIBE a b")
    monkeypatch.setattr(ConnectionRestore, "_run_one", stall_at_b)
    app.send("UNSUBSCRIBE a b")
    publisher.ask("PUBLISH a 1")
    publisher.ask("PUBLISH b 2")
    publish_unheard(proxy, "PUBLISH a 3")
    proxy.fail_over()
    assert texts(app) == [b"2", 1, 0]


@pytest.mark.parametrize("way", ["killed", "frozen", "deposed"])
def test_a_subscriber_counts_once_throughout_a_failover(
    proxy: VirtualProxy, app: Application, way: str
) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    proxy.connect_s = 1.0
    if way == "killed":
        proxy.kill("node2")
        cluster.nodes["node3"].group.events.peer_lost("node2")
    elif way == "frozen":
        cluster.nodes["node2"].pause()
    else:
        cluster.elect("node3")
    observer = cluster.nodes["node3"].client()
    for _ in range(40):
        cluster.advance(50)
        assert observer.ask("PUBSUB NUMSUB a") == [[b"a", 1]]
    app.send("UNSUBSCRIBE")
    cluster.advance(2_000)
    assert observer.ask("PUBSUB NUMSUB a") == [[b"a", 0]]


def test_the_link_follows_the_leader(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SUBSCRIBE a")
    proxy.cluster.elect("node3")
    proxy.cluster.advance(200)
    assert (links_at(proxy.cluster), counts(proxy.cluster)) == (["node3"], {1})


# -- gaps


@pytest.mark.parametrize("subscribe", ["SUBSCRIBE a", "PSUBSCRIBE a*"])
@pytest.mark.parametrize(
    "later", [["PUBLISH busy x"] * 30, [f"PUBLISH {n} x" for n in range(30)]], ids=["discarded", "forgotten"]
)
def test_a_subscriber_is_closed_if_its_message_is_no_longer_kept(
    small: VirtualProxy, subscribe: str, later: list[str]
) -> None:
    app = small.client()
    app.ask(subscribe)
    publish_unheard(small, "PUBLISH a lost", *later, "PUBLISH a kept")
    small.fail_over()
    assert (texts(app), app.is_closed) == ([], True)


@pytest.mark.parametrize("subscribe", ["SUBSCRIBE a", "PSUBSCRIBE a*"])
def test_a_busy_channel_closes_no_other_subscriber(small: VirtualProxy, subscribe: str) -> None:
    app = small.client()
    app.ask(subscribe)
    publish_unheard(small, *["PUBLISH busy x"] * 100, "PUBLISH a kept", f"PUBLISH huge {'x' * 20_000}")
    small.fail_over()
    assert (texts(app), app.is_closed) == ([b"kept"], False)


def test_notifications_for_many_keys_close_only_those_who_may_want_them(small: VirtualProxy) -> None:
    notify(small.cluster, *small.cluster.names)
    quiet = small.client()
    watcher = small.client()
    quiet.ask("SUBSCRIBE quiet")
    link_of(small).is_cut = True
    watcher.ask("SUBSCRIBE __keyspace@0__:key0")
    publish_unheard(small, "MSET " + " ".join(f"key{number} v" for number in range(50)), "PUBLISH quiet 1")
    small.fail_over()
    assert (texts(quiet), quiet.is_closed, watcher.is_closed) == ([b"1"], False, True)


def test_idle_subscribers_keep_up_with_the_results_of_other_clients(
    small: VirtualProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscription_links, "PROGRESS_LINKS", 1)
    crowd = [small.client().send("SUBSCRIBE a") for _ in range(20)]
    worker = small.client()
    for number in range(60):
        worker.ask(f"PUBLISH task-{number} done")
        small.cluster.advance(50)
    small.fail_over()
    worker.ask("PUBLISH a x")
    assert [texts(each) for each in crowd] == [[1, b"x"]] * len(crowd)


@pytest.mark.parametrize(("size", "others"), [(1, 30), (5_000, 0)], ids=["discarded", "huge"])
def test_a_subscriber_does_not_need_the_message_that_it_has_received(
    small: VirtualProxy, monkeypatch: pytest.MonkeyPatch, size: int, others: int
) -> None:
    monkeypatch.setattr(subscription_links, "PROGRESS_LINKS", 0)  # as for the last of thousands
    app = small.client()
    app.ask("SUBSCRIBE a")
    small.client().ask(f"PUBLISH a {'x' * size}", *["PUBLISH busy x"] * others)
    small.cluster.advance(200)
    small.fail_over()
    assert (texts(app), app.is_closed) == ([b"x" * size], False)


@pytest.mark.parametrize("is_behind", [False, True])
def test_a_restarted_leader_knows_only_the_messages_after_its_snapshot(
    proxy: VirtualProxy, app: Application, is_behind: bool
) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    link_of(proxy).is_cut = is_behind
    proxy.client().ask("PUBLISH a 1", "SET k v")
    cluster.advance(200)
    cluster.nodes["node3"].client().send("SAVE")
    cluster.advance(200)
    proxy.kill("node3")
    cluster.boot("node3").advance(200)
    move_to(proxy, "node3")
    assert (texts(app), app.is_closed) == (([], True) if is_behind else ([b"1"], False))


def test_a_leader_that_hands_over_first_brings_all_subscribers_up_to_date(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a rolling restart, the successor has just loaded its snapshot."""
    monkeypatch.setattr(subscription_links, "PROGRESS_LINKS", 0)  # as for the last of thousands
    app.ask("SUBSCRIBE a")
    proxy.client().ask("SET k v")
    proxy.cluster.advance(100)
    proxy.cluster.nodes["node3"].keyspace.report_new_state(Cause.START)
    proxy.cluster.elect("node3")
    proxy.cluster.advance(300)
    assert (links_at(proxy.cluster), app.is_closed) == (["node3"], False)


def test_a_snapshot_of_the_leader_jumps_over_messages(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SUBSCRIBE a")
    publish_unheard(proxy, "PUBLISH a lost")
    proxy.cluster.advance(100)
    proxy.cluster.nodes["node3"].keyspace.report_new_state(Cause.SNAPSHOT)
    move_to(proxy, "node3")
    assert (texts(app), app.is_closed) == ([], True)


def test_a_cluster_from_a_backup_resumes_nobody(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its log has other entries under the same indexes."""
    app.ask("SUBSCRIBE a")
    link_of(proxy).is_cut = True
    monkeypatch.setattr(Lineage, "cluster_id", "0123456789abcdef")
    proxy.fail_over()
    assert app.is_closed


@pytest.mark.parametrize(
    ("subscribe", "is_closed"),
    [
        ("SUBSCRIBE __keyevent@0__:set", True),
        ("PSUBSCRIBE __keyspace@*", True),
        ("PSUBSCRIBE *", True),
        ("SUBSCRIBE news", False),
        ("PSUBSCRIBE news:*", False),
    ],
)
@pytest.mark.parametrize("letters", ["", "KEg"])
def test_a_leader_without_the_same_notifications_closes_those_who_may_want_them(
    proxy: VirtualProxy, app: Application, subscribe: str, is_closed: bool, letters: str
) -> None:
    notify(proxy.cluster, "node2")
    proxy.cluster.nodes["node3"].server.live_settings.change({"server.notify_keyspace_events": letters})
    app.ask(subscribe)
    move_to(proxy, "node3")
    assert app.is_closed == is_closed


@pytest.mark.parametrize("is_in_time", [False, True])
def test_a_leader_that_has_selected_the_notifications_too_late_closes_the_subscriber(
    proxy: VirtualProxy, app: Application, is_in_time: bool
) -> None:
    cluster = proxy.cluster
    notify(cluster, "node2", *(["node3"] if is_in_time else []))
    app.ask("SUBSCRIBE __keyspace@0__:k")
    link_of(proxy).is_cut = True
    cluster.leader().client().ask("SET k v")
    cluster.advance(100)
    notify(cluster, "node3")
    move_to(proxy, "node3")
    assert (app.is_closed, texts(app)) == ((False, [b"set"]) if is_in_time else (True, []))


# -- messages that are published at a node


def test_a_message_that_the_leader_has_missed_closes_the_subscriber(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    publisher = cluster.nodes["node3"].client()
    cluster.cut = {("node3", "node2")}
    publisher.ask("PUBLISH a lost")
    cluster.heal(lose=True)
    publisher.ask("PUBLISH a next")
    cluster.advance(100)
    assert (texts(app), app.is_closed) == ([], True)


def test_a_new_leader_that_lags_behind_a_publisher_repeats_nothing(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    exchange = cluster.nodes["node1"].features.pubsub.exchange
    late: list[Any] = []
    cluster.nodes["node1"].group.events.published.callbacks = (late.append,)
    cluster.nodes["node3"].client().ask("PUBLISH a 1", "PUBLISH a 2")
    move_to(proxy, "node1")
    for frame in late:
        exchange._on_published(frame)
    cluster.advance(100)
    assert texts(app) == [b"1", b"2"]


def publish_last_words(cluster: Cluster, proxy: VirtualProxy) -> None:
    """Let node3 publish a message that only node1 gets, and restart it."""
    cluster.cut = {("node3", "node2")}
    cluster.nodes["node3"].client().ask("PUBLISH a last")
    proxy.kill("node3")
    cluster.heal(lose=True)
    cluster.boot("node3").advance(300)


def test_the_last_message_of_a_dead_node_reaches_only_earlier_subscribers(
    proxy: VirtualProxy, app: Application
) -> None:
    app.ask("SUBSCRIBE a")
    publish_last_words(proxy.cluster, proxy)
    later = proxy.client()
    later.ask("SUBSCRIBE a")
    move_to(proxy, "node1")
    assert (texts(app), texts(later), later.is_closed) == ([b"last"], [], False)


def test_a_stall_of_the_proxy_does_not_make_a_message_seem_older_than_the_subscription(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.ask("SUBSCRIBE a")
    with monkeypatch.context() as patch:
        patch.setattr("ironkv.proxy.core.STEP_MAX_S", 0.0)  # `ProxyCore.now` does not count a stall
        publish_last_words(proxy.cluster, proxy)
    move_to(proxy, "node1")
    assert texts(app) == [b"last"]


# -- links that die silently


def test_a_dead_link_is_replaced_soon_after_a_message(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SUBSCRIBE a")
    publish_unheard(proxy, "PUBLISH a 1")
    proxy.cluster.advance(5_500)
    assert (texts(app), counts(proxy.cluster)) == ([b"1"], {1})


def test_a_subscriber_outlasts_a_firewall_that_drops_all_connections(
    proxy: VirtualProxy, app: Application
) -> None:
    """The message is not in the log, so only the tracker's own lost connection gives a reason to ask."""
    app.ask("SUBSCRIBE a")
    proxy.cluster.advance(1_000)
    for name in proxy.cluster.names:
        proxy.mute(name)
    proxy.muted.clear()
    proxy.cluster.leader().client().ask("PUBLISH a late")
    proxy.cluster.advance(8_000)
    assert (texts(app), app.is_closed) == ([b"late"], False)


def test_a_lost_link_does_not_queue_behind_idle_clients(proxy: VirtualProxy, app: Application) -> None:
    for _ in range(100):
        proxy.client()
    app.ask("SUBSCRIBE a")
    proxy.connect_s = 0.4
    proxy.fail_over()
    proxy.cluster.advance(600)
    link_of(proxy).peer.vanish()
    proxy.cluster.leader().client().ask("PUBLISH a 1")
    proxy.cluster.advance(1_000)
    assert texts(app) == [b"1"]


def test_an_idle_subscriber_sends_nothing(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    app.ask("SUBSCRIBE a")
    proxy.fail_over()
    asked: list[object] = []
    monkeypatch.setattr(SubscriptionLink, "_ask", lambda *args: asked.append(args))
    writer = proxy.client()
    for pause_ms in (30, 30, 700, 700, 700, 11_000):
        writer.ask("SET k v")
        proxy.cluster.advance(pause_ms)
    assert not asked


def test_a_subscriber_is_closed_if_the_leader_drops_each_new_link(
    proxy: VirtualProxy, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For example, the missed messages exceed the node's `client-output-buffer-limit` each time."""
    app.ask("SUBSCRIBE a")
    handlers = proxy.cluster.leader().server.loop.handlers
    monkeypatch.setitem(handlers, "IRONKV|FEED-FROM", lambda client, _: client.kill())
    link_of(proxy).peer.vanish()
    proxy.cluster.advance(9_000)
    assert not app.is_closed
    proxy.cluster.advance(3_000)
    assert app.is_closed
