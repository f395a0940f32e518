"""The waits of the proxy's client."""

from pathlib import Path

import pytest

from ironkv.proxy.client.waits import Wait
from ironkv.proxy.core import ProxyCore
from tests.support.virtual_proxy import VirtualProxy

PAGE = Path(__file__).resolve().parents[2] / "design" / "failover.md"
WOKEN_BY = {
    None: "an event",
    ProxyCore.wait_for_tick: "a tick",
    ProxyCore.wait_for_slow_tick: "a slow tick",
    ProxyCore.reconnect_later: "its turn",
}
YES_OR_NO = {True: "yes", False: "no"}


def wait_of(app):
    return app.connection.owner._client.wait


@pytest.mark.lint
def test_the_design_shows_the_table():
    rows = [
        f"| `{wait.name}` | {wait.meaning} | {WOKEN_BY[wait.wake]} "
        f"| {YES_OR_NO[wait.is_excused]} | {YES_OR_NO[wait.releases_writes]} |"
        for wait in Wait
    ]
    assert "|---|\n" + "\n".join(rows) + "\n\n" in PAGE.read_text()


def test_a_worker_through_a_failover(cluster):
    proxy = VirtualProxy(cluster)
    worker = proxy.client()
    assert wait_of(worker) is Wait.REST
    assert worker.ask("BLPOP jobs 0") == []
    assert wait_of(worker) is Wait.BLOCKED

    proxy.kill(cluster.leader().id)
    cluster.advance(50)
    assert wait_of(worker) is Wait.LINK
    cluster.advance(2_500)
    assert wait_of(worker) is Wait.BLOCKED

    assert proxy.client().ask("RPUSH jobs a") == [1]
    assert wait_of(worker) is Wait.REST
    assert worker.ask("MULTI") == [[b"jobs", b"a"], b"OK"]
    assert wait_of(worker) is Wait.REQUEST
    assert worker.ask("QUIT") == [b"OK"]
    assert wait_of(worker) is Wait.CLOSED
