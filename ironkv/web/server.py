"""HTTP server: a thread with its own event loop, which asks the node's loop for stats."""

import asyncio
import contextlib
import socket
import ssl
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import uvloop
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from ironkv.system import clock
from ironkv.system.http_port import GuardedHttpPort
from ironkv.system.internal_errors import Report, report_errors_of_loop
from ironkv.web import health, metrics
from ironkv.web.auth import auth_middleware, client_address
from ironkv.web.console import Console
from ironkv.web.findings import Findings
from ironkv.web.node_api import Busy
from ironkv.web.peer_client import PeerClient

if TYPE_CHECKING:
    from ironkv.config.settings import HttpSection
    from ironkv.web.node_api import NodeApi


ANSWER_S: Final = 5.0
"""Timeout for an answer of the node's loop, in seconds."""
BODY_MAX: Final = 64 << 10
STATS_PAUSE_S: Final = 0.05
"""Minimum seconds between two collections of the stats, so that HTTP requests cannot keep the node busy."""
SCRAPE_CPU_SHARE: Final = 0.05
"""Share of a core above which the HTTP thread lets scrapes wait. It takes that time from the node's loop."""
SCRAPE_PAUSE_MAX_S: Final = 1.0
"""Maximum seconds of that wait. Prometheus gives up after its scrape interval, which may be short."""


