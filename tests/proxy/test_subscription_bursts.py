"""A burst of SUBSCRIBE or UNSUBSCRIBE requests takes few round trips, and has the replies of a node."""

from functools import partial

import pytest

from ironkv.admin.client.connection import encode
from ironkv.proxy.client.pubsub.subscriptions import COMBINED_MAX
from tests.support.proxy_readers import configure
from tests.support.virtual_proxy import Application, VirtualProxy

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("command", ["SUBSCRIBE", "UNSUBSCRIBE"])
def test_a_burst_does_not_make_the_next_subscription_late(
    proxy: VirtualProxy, app: Application, command: str
) -> None:
    """Celery unsubscribes from each result of a group, and may send the next task immediately."""
    cluster = proxy.cluster
    writer = proxy.client()
    names = [str(number) for number in range(2 * COMBINED_MAX + 1)]
    app.ask(" ".join(["SUBSCRIBE", *names]))
    for end in proxy.ends_to("node2"):
        end.delay(partial(cluster.at, 5))
    app.send(*(f"{command} {name}" for name in names), "SUBSCRIBE next")
    writer.send("PUBLISH next result")
    cluster.advance(300)
    assert writer.take() == [1]
    assert [each[1].decode() for each in app.take()] == [*names, "next", "next"]


@pytest.mark.parametrize("proto", [2, 3])
@pytest.mark.parametrize(
    "burst",
    [
        "SUBSCRIBE a; SUBSCRIBE a b; SUBSCRIBE; SUBSCRIBE c; subscribe d; PSUBSCRIBE a; PSUBSCRIBE b",
        "SUBSCRIBE a b c; UNSUBSCRIBE a; UNSUBSCRIBE a; UNSUBSCRIBE; UNSUBSCRIBE; UNSUBSCRIBE b",
        "SUBSCRIBE a; SUBSCRIBE secret; SUBSCRIBE b; SUBSCRIBE secret c; UNSUBSCRIBE a; UNSUBSCRIBE b",
        "CLIENT REPLY SKIP; SUBSCRIBE secret; SUBSCRIBE secret; SUBSCRIBE a",
        "CLIENT REPLY SKIP; SUBSCRIBE a; SUBSCRIBE b",
        "CLIENT REPLY SKIP; SUBSCRIBE a; SUBSCRIBE secret; UNSUBSCRIBE a",
        "CLIENT REPLY OFF; SUBSCRIBE a; SUBSCRIBE secret; UNSUBSCRIBE a; CLIENT REPLY ON",
        "SUBSCRIBE secret; SUBSCRIBE a; UNSUBSCRIBE a b; SUBSCRIBE b; SUBSCRIBE secret",
        "UNSUBSCRIBE; SUBSCRIBE a; PSUBSCRIBE a; UNSUBSCRIBE a; SSUBSCRIBE a; PUNSUBSCRIBE; SUBSCRIBE c",
    ],
)
def test_each_request_gets_its_own_reply(
    proxy: VirtualProxy, app: Application, proto: int, burst: str
) -> None:
    direct = proxy.cluster.leader().client()
    app.ask("ACL SETUSER user on nopass +@all &a &b &c &d")
    for client in (app, direct):
        client.ask(f"HELLO {proto} AUTH user any")
    app.received.clear()
    direct.transport.sent.clear()
    direct.ask(*burst.split("; "), "PING")
    app.ask(*burst.split("; "), "PING")
    assert app.received == direct.transport.sent


def test_a_burst_is_sent_again_after_a_failover(proxy: VirtualProxy, app: Application) -> None:
    proxy.cluster.leader().pause()
    app.send("SUBSCRIBE a", "SUBSCRIBE b")
    proxy.fail_over()
    proxy.cluster.advance(2_000)
    assert app.take() == [[b"subscribe", b"a", 1], [b"subscribe", b"b", 2]]


