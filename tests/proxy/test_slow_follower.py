"""Writes wait for the SUBSCRIBE requests of a proxy's other clients, but not for a slow follower."""

from __future__ import annotations

from functools import partial

import pytest

from tests.proxy.test_subscriptions import counts, links_at
from tests.proxy.virtual import Application, VirtualProxy

pytestmark = pytest.mark.extended

# node2 leads, so a subscriber's links are at node2 and node1.


def send_task(proxy: VirtualProxy, app: Application, writer: Application, name: str) -> int:
    """Subscribe and, as Celery does, write without waiting. Return the milliseconds that the write took."""
    app.send(f"SUBSCRIBE {name}")
    writer.send(f"PUBLISH {name} done")
    waited_ms = 0
    while not writer.take():
        proxy.cluster.advance(5)
        waited_ms += 5
    return waited_ms


@pytest.mark.parametrize("slow", ["node1", "node3"], ids=["with a link", "without a link"])
@pytest.mark.parametrize("unsubscribes", [False, True])
def test_a_stalling_follower_delays_no_write(
    proxy: VirtualProxy, app: Application, slow: str, unsubscribes: bool
) -> None:
    cluster = proxy.cluster
    writer = proxy.client()
    send_task(proxy, app, writer, "first")
    app.take()
    expected = []
    waits_ms = []
    for stall in range(3):
        cluster.nodes[slow].pause()
        for task in range(3):
            name = f"{stall}.{task}"
            waits_ms.append(send_task(proxy, app, writer, name))
            expected += [(b"subscribe", name.encode()), (b"message", name.encode())]
            app.send("PING ok")
            expected.append((b"pong", b"ok"))
            if unsubscribes:
                app.send(f"UNSUBSCRIBE {name}")
                expected.append((b"unsubscribe", name.encode()))
            if task == 1:
                assert app.take() == [], "the confirmations wait for the slow follower's count"
            cluster.advance(50)
        cluster.nodes[slow].resume()
        cluster.advance(100)
        assert [tuple(each[:2]) for each in app.take()] == expected
        expected = []
    assert waits_ms[0] <= 150
    assert max(waits_ms[1:]) <= 25
    assert counts(cluster, "2.2") == {0 if unsubscribes else 1}
    assert len(links_at(cluster)) == 2
    assert slow not in links_at(cluster)


def test_a_late_follower_is_replaced_although_its_messages_keep_arriving(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    writer = proxy.client()
    publisher = cluster.leader().client()
    app.ask("SUBSCRIBE news")
    proxy.ends_to("node1")[-1].delay(lambda work: cluster.at(400, work))
    for number in range(100):
        cluster.at(20 * number, partial(publisher.send, f"PUBLISH news {number}"))
    cluster.advance(500)
    assert send_task(proxy, app, writer, "first") <= 150
    assert send_task(proxy, app, writer, "second") <= 25
    cluster.advance(1_500)
    assert links_at(cluster) == ["node2", "node3"]
    assert [int(each[2]) for each in app.take() if each[1] == b"news"] == [*range(100)]


def test_a_slow_follower_is_not_chosen_again_after_a_quiet_time(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    writer = proxy.client()
    cluster.nodes["node1"].pause()
    assert 50 <= send_task(proxy, app, writer, "a") <= 150
    cluster.nodes["node1"].resume()
    app.ask("UNSUBSCRIBE")
    cluster.advance(6_000)
    assert links_at(cluster) == []
    app.ask("SUBSCRIBE b")
    assert links_at(cluster) == ["node2", "node3"]


def test_a_client_keeps_two_links_if_all_followers_are_slow(proxy: VirtualProxy, app: Application) -> None:
    cluster = proxy.cluster
    app.ask("SUBSCRIBE a")
    opened = []
    for number in range(8):
        ends = [*proxy.ends_to("node1"), *proxy.ends_to("node3")]
        for end in ends:
            end.pause_reading()
        app.send(f"SUBSCRIBE {number}")
        cluster.advance(150)
        for end in ends:
            end.resume_reading()
        cluster.advance(50)
        opened.append(len(proxy.ends))
    assert len(set(opened[4:])) == 1
    app.take()
    proxy.fail_over()
    proxy.client().ask("PUBLISH a after")
    assert app.take() == [[b"message", b"a", b"after"]]


def test_a_confirmation_does_not_wait_for_the_count_of_a_node_that_has_frozen(
    proxy: VirtualProxy, app: Application
) -> None:
    cluster = proxy.cluster
    cluster.nodes["node3"].pause()
    app.send("SUBSCRIBE a")
    cluster.advance(100)
    for end in proxy.ends_to("node1")[-1:]:
        end.is_cut = True
    cluster.nodes["node3"].resume()
    cluster.advance(2_500)
    assert app.take() == [[b"subscribe", b"a", 1]]


@pytest.mark.parametrize(("command", "reply"), [("RESET", b"RESET"), ("QUIT", b"OK")])
def test_the_end_of_the_subscriptions_releases_the_confirmations(
    proxy: VirtualProxy, app: Application, command: str, reply: bytes
) -> None:
    proxy.cluster.nodes["node3"].pause()
    app.send("SUBSCRIBE a", command)
    proxy.cluster.advance(100)
    assert app.take() == [[b"subscribe", b"a", 1], reply]


def test_a_killed_leader_closes_no_subscriber_amid_a_flow_of_tasks(
    proxy: VirtualProxy, app: Application
) -> None:
    writer = proxy.client()
    for number in range(20):
        assert send_task(proxy, app, writer, str(number)) == 0
        proxy.cluster.advance(20)
    app.end.write(b"*2\r\n$9\r\nSUBSCRIBE\r\n$4\r\nlast\r\n")
    proxy.fail_over()
    writer.ask("PUBLISH 0 again", "PUBLISH last done")
    assert app.take()[-2:] == [[b"message", b"0", b"again"], [b"message", b"last", b"done"]]