class HttpServer:
    """HTTP server: serves from `start` to `stop`. The node's loop creates and stops it."""

    def __init__(
        self,
        settings: HttpSection,
        source: NodeApi,
        context: ssl.SSLContext | None = None,
        authority: str = "",
    ) -> None:
        """Prepare the server.

        `context` enables TLS. `authority` is then the CA file that must have signed other nodes'
        certificates.
        """
        self._settings = settings
        self._source = source
        # A transport of asyncio's own loop refers to itself, and a node never frees an old cycle.
        self._loop = uvloop.new_event_loop()
        self._thread = threading.Thread(target=self._work, name="http", daemon=True)
        self._socket: socket.socket | None = None
        self._context = context
        self._port: GuardedHttpPort | None = None
        self._peers = PeerClient(settings.tokens, None if context is None else authority)
        self._findings = Findings(source, self._ask)
        self._console = Console(settings, source, self._ask, self._peers, self._findings)
        self._next_stats: asyncio.Task[dict[str, Any]] | None = None
        """The collection of the stats that has not begun yet."""
        self._readiness = health.DelayedReadiness()
        self._collecting = asyncio.Lock()
        self._collected_at = 0.0
        self._next_scrape: asyncio.Task[metrics.MetricsPage] | None = None
        """The collection of the metrics that has not begun yet."""
        self._naming = asyncio.Lock()
        self._named: tuple[metrics.MetricsPage, metrics.MetricsPage] | None = None
        """The last page that a request with a login has got, without and with the names."""
        self._scraped_at = 0.0
        self._cpu_charged_s = 0.0
        """CPU time of the HTTP thread for which scrapes have already waited."""

    def start(self, listening: socket.socket, report: Report) -> None:
        """Start serving on a socket that is already listening. The server closes the socket when it stops.

        `report` gets the exceptions of the server's background work.
        """
        report_errors_of_loop(self._loop, report)
        self._socket = listening
        self._thread.start()

    def stop(self) -> None:
        """Stop serving, and wait at most 1 s for the thread."""
        if self._socket is None:
            return
        with contextlib.suppress(RuntimeError):  # the loop has already stopped
            self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(1.0)

    def renew(self, context: ssl.SSLContext, of_peers: ssl.SSLContext) -> None:
        """Use other TLS contexts for new connections, incoming and outgoing. Any thread may call it."""
        self._peers.use_context(of_peers)
        self._context = context
        if self._port is not None:
            asyncio.run_coroutine_threadsafe(self._port.renew(context), self._loop)

    # -- in the HTTP thread

    def _work(self) -> None:
        asyncio.set_event_loop(self._loop)
        assert self._socket is not None
        port = self._port = GuardedHttpPort(self._application())
        try:
            self._loop.run_until_complete(port.adopt(self._socket, self._context))
            self._loop.run_forever()
            self._loop.run_until_complete(self._console.close())
            self._loop.run_until_complete(port.close())
            # A collection of the stats outlives its requests, and could not clean up on a closed loop.
            tasks = asyncio.all_tasks(self._loop)
            for task in tasks:
                task.cancel()
            self._loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
        finally:
            port.stop_accepting()
            self._socket.close()
            self._loop.close()

    def _application(self) -> web.Application:
        middlewares: list[Middleware] = [_report_busy, auth_middleware(self._settings, self._source)]
        application = web.Application(client_max_size=BODY_MAX, middlewares=middlewares)
        application.add_routes(
            [
                web.get("/metrics", self._metrics),
                web.get("/livez", self._livez),
                web.get("/readyz", self._readyz),
                web.get("/leader", self._leader),
                web.get("/health", self._health),
                web.get("/status", self._status),
                *self._console.routes(),
            ]
        )
        application.on_startup.append(self._console.begin)
        return application

    # -- asking the node

    async def _ask[T](self, work: Callable[[], T]) -> T:
        try:
            return await asyncio.wait_for(asyncio.wrap_future(self._source.call(work)), ANSWER_S)
        except TimeoutError:
            raise Busy from None

    async def _current(self) -> dict[str, Any]:
        """Return the node's stats, collected after this call began. Concurrent requests share one collection.

        Cached stats could miss a write that the caller has just made, or show a leader that has stepped down.
        """
        if self._next_stats is None:
            self._next_stats = self._loop.create_task(self._collect())
        return await asyncio.shield(self._next_stats)

    async def _collect(self) -> dict[str, Any]:
        async with self._collecting:
            await asyncio.sleep(self._collected_at + STATS_PAUSE_S - clock.boot_s())
            self._next_stats = None
            try:
                return await self._ask(self._source.stats)
            finally:
                self._collected_at = clock.boot_s()

    async def _scrape(self) -> metrics.MetricsPage:
        """Collect the metrics for all requests that arrive until the collection begins.

        Anybody may ask for the metrics, and a page takes milliseconds in which the node's loop cannot run
        Python. So the more CPU time this thread has used since the last scrape, the later the next begins.
        """
        used_s = clock.cpu_s() - self._cpu_charged_s
        self._cpu_charged_s += used_s
        pause_s = min(used_s / SCRAPE_CPU_SHARE, SCRAPE_PAUSE_MAX_S)
        await asyncio.sleep(self._scraped_at + pause_s - clock.boot_s())
        self._scraped_at = clock.boot_s()
        self._next_scrape = None
        verdict = await self._findings.current()
        return metrics.MetricsPage({**await self._current(), **verdict.for_metrics()})

    async def _with_names(self, page: metrics.MetricsPage) -> metrics.MetricsPage:
        """Return the page of a scrape with the stats that name keys. All requests of that scrape share it."""
        async with self._naming:
            if self._named is None or self._named[0] is not page:
                self._named = page, page.extended(await self._ask(self._source.stats_with_names))
            return self._named[1]

    # -- answers

    async def _metrics(self, request: web.Request) -> web.Response:
        if self._next_scrape is None:
            self._next_scrape = self._loop.create_task(self._scrape())
        page = await asyncio.shield(self._next_scrape)
        # A wrong login gets what a stranger gets, so that a changed password silences no alert.
        if (login := metrics.login_of(request.headers.get("Authorization", ""))) is not None:
            client = client_address(request)
            if await self._ask(lambda: self._source.may_see_names(*login, client)):
                page = await self._with_names(page)
        body, content_type = page.in_format(request.headers.get("Accept", ""))
        return web.Response(body=body, headers={"Content-Type": content_type})

    async def _livez(self, request: web.Request) -> web.Response:
        return _verdict(request, "livez", health.liveness(self._source.silent_s()))

    async def _readyz(self, request: web.Request) -> web.Response:
        wait = request.query.get("min_ready_s", "0")
        if not (wait.isdecimal() and len(wait) <= 5):
            raise web.HTTPBadRequest(text="min_ready_s must be a number of seconds from 0 to 99999\n")
        return _verdict(request, "readyz", self._readiness.checks(await self._current(), int(wait)))

    async def _leader(self, request: web.Request) -> web.Response:
        return _verdict(request, "leader", health.leadership(await self._current()))

    async def _health(self, request: web.Request) -> web.Response:
        """Reply in the format of etcd: `{"health": "true", "reason": ""}`."""
        failed = (await self._findings.current()).errors()
        reason = "; ".join(failed.values())
        answer = {"health": "false" if failed else "true", "reason": reason}
        return web.json_response(answer, status=503 if failed else 200)

    async def _status(self, request: web.Request) -> web.Response:
        verdict = await self._findings.current()
        stats = await self._current()
        checks = {"ready": health.failures(health.readiness(stats)), "health": verdict.errors()}
        return web.json_response({**stats, "failing": checks})


@web.middleware
async def _report_busy(request: web.Request, handler: Handler) -> web.StreamResponse:
    try:
        return await handler(request)
    except Busy:
        raise web.HTTPServiceUnavailable(text="the node's event loop does not respond\n") from None


def _verdict(request: web.Request, what: str, checks: health.Checks) -> web.Response:
    failed = health.failures(checks)
    if failed or "verbose" in request.query:
        return web.Response(text=health.report(what, checks), status=503 if failed else 200)
    return web.Response(text="ok")