@pytest.mark.parametrize("proto", [2, 3])
def test_a_mixed_burst_takes_one_round_trip_on_each_link(
    proxy: VirtualProxy, app: Application, proto: int
) -> None:
    app.ask(f"HELLO {proto}", "SUBSCRIBE old kept")
    for end in proxy.ends_to("node2"):
        end.delay(partial(proxy.cluster.at, 20))
    pairs = [f"{command} {number}" for number in range(10) for command in ("SUBSCRIBE", "UNSUBSCRIBE")]
    app.send("UNSUBSCRIBE old kept", *pairs, "SUBSCRIBE kept new", "PSUBSCRIBE n*")
    proxy.cluster.advance(55)
    assert len(app.take()) == 25
    channels = ["old", "0", "kept", "new"]
    assert proxy.client().ask(*(f"PUBLISH {channel} x" for channel in channels)) == [0, 0, 1, 2]
    proxy.cluster.advance(55)
    assert [each[1] for each in app.take()] == [b"kept", b"new", b"n*"]


def test_the_messages_of_an_ended_subscription_precede_the_confirmations(
    proxy: VirtualProxy, app: Application
) -> None:
    publisher = proxy.client()
    app.ask("SUBSCRIBE old")
    link = proxy.ends_to("node2")[-1]
    link.is_cut = True
    publisher.ask("PUBLISH old 1")
    app.send("UNSUBSCRIBE old", "SUBSCRIBE new")
    proxy.cluster.leader().client().ask("PUBLISH old 2", "PUBLISH new 3")
    link.is_cut = False
    link.wake()
    proxy.cluster.settle()
    assert app.take() == [
        [b"message", b"old", b"1"],
        [b"unsubscribe", b"old", 0],
        [b"subscribe", b"new", 1],
        [b"message", b"new", b"3"],
    ]


@pytest.mark.parametrize(
    ("before", "switch"),
    [
        ("SUBSCRIBE {names}", ["PSUBSCRIBE room:*", "UNSUBSCRIBE {names}"]),
        ("PSUBSCRIBE room:*", ["SUBSCRIBE {others} room:0", "PUNSUBSCRIBE room:*"]),
    ],
)
def test_a_client_that_subscribes_before_it_unsubscribes_misses_no_message(proxy, app, before, switch):
    others = " ".join(f"room:{number}" for number in range(1, 3_000))
    names = {"names": f"room:0 {others}", "others": others}
    publisher = proxy.cluster.leader().client()
    app.ask(before.format(**names))
    for end in proxy.ends_to("node2"):
        end.delay(partial(proxy.cluster.at, 5))
    app.send(*(request.format(**names) for request in switch))
    for number in range(100):
        publisher.ask(f"PUBLISH room:0 {number}")
        proxy.cluster.advance(2)
    proxy.cluster.advance(50)
    assert {int(each[-1]) for each in app.take() if each[0].endswith(b"message")} == {*range(100)}


@pytest.mark.parametrize("arrived_bytes", range(20, 130, 20))
def test_a_burst_that_loses_its_link_between_the_confirmations(
    proxy: VirtualProxy, app: Application, arrived_bytes: int
) -> None:
    link = proxy.ends_to("node2")[-1]
    app.ask("SUBSCRIBE a")

    def cut_after() -> int:
        link.is_cut = True
        return arrived_bytes

    link.piece = cut_after
    app.send("UNSUBSCRIBE a", "SUBSCRIBE b", "UNSUBSCRIBE b", "SUBSCRIBE c")
    assert app.take() == []
    proxy.fail_over()
    assert proxy.client().ask("PUBLISH a x", "PUBLISH b x", "PUBLISH c x")[2] == 1
    assert [each[1:] for each in app.take()] == [[b"a", 0], [b"b", 1], [b"b", 0], [b"c", 1], [b"c", b"x"]]


def test_a_name_may_be_empty_or_look_like_a_count(proxy: VirtualProxy, app: Application) -> None:
    names = [b"", b"a\r\n:1\r\n"]
    app.raw(encode(["UNSUBSCRIBE"]) + encode(["SUBSCRIBE", *names]))
    assert [each[1] for each in app.take()] == [None, *names]
    proxy.client().raw(b"".join(encode(["PUBLISH", name, "x"]) for name in names))
    assert [each[1] for each in app.take()] == names


def test_each_request_of_a_stranger_is_refused(proxy: VirtualProxy) -> None:
    configure(proxy, "requirepass", "secret")
    stranger = proxy.client()
    stranger.raw(20 * encode(["SUBSCRIBE", "a"]))
    assert stranger.take() == 20 * ["-NOAUTH Authentication required."]
