"""Writes wait for the SUBSCRIBE requests of a proxy's other clients, but not for a slow follower."""

import pytest

from tests.support.proxy_subscribers import counts, links_at
from tests.support.virtual_proxy import Application, VirtualProxy

pytestmark = pytest.mark.extended

# node2 leads.


def send_task(proxy: VirtualProxy, app: Application, writer: Application, name: str) -> int:
    """Subscribe and, as Celery does, write without waiting. Return the milliseconds that the write took."""
    app.send(f"SUBSCRIBE {name}")
    writer.send(f"PUBLISH {name} done")
    waited_ms = 0
    while not writer.take():
        proxy.cluster.advance(5)
        waited_ms += 5
    return waited_ms


@pytest.mark.parametrize("unsubscribes", [False, True])
def test_a_stalling_follower_delays_nobody(proxy: VirtualProxy, app: Application, unsubscribes: bool) -> None:
    cluster = proxy.cluster
    writer = proxy.client()
    cluster.nodes["node1"].pause()
    for task in range(10):
        assert send_task(proxy, app, writer, str(task)) == 0
        assert [each[0] for each in app.take()] == [b"subscribe", b"message"]
        if unsubscribes:
            assert app.ask(f"UNSUBSCRIBE {task}") == [[b"unsubscribe", b"%d" % task, 0]]
        cluster.advance(50)
    cluster.nodes["node1"].resume()
    cluster.advance(100)
    assert counts(cluster, "9") == {0 if unsubscribes else 1}
    assert links_at(cluster) == ["node2"]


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
