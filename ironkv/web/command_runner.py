"""Runs Redis commands for the web console: for its shell, its key browser and its editor.

A command runs on this node like the command of any client, so a read is linearizable. If the node answers
that only the leader can run the command, the runner sends the command to the leader's HTTP port. The
console's HTTP token allows every command, and the leader's HTTP port honours that token. With the forwarding
that followers use for Redis clients, the leader would instead restrict the command to the permissions of the
default user.

A command ends when its HTTP connection closes, as a client's command ends with its connection. Otherwise a
BRPOP would outlive its page, and take a job that nobody receives. A follower then closes its own connection
to the leader's HTTP port, which ends the command there.
"""

import asyncio
import base64
from collections.abc import Mapping
from concurrent.futures import Future
from typing import TYPE_CHECKING, Annotated, Final

from aiohttp import web
from msgspec import Meta, Struct, to_builtins

from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.client.outcomes import is_redirect
from ironkv.system.http_port import wait_while_connected
from ironkv.web import command_line
from ironkv.web.auth import client_address
from ironkv.web.json_api import DatabaseIndex, body_of, json_response
from ironkv.web.replies import Decoded, decode

if TYPE_CHECKING:
    from ironkv.web.node_api import AskNode, NodeApi
    from ironkv.web.peer_client import PeerClient

PATH: Final = "/api/run"
TIMEOUT_S: Final = 30.0
"""Seconds after which the console gives up a command, such as a blocking one."""
NO_REPLY: Final = b"-UNKNOWN no reply within %d s: the command may have run\r\n"


class Call(Struct):
    """Command with its database."""

    words: Annotated[list[bytes], Meta(min_length=1)]
    db: DatabaseIndex


class CommandRunner:
    """Runs commands without checking ACL rules. Callers must check `may_write` before they run a write."""

    def __init__(self, source: NodeApi, ask: AskNode, peers: PeerClient, *, may_write: bool) -> None:
        self._source = source
        self._ask = ask
        self._peers = peers
        self.may_write = may_write

    async def run(self, call: Call, request: web.Request) -> tuple[Decoded, int]:
        """Return the reply to a command, and the database that is selected afterwards. Raises Busy."""
        try:
            return await wait_while_connected(request, self._run_anywhere(call, request), TIMEOUT_S)
        except TimeoutError:
            return decode(NO_REPLY % TIMEOUT_S), call.db

    async def _run_anywhere(self, call: Call, request: web.Request) -> tuple[Decoded, int]:
        wire, database = await self._run_here(call, request)
        reply = decode(wire)
        is_for_leader = isinstance(reply.value, ErrorReply) and is_redirect(reply.value)
        if is_for_leader and (answer := await self._ask_leader(call)) is not None:
            if "error" in answer:
                reason = f"the leader's HTTP port did not answer ({answer['error']})"
                return Decoded(ErrorReply(f"UNKNOWN {reason}: the command may have run"), True), database
            reply = decode(base64.b64decode(str(answer["reply"])))
        return reply, database

    async def serve(self, request: web.Request) -> web.Response:
        """Run a command for the console of another node, and return its reply in RESP2."""
        call = await body_of(request, Call)
        try:
            command_line.check(call.words, may_write=self.may_write)
        except command_line.Unsuitable as refused:
            raise web.HTTPForbidden(text=f"{refused}\n") from None
        try:
            wire, _ = await wait_while_connected(request, self._run_here(call, request), TIMEOUT_S)
        except TimeoutError:
            wire = NO_REPLY % TIMEOUT_S
        return json_response({"reply": wire})

    async def _run_here(self, call: Call, request: web.Request) -> tuple[bytes, int]:
        client = client_address(request)
        # The future exists before the command begins, so that a cancellation at any moment reaches it.
        result: Future[tuple[bytes, int]] = Future()
        try:
            await self._ask(lambda: self._source.run_command(list(call.words), call.db, client, result))
            wire, database = await asyncio.wrap_future(result)
        finally:
            result.cancel()
        return wire or b"-UNKNOWN the node closed the connection: the command may have run\r\n", database

    async def _ask_leader(self, call: Call) -> Mapping[str, object] | None:
        """Return the answer of the leader, or None if no other node is known to lead."""
        stats = await self._ask(self._source.stats)
        for each in stats["nodes"]:
            if each["id"] == stats["raft"]["leader"] != stats["id"]:
                where = each["id"], each["peer_host"], each["http_port"]
                return await self._peers.ask(*where, PATH, to_builtins(call), TIMEOUT_S + 1)
        return None
