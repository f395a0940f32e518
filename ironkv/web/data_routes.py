"""HTTP routes of the console that run Redis commands, as for its shell, key browser and editor.

All routes that run commands take a POST request with a JSON body. That keeps key names out of URLs and logs.
It also prevents cross-site request forgery, because a browser does not let another site send JSON here.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Any, NamedTuple, Protocol

from aiohttp import web
from msgspec import Meta, Struct

from ironkv.admin.client.connection import ErrorReply
from ironkv.admin.client.outcomes import Outcome, is_redirect, outcome_of
from ironkv.hooks.registry import provided
from ironkv.web import command_line, command_runner, key_browser, key_editor
from ironkv.web.command_runner import Call, CommandRunner
from ironkv.web.json_api import DatabaseIndex, body_of, json_response
from ironkv.web.replies import Decoded


class _InDatabase(Protocol):
    db: int


class Line(Struct):
    line: Annotated[str, Meta(max_length=command_line.LINE_MAX)]
    db: DatabaseIndex = 0


class DataRoute(NamedTuple):
    """A route of a module (`Module.console_routes`)."""

    path: str
    body: type
    """The msgspec Struct of the JSON body. Its field `db` selects the database for the commands."""
    work: Callable[[key_browser.RunCommand, Any], Awaitable[object]]
    """The handler. It gets a function that runs a command, and the decoded body.

    It returns the data for the JSON response, or raises ErrorReply or `key_editor.Conflict`.
    """
    is_change: bool = False
    """Whether the handler writes, which needs the token."""


class DataRoutes:
    """Handlers of the routes."""

    def __init__(self, runner: CommandRunner) -> None:
        self._runner = runner

    def routes(self) -> list[web.RouteDef]:
        further = [each for routes in provided(lambda module: module.console_routes) for each in routes]
        further.append(DataRoute("/api/edit", key_editor.EditRequest, key_editor.edit, is_change=True))
        return [
            web.get("/api/commands", self._commands),
            web.post("/api/command", self._command),
            web.post(command_runner.PATH, self._runner.serve),
            web.post("/api/keys", self._keys),
            web.post("/api/types", self._types),
            web.post("/api/value", self._value),
            *(web.post(each.path, partial(self._serve, each)) for each in further),
        ]

    async def _commands(self, request: web.Request) -> web.Response:
        return json_response(command_line.usages())

    async def _command(self, request: web.Request) -> web.Response:
        """Run a line of the shell. Return its reply as text, and the database that is selected afterwards."""
        typed = await body_of(request, Line)
        try:
            words = command_line.parse(typed.line, may_write=self._runner.may_write)
        except command_line.Unsuitable as refused:
            return json_response({"reply": str(refused), "db": typed.db})
        reply, database = await self._runner.run(Call(words, typed.db), request)
        text = command_line.printed(reply, raw=command_line.is_raw(words))
        return json_response({"reply": text, "db": database})

    async def _keys(self, request: web.Request) -> web.Response:
        return await self._answer(request, key_browser.KeysRequest, key_browser.scan)

    async def _types(self, request: web.Request) -> web.Response:
        return await self._answer(request, key_browser.TypesRequest, key_browser.types)

    async def _value(self, request: web.Request) -> web.Response:
        return await self._answer(request, key_browser.ValueRequest, key_browser.describe)

    async def _serve(self, route: DataRoute, request: web.Request) -> web.Response:
        if route.is_change and not self._runner.may_write:
            raise web.HTTPForbidden(text="changes from the console need the setting http.token\n")
        return await self._answer(request, route.body, route.work)

    async def _answer[Body: _InDatabase](
        self,
        request: web.Request,
        kind: type[Body],
        work: Callable[[key_browser.RunCommand, Body], Awaitable[object]],
    ) -> web.Response:
        """Answer with the result of `work`, whose commands run in the database of the request."""
        asked = await body_of(request, kind)

        async def run(words: list[bytes]) -> Decoded:
            reply, _ = await self._runner.run(Call(words, asked.db), request)
            return reply

        try:
            return json_response(await work(run, asked))
        except key_browser.NoSuchKey:
            raise web.HTTPNotFound(text="the key does not exist\n") from None
        except key_editor.Conflict as error:
            raise web.HTTPConflict(text=f"{error}\n") from None
        except ErrorReply as error:
            if outcome_of(error) is Outcome.FINAL or is_redirect(error):
                raise web.HTTPConflict(text=f"{error}\n") from None
            raise web.HTTPServiceUnavailable(text=f"{error}\n") from None  # the same request may work later
