"""Adapter between the node and its HTTP port."""

import asyncio
import contextlib
import logging
import ssl
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ironkv.errors import CommandError, ReplyError
from ironkv.features.audit.audit import result_of
from ironkv.features.cluster import raft
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.slots import slot_of
from ironkv.system import clock
from ironkv.web import health
from ironkv.web.key_survey import KeySurvey
from ironkv.web.late_server import LateServer
from ironkv.web.metrics_login import may_see_names
from ironkv.web.node_stats import collect_stats

if TYPE_CHECKING:
    from ironkv.features.health.exchange import GatheredFacts
    from ironkv.node.node import Node

log = logging.getLogger(__name__)


SLOW_MAX: Final = 20


def open_http(node: Node, context: ssl.SSLContext | None) -> LateServer | None:
    """Open the node's HTTP port, with TLS if `context` is given. Return None if the server is disabled.

    Raises OSError if the port is not available.
    """
    settings = node.settings.http
    if not settings.enabled:
        return None
    server = LateServer(node.settings, NodeAdapter(node), context, node.group.scheduler)
    node.features.hot_keys.start()
    log.info("console and metrics on port %d of %s", settings.port, settings.bind)
    return server


class NodeAdapter:
    """Implementation of `web.node_api.NodeApi`: gives the HTTP thread access to the node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._loop = asyncio.get_running_loop()
        self._survey = KeySurvey()

    def call[T](self, work: Callable[[], T]) -> Future[T]:
        future: Future[T] = Future()

        def do() -> None:
            if not future.set_running_or_notify_cancel():
                return
            try:
                future.set_result(work())
            except Exception as error:
                future.set_exception(error)

        self._loop.call_soon_threadsafe(do)
        return future

    @property
    def id(self) -> str:
        return self._node.settings.node.id

    @property
    def data_dir(self) -> Path:
        return Path(self._node.settings.node.data_dir)

    def gather_facts(self) -> Future[GatheredFacts]:
        future: Future[GatheredFacts] = Future()
        future.set_running_or_notify_cancel()  # so that the HTTP thread cannot cancel it
        self._node.features.facts.gather(future.set_result)
        return future

    def run_command(
        self, words: list[bytes], database: int, client: str, result: Future[tuple[bytes, int]]
    ) -> None:
        if result.cancelled():
            return

        def done(reply: bytes, selected: int) -> None:
            with contextlib.suppress(InvalidStateError):  # the HTTP thread may cancel at any time
                result.set_result((reply, selected))

        end = self._node.run_for_console(words, database, client, done)
        result.add_done_callback(
            lambda ended: self._loop.call_soon_threadsafe(end) if ended.cancelled() else None
        )

    def stats(self) -> dict[str, Any]:
        return collect_stats(self._node)

    def may_see_names(self, user: bytes, password: bytes, client: str) -> bool:
        return may_see_names(self._node, user, password, client)

    def stats_with_names(self) -> dict[str, Any]:
        parts = self._node.modules.all
        return {name: value for part in parts for name, value in part.stats_with_names().items()}

    def console_data(self) -> dict[str, Any]:
        node = self._node
        owned = node.keyspace.database(0).owned
        survey = self._survey
        hottest = [each for each in node.features.hot_keys.hottest() if owned[slot_of(each[1])]]
        # The page shows the survey of the leader.
        if node.group.leading:
            survey.scan_some(node.keyspace, [(db, key) for db, key, _ in hottest])
        slow = [
            {
                "number": each.number,
                "at": each.at_s,
                "us": each.amount,
                "args": each.args,
                "client": each.address,
                "client_name": each.name,
            }
            for each in islice(node.server.command_stats.slow_log.entries, SLOW_MAX)
        ]
        now = collect_stats(node)
        return {
            **now,
            "failing": health.failures(health.readiness(now)),
            "databases": 1 if node.settings.redirects else 16,
            "slow": slow,
            **{name: value for part in node.modules.all for name, value in part.console_data().items()},
            "biggest": [{"bytes": size, "db": db, "key": key} for size, db, key in survey.biggest()],
            "prefixes": [
                {"prefix": name, "keys": keys, "bytes": size} for name, keys, size in survey.prefixes()
            ],
            "surveyed": survey.progress,
            "hottest": [{"db": db, "key": key, "share": share} for db, key, share in hottest],
            "history": list(node.group.stats.history),
            "events": list(node.group.stats.events),
        }

    def change_members(self, words: list[str], client: str, result: Future[str]) -> None:
        encoded = [word.encode("utf-8", "surrogateescape") for word in words]

        def done(reply: object) -> None:
            name = f"RAFT {words[0].upper()}"
            self._node.features.audit.record(b"default", client, name, encoded[1:], result_of(reply))
            with contextlib.suppress(InvalidStateError):  # the HTTP thread may cancel at any time
                result.set_result(str(reply) if isinstance(reply, ReplyError) else "")

        try:
            if words[0] == "remove":
                self._check_removal(words[1])
            reply = raft.change_members(self._node.group, encoded, result.cancelled)
        except ReplyError as error:
            reply = error
        if isinstance(reply, ReplyFuture):
            reply.then(done)
        else:
            done(reply)

    def _check_removal(self, member: str) -> None:
        """Raise CommandError if the voters that would remain have no majority now.

        The leader refuses such a removal too, but only after it has waited 30 s for the missing voters. If
        the operator started one of them in that time, the healthy member would be removed after all.
        """
        group = self._node.group
        if not group.settings.cluster.enabled or group.loading:
            return
        voters = group.driver.core.configuration.voters
        remaining = voters - {member}
        missing = sorted(each for each in remaining if not self._node.server.member_health.is_online(each))
        if member in voters and missing and 2 * len(missing) >= len(remaining):
            raise CommandError(
                f"nothing was changed: without {member}, the cluster would have no majority, because "
                f"{', '.join(missing)} {'is' if len(missing) == 1 else 'are'} down or still catching up"
            )

    def note_wrong_token(self, client: str) -> None:
        self._node.features.audit.record_refusal(b"", client, "HTTP", "WRONGPASS")

    def is_open(self) -> bool:
        node = self._node
        return node.features.authorizer.accounts.wide_open and not node.server.catch_up.may_lack_password

    def silent_s(self) -> float:
        """Return the seconds since the last timer. While the node loads, no timer runs: return 0 then."""
        return 0.0 if self._node.group.loading else clock.boot_s() - self._node.group.cron.now_s
