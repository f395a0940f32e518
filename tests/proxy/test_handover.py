"""A proxy passes its clients to the proxy that replaces it."""

import logging

import pytest

from ironkv.admin.client.connection import encode
from ironkv.proxy.handover import AT_ONCE, PAUSE_MAX_S, may_continue
from ironkv.resp.parser import LARGE_BULK, Parser
from tests.modules.shards.node.conftest import shards  # noqa: F401
from tests.support.proxy_replacement import Replacement, replace
from tests.support.proxy_stage import Stage
from tests.support.sharded_proxy import RoutingProxy
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import Application, VirtualProxy
from tests.support.virtual_shards import Shards


def leader_of(proxy: VirtualProxy) -> str:
    return proxy.cluster.leader().id


def test_a_client_keeps_its_user_database_protocol_name_and_id(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER shop on >secret ~* +@all", "HELLO 3 AUTH shop secret SETNAME till", "SELECT 2")
    questions = "ACL WHOAMI", "CLIENT GETNAME", "CLIENT ID", "HGETALL h"
    before = app.ask("HSET h f v", *questions)[1:]
    assert (before[:2], before[3]) == ([b"shop", b"till"], {b"f": b"v"})
    new = replace(replace(proxy))
    assert app.ask(*questions) == before
    assert new.proxy.client_with_id(before[2]) is not None


def test_a_client_without_a_login_gets_none(proxy: VirtualProxy, app: Application) -> None:
    app.ask("ACL SETUSER default >secret")
    stranger = proxy.client()
    replace(proxy)
    assert stranger.ask("GET k")[0].startswith("-NOAUTH")
    assert stranger.ask("AUTH secret", "GET k") == [b"OK", None]


@pytest.mark.parametrize("when", ["never", "before", "on the way", "after"])
def test_a_watch_and_an_open_transaction(proxy: VirtualProxy, app: Application, when: str) -> None:
    replacement = Replacement(proxy)
    other = replacement.new.client()
    app.ask("WATCH k", "MULTI", "INCR n")
    if when == "before":
        other.ask("SET k 1")
    elif when == "on the way":
        replacement.on_the_way = lambda: other.ask("SET k 1")
    replacement.finish()
    if when == "after":
        other.ask("SET k 1")
    assert app.ask("INCR n", "EXEC") == [b"QUEUED", [1, 2] if when == "never" else None]


def test_a_write_in_flight_is_answered_by_the_old_proxy(proxy: VirtualProxy, app: Application) -> None:
    app.ask("INCR n")
    replacement = Replacement(proxy)
    link = proxy.ends_to(leader_of(proxy))[-1]
    link.is_cut = True
    app.send("INCR n").send("INCR n")
    replacement.step()
    assert not replacement.passed
    link.is_cut = False
    link.wake()
    replacement.finish()
    assert app.ask("GET n") == [2, 3, b"3"]


def test_a_write_in_flight_through_a_failover(proxy: VirtualProxy, app: Application) -> None:
    app.ask("INCR n")
    replacement = Replacement(proxy)
    name = leader_of(proxy)
    proxy.mute(name)
    app.send("INCR n")
    replacement.step()
    replacement.new.mute(name)
    proxy.fail_over()
    replacement.finish()
    app.send("GET n")
    proxy.cluster.advance(3000)
    assert app.take() == [2, b"2"]


def test_a_blocked_command_keeps_the_rest_of_its_timeout(proxy: VirtualProxy, app: Application) -> None:
    began = proxy.now()
    app.send("BLPOP jobs 5", "PING").send("ECHO unparsed")
    proxy.cluster.advance(2000)
    replace(proxy)
    proxy.cluster.advance(1000 * (began + 4.9 - proxy.now()))
    assert app.take() == []
    proxy.cluster.advance(300)
    assert app.take() == [None, b"PONG", b"unparsed"]


@pytest.mark.parametrize("when", ["reply is under way", "on the way", "after"])
def test_a_blocked_pop_gets_one_element(proxy: VirtualProxy, app: Application, when: str) -> None:
    replacement = Replacement(proxy)
    producer = replacement.new.client()
    app.send("BLPOP jobs 0")
    if when == "reply is under way":
        link = proxy.ends_to(leader_of(proxy))[-1]
        link.is_cut = True
        assert producer.ask("RPUSH jobs a b", "LLEN jobs") == [2, 1]
        replacement.step()
        link.is_cut = False
        link.wake()
    elif when == "on the way":
        replacement.on_the_way = lambda: producer.ask("RPUSH jobs a b")
    replacement.finish()
    if when == "after":
        producer.ask("RPUSH jobs a b")
    assert app.take() == [[b"jobs", b"a"]]
    assert app.ask("LRANGE jobs 0 -1") == [[b"b"]]


def test_a_pop_without_a_session_is_not_interrupted(proxy: VirtualProxy, app: Application) -> None:
    proxy.proxy.shards.first.session.refused(b"default", proxy.proxy.now)
    app.send("BLPOP jobs 2")
    replace(proxy)
    assert app.ask("PING") == [None, b"PONG"]


def test_a_blocked_xread_misses_no_entry(proxy: VirtualProxy, app: Application) -> None:
    replacement = Replacement(proxy)
    producer = replacement.new.client()
    app.send("XREAD BLOCK 0 STREAMS s $")
    replacement.on_the_way = lambda: producer.ask("XADD s 1-1 f v")
    replacement.finish()
    assert app.take() == [[[b"s", [[b"1-1", [b"f", b"v"]]]]]]


def test_a_subscriber_gets_each_message_once(proxy: VirtualProxy, app: Application) -> None:
    replacement = Replacement(proxy)
    publisher = replacement.new.client()
    app.ask("SUBSCRIBE news", "PSUBSCRIBE n*")
    counts = publisher.ask("PUBLISH news 1")
    replacement.on_the_way = lambda: counts.extend(publisher.ask("PUBLISH news 2"))
    replacement.finish()
    counts += publisher.ask("PUBLISH news 3")
    assert [each[-1] for each in app.take()] == [b"1", b"1", b"2", b"2", b"3", b"3"]
    assert counts == [2, 2, 2]
    assert app.ask("UNSUBSCRIBE") == [[b"unsubscribe", b"news", 1]]


def test_a_subscription_that_is_under_way_is_completed_first(proxy: VirtualProxy, app: Application) -> None:
    replacement = Replacement(proxy)
    proxy.connect_s = 0.2
    app.send("SUBSCRIBE news")
    replacement.finish().client().ask("PUBLISH news 1")
    assert app.take() == [[b"subscribe", b"news", 1], [b"message", b"news", b"1"]]


def test_a_cache_is_emptied_and_tracked_again(proxy: VirtualProxy, app: Application) -> None:
    target = proxy.client()
    (id_,) = target.ask("CLIENT ID")
    target.ask("SUBSCRIBE __redis__:invalidate")
    app.ask(f"CLIENT TRACKING ON REDIRECT {id_}", "GET k")
    new = replace(proxy)
    assert {each[-1] for each in target.take()} == {None}
    assert app.ask("GET k") == [None]
    new.client().ask("SET k 1")
    assert target.take()[-1][-1] == [b"k"]


@pytest.mark.parametrize("is_served", [False, True])
def test_a_blocked_client_follows_its_target(proxy: VirtualProxy, app: Application, is_served: bool) -> None:
    target = proxy.client()
    (id_,) = target.ask("CLIENT ID")
    target.ask("SUBSCRIBE __redis__:invalidate")
    app.ask(f"CLIENT TRACKING ON REDIRECT {id_}", "BLPOP jobs 0")
    replacement = Replacement(proxy)
    producer = replacement.new.client()
    if is_served:
        replacement.on_the_way = lambda: producer.ask("RPUSH jobs a")
    replacement.finish()
    producer.ask("RPUSH jobs a")
    assert app.take() == [[b"jobs", b"a"]]
    assert target.take()[-1][-1] is None


def test_a_former_subscriber_leaves_after_the_publishers(proxy: VirtualProxy, app: Application) -> None:
    app.ask("SUBSCRIBE news", "UNSUBSCRIBE")
    for _ in range(AT_ONCE):
        proxy.client()
    replacement = Replacement(proxy)
    replacement.step()
    assert [each.socket for each in proxy.proxy.clients] == [app.connection]


def test_the_protected_mode_of_the_new_proxy_applies(cluster: Cluster) -> None:
    old = VirtualProxy(cluster, protected_mode=False)
    local, remote = old.client(), old.client("192.0.2.1")
    assert remote.ask("SET k v") == [b"OK"]
    Replacement(old, VirtualProxy(cluster, protected_mode=True)).finish()
    assert remote.ask("FLUSHALL")[0].startswith("-DENIED")
    assert local.ask("GET k") == [b"v"]


def test_half_a_request_goes_along(proxy: VirtualProxy, app: Application) -> None:
    wire = encode([b"SET", b"k", b"v" * 2 * LARGE_BULK])
    app.raw(wire[:-1000])
    replace(proxy)
    assert app.raw(wire[-1000:]).ask("STRLEN k") == [b"OK", 2 * LARGE_BULK]


@pytest.mark.parametrize("pending", ["request", "transaction"])
@pytest.mark.parametrize("fits", [True, False])
def test_a_large_request_goes_along_only_if_its_copies_fit(
    cluster: Cluster, pending: str, fits: bool
) -> None:
    old = VirtualProxy(cluster, maxmemory_clients=(8 if fits else 2) << 20)
    app = old.client()
    app.ask("PING")
    request = encode([b"SET", b"k", bytes(1 << 20)])
    first, rest = (
        (request[:-9], request[-9:]) if pending == "request" else (b"MULTI\r\n" + request, b"EXEC\r\n")
    )
    app.raw(first)
    replacement = Replacement(old)
    for _ in range(5):
        replacement.step()
    assert len(replacement.passed) == fits
    app.raw(rest)
    replacement.finish()
    assert [len(each) > 1 << 20 for each in replacement.passed] == [fits]
    assert app.ask("STRLEN k")[-2:] == [b"OK" if pending == "request" else [b"OK"], 1 << 20]


def test_a_parser_can_be_continued_at_every_byte() -> None:
    requests = [[b"SET", b"k", b"a\r\nb"], [b"PING"], [b"GET", b""]]
    wire = encode(requests[0]) + b"PING\r\n" + encode(requests[2])
    for cut in range(1, len(wire)):
        old = Parser()
        assert old.feed(wire[:cut]) + Parser().feed(old.unparsed() + wire[cut:]) == requests


def test_unsent_output_is_not_left_behind(proxy: VirtualProxy, app: Application) -> None:
    replacement = Replacement(proxy)
    app.end.pause_reading()
    app.send("ECHO late")
    replacement.step()
    assert not replacement.passed
    app.end.resume_reading()
    replacement.finish()
    assert app.ask("PING") == [b"late", b"PONG"]


def test_a_request_that_waits_in_an_outage_is_passed(proxy: VirtualProxy, app: Application) -> None:
    app.ask("INCR n")
    replacement = Replacement(proxy)
    cluster = proxy.cluster
    for name in cluster.names:
        proxy.kill(name)
        for end in replacement.new.ends_to(name):
            end.peer.vanish()
    cluster.advance(100)
    app.send("INCR n")
    replacement.finish()
    cluster.boot()
    cluster.elect()
    cluster.advance(1000)
    assert app.take() == [2]


@pytest.mark.extended
def test_clients_wait_for_their_turn_in_the_old_proxy(proxy: VirtualProxy) -> None:
    workers = [proxy.client().send("BLPOP jobs 0") for _ in range(4 * AT_ONCE)]
    replacement = Replacement(proxy)
    replacement.new.connect_s = 1.0
    for _ in range(20):
        replacement.step()
    assert 0 < len(replacement.passed) < len(workers)
    replacement.new.connect_s = 0
    new = replacement.finish()
    new.cluster.advance(1000)
    new.client().ask("RPUSH jobs" + " a" * len(workers))
    assert all(each.take() == [[b"jobs", b"a"]] for each in workers)


def test_links_that_the_node_has_not_answered_slow_the_handover_down(proxy: VirtualProxy) -> None:
    for _ in range(2 * AT_ONCE):
        proxy.client().send("XREAD BLOCK 0 STREAMS s 0")
    replacement = Replacement(proxy)
    replacement.new.muted.add(leader_of(proxy))  # its new connections are made, and get no reply
    replacement.step()
    replacement.step()
    assert len(replacement.passed) == AT_ONCE
    assert replacement.new.proxy.links.has_backlog
    assert may_continue(replacement.new.proxy, replacement.new.proxy.now - 2 * PAUSE_MAX_S)


def test_a_client_stays_if_the_new_proxy_cannot_take_it(proxy: VirtualProxy, app: Application) -> None:
    replacement = Replacement(proxy)
    replacement.takes_clients = False
    app.send("BLPOP jobs 0")
    replacement.step()
    replacement.handover.end()
    replacement.new.client().ask("RPUSH jobs a")
    proxy.cluster.advance(300)
    assert app.take() == [[b"jobs", b"a"]]


@pytest.mark.extended
def test_the_log_says_who_is_closed(proxy: VirtualProxy, caplog: pytest.LogCaptureFixture) -> None:
    idle, encrypted, stuck = (proxy.client() for _ in range(3))
    encrypted.connection.has_tls = True
    stuck.end.pause_reading()
    stuck.send("PING")
    with caplog.at_level(logging.INFO, "ironkv.proxy.handover"):
        replace(proxy)
    assert [each.message for each in caplog.records if each.name == "ironkv.proxy.handover"] == [
        "passed 1 clients to the new proxy",
        "closing 1 clients instead of passing them, because they use TLS",
        "closing 1 clients instead of passing them, because they did not come to rest in time",
    ]
    assert encrypted.is_closed
    assert idle.ask("PING") == [b"PONG"]


@pytest.mark.extended
def test_with_shards(shards: Shards) -> None:  # noqa: F811
    stage = Stage(shards)
    subscriber, worker = stage.proxy.client(), stage.proxy.client()
    stage.ask("SUBSCRIBE news", app=subscriber)
    stage.ask("BLPOP {a}jobs 0", app=worker)
    stage.ask("WATCH a", "MULTI", "INCR a")
    replacement = Replacement(stage.proxy, RoutingProxy(shards))
    replacement.finish()
    assert stage.ask("PUBLISH news 1", "RPUSH {a}jobs x", "EXEC")[-1] == [1, 1, 1]
    assert subscriber.take() == [[b"message", b"news", b"1"]]
    assert worker.take() == [[b"{a}jobs", b"x"]]


@pytest.mark.extended
def test_a_wait_at_several_shards_keeps_the_rest_of_its_timeout(shards: Shards) -> None:  # noqa: F811
    stage = Stage(shards)
    replacement = Replacement(stage.proxy, RoutingProxy(shards))
    waiter = stage.proxy.client()
    stage.ask("SET a 1", app=waiter)
    began = stage.proxy.now()
    waiter.send("WAIT 5 4000")
    stage.proxy.cluster.advance(1500)
    replacement.finish()
    assert stage.proxy.now() - began < 3
    stage.proxy.cluster.advance(1000 * (began + 3.9 - stage.proxy.now()))
    assert waiter.take() == []
    stage.proxy.cluster.advance(400)
    assert [type(each) for each in waiter.take()] == [int]
