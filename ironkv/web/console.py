"""Web console: serves the page and the data that the page fetches. Any change needs the token `http.token`.

The browser talks to only one node. That node fetches the data of the other nodes from their HTTP ports, with
its own token. So the browser makes no cross-origin requests, and the page shows the cluster as this node sees
it.
"""

import asyncio
import contextlib
import shutil
from concurrent.futures import Future
from importlib.resources import files
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from ironkv.state.types.value_types import VALUE_TYPES
from ironkv.system import clock
from ironkv.system.http_port import wait_while_connected
from ironkv.system.internal_errors import start_task
from ironkv.web.auth import TABS, client_address
from ironkv.web.command_runner import CommandRunner
from ironkv.web.data_routes import DataRoutes
from ironkv.web.history import INTERVAL_S, History
from ironkv.web.json_api import json_response
from ironkv.web.node_api import Busy
from ironkv.web.peer_client import PeerClient

if TYPE_CHECKING:
    from ironkv.config.settings import HttpSection
    from ironkv.web.findings import Findings
    from ironkv.web.node_api import AskNode, NodeApi

CHANGE_TIMEOUT_S: Final = 45.0
"""Timeout for a membership change, in seconds. The node's own timeout is shorter."""
CHANGES: Final = {
    "add": ("id", "host", "port", "cluster_port"),
    "promote": ("id",),
    "remove": ("id",),
    "transfer": ("id",),
}
TYPES: Final = {
    "html": "text/html",
    "css": "text/css",
    "js": "text/javascript",
    "svg": "image/svg+xml",
    "woff2": "font/woff2",
}
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "img-src 'self'; font-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cache-Control": "no-cache",
}


