"""A burst of SUBSCRIBE or UNSUBSCRIBE requests takes few round trips, and has the replies of a node."""

from __future__ import annotations

from functools import partial

import pytest

from ironkv.admin.client.connection import encode
from ironkv.proxy.client.pubsub.subscriptions import COMBINED_MAX
from tests.proxy.test_client_limits import configure
from tests.proxy.virtual import Application, VirtualProxy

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


def test_the_requests_of_a_stranger_are_not_combined(proxy: VirtualProxy) -> None:
    configure(proxy, "requirepass", "secret")
    stranger = proxy.client()
    stranger.raw(20 * encode(["SUBSCRIBE", "a"]))
    assert stranger.take() == 20 * ["-NOAUTH Authentication required."]
