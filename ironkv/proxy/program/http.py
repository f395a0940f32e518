"""HTTP port of the proxy: /livez, /readyz and /metrics."""

import contextlib
import socket
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Final

from aiohttp import web
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector, CollectorRegistry

from ironkv.proxy.core import ProxyCore
from ironkv.proxy.frontend import Frontend
from ironkv.system.http_port import GuardedHttpPort
from ironkv.system.log_output import log_status

COUNTERS: Final = {
    "connections": "Client connections received.",
    "rejected_connections": "Connections rejected by a limit or protected mode, or with no leader available.",
    "evicted_clients": "Clients closed because of --maxmemory-clients or client-output-buffer-limit.",
    "unrestored_connections": "Clients closed because their state could not be restored after a failover.",
    "abandoning_clients": "Clients that disconnected with a write in flight, usually after a short timeout.",
    "requests": "Requests received.",
    "leader_changes": "Times that the proxy has found a new leader.",
    "outcome_queries": "Times that the proxy lost a node connection and asked for the outcome of its writes.",
    "unknown_replies": "Requests answered with UNKNOWN by the proxy.",
    "refused_requests": "Requests that no leader served within --failover-timeout, and that got an error.",
}
"""Help text of each counter, by its field in `ProxyStatistics`."""


class _ProxyMetrics(Collector):
    """Collector that reads the proxy's counters and gauges at each scrape."""

    def __init__(self, proxy: ProxyCore, frontend: Frontend) -> None:
        self._proxy = proxy
        self._frontend = frontend

    def collect(self) -> Iterator[Metric]:
        proxy = self._proxy
        trackers = [shard.tracker for shard in proxy.shards.all]
        for name, text in COUNTERS.items():
            yield CounterMetricFamily(f"ironkv_proxy_{name}", text, value=getattr(proxy.statistics, name))
        yield CounterMetricFamily(
            "ironkv_proxy_internal_errors",
            "Unexpected exceptions. After the first one, the proxy needs a restart.",
            value=proxy.internal_errors.count,
        )
        log = log_status()
        yield CounterMetricFamily(
            "ironkv_proxy_log_lost_lines", "Log lines that could not be written.", value=log.lost_lines
        )
        for name, text, value in (
            ("log_failing", "1 while the log cannot be written.", bool(log.error)),
            ("connected_clients", "Open client connections.", len(proxy.clients)),
            ("clients_waiting_for_leader", "Clients that wait in an outage.", proxy.waiting_clients()),
            ("client_memory_bytes", "Bytes in the buffers of all clients.", proxy.memory),
            (
                "has_leader",
                "1 if the proxy knows the leader of each shard.",
                all(each.leader for each in trackers),
            ),
            ("reachable_nodes", "Nodes that answer the proxy.", sum(len(each.nodes()) for each in trackers)),
            *self._frontend.gauges(),
        ):
            yield GaugeMetricFamily(f"ironkv_proxy_{name}", text, value=float(value))


@contextlib.asynccontextmanager
async def http_port(
    proxy: ProxyCore, frontend: Frontend, sockets: Sequence[socket.socket]
) -> AsyncIterator[Callable[[], None]]:
    """Serve the three paths during the `async with` block. It gets a function that stops accepting."""
    registry = CollectorRegistry()
    registry.register(_ProxyMetrics(proxy, frontend))
    registry.register(ProcessCollector(registry=None))

    async def livez(request: web.Request) -> web.Response:
        return web.Response(text="ok\n")

    async def readyz(request: web.Request) -> web.Response:
        if frontend.problem:
            return web.Response(status=503, text=f"{frontend.problem}\n")
        problems = "".join(
            f"no leader: {shard.tracker.problems()}\n" for shard in proxy.shards.all if not shard.is_ready
        )
        if proxy.is_ready:
            # The proxy stays ready despite failed connections. Without new clients, it would open no
            # further connection, and so would never learn that the failures have stopped.
            failures = "".join(f"{text}\n" for _, text in proxy.failures())
            return web.Response(text=f"ok\n{failures}{problems}")
        return web.Response(status=503, text=f"the proxy finds no leader, or is shutting down\n{problems}")

    async def metrics(request: web.Request) -> web.Response:
        encoder, content_type = choose_encoder(request.headers.get("Accept", ""))
        return web.Response(body=encoder(registry), headers={"Content-Type": content_type})

    application = web.Application()
    application.add_routes(
        [web.get("/livez", livez), web.get("/readyz", readyz), web.get("/metrics", metrics)]
    )
    port = GuardedHttpPort(application)
    try:
        for sock in sockets:
            await port.adopt(sock.dup(), None)
        yield port.stop_accepting
    finally:
        await port.close()