class Console:
    """Console: routes for the page and its data. `ask` runs a function on the node's loop."""

    def __init__(
        self, settings: HttpSection, source: NodeApi, ask: AskNode, peers: PeerClient, findings: Findings
    ) -> None:
        self._findings = findings
        self._token = settings.token
        self._source = source
        self._ask = ask
        self._peers = peers
        self._data = DataRoutes(CommandRunner(source, ask, peers, may_write=bool(settings.token)))
        self._history = History(source.id, source.data_dir)
        self._recording: asyncio.Task[None] | None = None
        self._page = {each.name: each.read_bytes() for each in (files("ironkv.web") / "page").iterdir()}

    def routes(self) -> list[web.RouteDef]:
        return [
            *(web.get(path, self._index) for path in TABS),
            web.get("/console/{name}", self._file),
            web.get("/api/node", self._node),
            web.get("/api/cluster", self._cluster),
            web.get("/api/findings", self._verdict),
            web.get("/api/history", self._lines),
            web.get("/api/samples", self._samples),
            *self._data.routes(),
            web.post("/api/members/{change}", self._change),
        ]

    async def begin(self, application: web.Application) -> None:
        """Start to record the history."""
        self._recording = start_task(self._record())

    async def close(self) -> None:
        if self._recording is not None:
            self._recording.cancel()
        await self._peers.close()

    # -- the page

    async def _index(self, request: web.Request) -> web.Response:
        return self._part("index.html")

    async def _file(self, request: web.Request) -> web.Response:
        return self._part(request.match_info["name"])

    def _part(self, name: str) -> web.Response:
        body = self._page.get(name)
        if body is None:
            raise web.HTTPNotFound(text="this page does not exist\n")
        kind = TYPES.get(name.rpartition(".")[2], "text/plain")
        return web.Response(body=body, content_type=kind, charset="utf-8", headers=HEADERS)

    # -- the nodes

    async def _node(self, request: web.Request) -> web.Response:
        return json_response(await self._own_data())

    async def _own_data(self) -> dict[str, Any]:
        """Return this node's data for the page, plus the total, used and free bytes of its disk.

        The disk is queried in a separate thread, because a slow disk must not block the node's event loop.
        """
        data = await self._ask(self._source.console_data)
        disk = None
        with contextlib.suppress(OSError):
            disk = (await asyncio.to_thread(shutil.disk_usage, self._source.data_dir))._asdict()
        return {**data, "disk": disk}

    async def _cluster(self, request: web.Request) -> web.Response:
        """Return this node's data together with the answers of the other nodes."""
        mine = await self._own_data()
        others = [each for each in mine["nodes"] if each["id"] != mine["id"]]
        reply = await asyncio.gather(
            *(self._peers.ask(each["id"], each["peer_host"], each["http_port"]) for each in others)
        )
        seen = {each["id"]: what for each, what in zip(others, reply, strict=True)}
        types = [(name.decode(), each.title) for name, each in VALUE_TYPES.items()]
        return json_response(
            {"me": mine["id"], "node": mine, "others": seen, "may_change": bool(self._token), "types": types}
        )

    async def _verdict(self, request: web.Request) -> web.Response:
        """Return what is wrong with the cluster, in words, and its proxies."""
        return json_response((await self._findings.current()).for_console())

    # -- the history

    async def _record(self) -> None:
        """Take samples of all nodes."""
        history = self._history
        rewritten_s = 0.0
        pause_s = 2
        await asyncio.to_thread(history.load, clock.wall_s())
        while True:
            with contextlib.suppress(Busy):
                stats = await self._ask(self._source.stats)
                new = history.add(stats["id"], [history.sample(stats)])
                for each in stats["nodes"]:
                    if each["id"] != stats["id"]:
                        path = f"/api/samples?after={history.newest_s(each['id'])}"
                        reply = await self._peers.ask(each["id"], each["peer_host"], each["http_port"], path)
                        new += history.add(each["id"], reply.get("rows", ()))
                anew = stats["time"] > rewritten_s + 86_400  # without samples that are too old
                rewritten_s = stats["time"] if anew else rewritten_s
                await asyncio.to_thread(history.write, history.all_lines() if anew else new, anew=anew)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, INTERVAL_S)  # so that a new node's charts are not empty

    async def _samples(self, request: web.Request) -> web.Response:
        """Return this node's samples after a time, for the history of another node."""
        return json_response({"rows": self._history.own(_number(request.query.get("after", "0"), 1 << 40))})

    async def _lines(self, request: web.Request) -> web.Response:
        span_s = _number(request.query.get("span", "3600"), 86_400)
        return json_response(self._history.lines(clock.wall_s(), span_s))

    # -- membership changes

    async def _change(self, request: web.Request) -> web.Response:
        """Change the members or the leader of the cluster.

        This always needs a token. Otherwise any web site could make the operator's browser send the request.
        """
        if not self._token:
            raise web.HTTPForbidden(text="changes from the console need the setting http.token\n")
        change = request.match_info["change"]
        if change not in CHANGES:
            raise web.HTTPNotFound(text=f"the change must be one of: {', '.join(CHANGES)}\n")
        words = [request.query.get(name, "").strip() for name in CHANGES[change]]
        if not all(words):
            raise web.HTTPBadRequest(text=f"this needs {', '.join(CHANGES[change])}\n")
        client = client_address(request)
        result: Future[str] = Future()

        async def change_members() -> str:
            try:
                await self._ask(lambda: self._source.change_members([change, *words], client, result))
                return await asyncio.wrap_future(result)
            finally:
                result.cancel()

        try:
            refused = await wait_while_connected(request, change_members(), CHANGE_TIMEOUT_S)
        except TimeoutError:
            raise web.HTTPGatewayTimeout(
                text="the outcome is not known yet: check the members with RAFT MEMBERS to see whether the "
                "change took effect\n"
            ) from None
        if refused:
            raise web.HTTPConflict(text=f"{refused}\n")
        return json_response({"done": [change, *words]})


def _number(text: str, maximum: int) -> int:
    if not (text.isascii() and text.isdigit()) or len(text) > 20 or int(text) > maximum:
        raise web.HTTPBadRequest(text=f"must be an integer from 0 to {maximum}\n")
    return int(text)
