"""The nodes' settings about clients hold for the clients of the proxy, too."""

import pytest

from tests.support.proxy_readers import MEGABYTE, configure
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import Application, VirtualProxy


def publish(cluster: Cluster, count: int, size: int = 100_000) -> None:
    publisher = cluster.leader().client()
    for _ in range(count):
        publisher.ask(f"PUBLISH a {'x' * size}")


@pytest.fixture
def stuck(app: Application) -> Application:
    """Return a subscriber that does not read."""
    app.ask("SUBSCRIBE a")
    app.end.pause_reading()
    return app


def test_a_lowered_hard_limit_closes_a_subscriber(proxy: VirtualProxy, stuck: Application) -> None:
    configure(proxy, "client-output-buffer-limit", "pubsub 1mb 0 0")
    publish(proxy.cluster, 10)
    assert not stuck.connection.closing
    publish(proxy.cluster, 1)
    assert stuck.connection.closing


def test_a_lowered_limit_applies_to_messages_that_already_wait(
    proxy: VirtualProxy, stuck: Application
) -> None:
    publish(proxy.cluster, 11)
    proxy.cluster.advance(2_000)
    configure(proxy, "client-output-buffer-limit", "pubsub 1mb 0 0")
    proxy.cluster.advance(500)
    assert stuck.connection.closing


def test_the_soft_limit_needs_its_time_without_a_break(proxy: VirtualProxy, stuck: Application) -> None:
    configure(proxy, "client-output-buffer-limit", "pubsub 0 200kb 2")
    publish(proxy.cluster, 3)
    proxy.cluster.advance(1_500)
    stuck.end.resume_reading()
    proxy.cluster.advance(600)
    stuck.end.pause_reading()
    publish(proxy.cluster, 3)
    proxy.cluster.advance(1_500)
    assert not stuck.connection.closing
    proxy.cluster.advance(1_500)
    assert stuck.connection.closing


@pytest.mark.slow
def test_without_a_limit_a_subscriber_gets_a_huge_message(proxy: VirtualProxy, stuck: Application) -> None:
    configure(proxy, "client-output-buffer-limit", "pubsub 0 0 0")
    publish(proxy.cluster, 1, 33 * MEGABYTE)
    proxy.cluster.advance(1_000)
    stuck.end.resume_reading()
    proxy.cluster.settle()
    assert [len(message[-1]) for message in stuck.take()] == [33 * MEGABYTE]
    assert not stuck.is_closed


def test_without_a_limit_the_memory_of_the_proxy_is_still_bounded(cluster: Cluster) -> None:
    proxy = VirtualProxy(cluster, maxmemory_clients=MEGABYTE)
    configure(proxy, "client-output-buffer-limit", "pubsub 0 0 0")
    app = proxy.client().send("SUBSCRIBE a")
    app.end.pause_reading()
    publish(cluster, 12)
    assert app.connection.closing


def test_the_limit_of_normal_clients_closes_one_that_does_not_read(
    proxy: VirtualProxy, app: Application
) -> None:
    configure(proxy, "client-output-buffer-limit", "normal 1mb 0 0")
    app.ask(f"SETRANGE k {4 * MEGABYTE} x")
    app.end.pause_reading()
    app.send("GET k")
    proxy.cluster.advance(1_500)
    app.end.resume_reading()
    proxy.cluster.advance(300)
    assert app.is_closed


@pytest.mark.parametrize("setting", ["proto-max-bulk-len", "client-query-buffer-limit"])
def test_a_request_above_a_limit_is_refused(proxy: VirtualProxy, app: Application, setting: str) -> None:
    configure(proxy, setting, "1mb")
    assert app.ask(f"SET k {'x' * (MEGABYTE // 2)}") == [b"OK"]
    app.send(f"SET k {'y' * 2 * MEGABYTE}")
    proxy.cluster.advance(300)
    [error, size] = app.ask("STRLEN k")
    assert (setting in error, size) == (True, MEGABYTE // 2)
