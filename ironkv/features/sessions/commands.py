"""Commands with which a proxy finds the leader and uses a session, on the connections of its clients.

No ACL rule applies to them, because a session gives a user no further rights: each request of a request group
is checked as usual, and kept replies go only to the user that has sent the group. All but IRONKV LEADER need
authentication.

The syntax of these commands has older words: `slot` is a lane, and `run` is the number of a request group.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ironkv.errors import UNKNOWN, CommandError, CommandSyntaxError, OutcomeUnknown, ReplyError
from ironkv.features.acl.authorization import NOAUTH
from ironkv.features.health.proxies import ProxyReports
from ironkv.features.sessions.sessions import SessionManager
from ironkv.resp.replies import OK, Reply, encode
from ironkv.server.client import Client
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command, heads_group
from ironkv.state.tables.sessions import Ticket

NO_MAP: Final = (b"", b"", 1)
"""Result of `map_report` without shards: no fingerprint, no map, and the role of a first shard."""


class SessionCommands(Feature):
    """IRONKV LEADER, SESSION-OPEN, SESSION-RUN and SESSION-RESUME."""

    def __init__(self, server: Server, sessions: SessionManager, proxies: ProxyReports) -> None:
        super().__init__(server)
        self.map_report = ExtensionPoint[Callable[[bytes, bool], Sequence[Reply]]](
            "SessionCommands.map_report", lambda label, is_tls: NO_MAP
        )
        """Returns what a proxy must know of the shards: (label of its map, whether it uses TLS) -> fields."""
        self._proxies = proxies
        self._sessions = sessions
        self.route(self._run_head, lambda command: command.heads_group)
        server.clients.refused.subscribe(self._on_refusal)

    @serves("IRONKV|LEADER")
    def leader(self, client: Client, args: Args) -> Reply:
        """Return what a proxy must know about this node and its cluster.

        The reply is [term, leader or "", this node, feature level, members, cluster id, transferred terms,
        map, limit]. The last two need the label. `limit` is [hard bytes, soft bytes, soft seconds] of
        `client-output-buffer-limit pubsub`, which the proxy applies to its own subscribers.

        A member is [id, host, port]. A transferred term is a recent one whose leader has handed over.

        IRONKV LEADER [session [report [label]]]: naming the session counts as activity, so an idle proxy
        keeps its session. The report describes the proxy for operators (`features.health.proxies`). The label
        names the map that the proxy has, and may be empty (`map_report`).
        """
        if len(args) > 5:
            raise CommandSyntaxError
        if len(args) >= 3:
            self._sessions.keep_alive(args[2])
        if len(args) >= 4:
            self._proxies.add(client, args[3])
        group = self.group
        term = 0
        leader = ""
        if group.is_serving:
            term = group.driver.core.term
            leader = group.leader_to_ask() or ""
        book = group.address_book
        members = [
            [node.encode(), host.encode(), book.ports(node).of_kind(client.is_tls)]
            for node, (host, _) in book.clients.items()
        ]
        me = self.settings.node.id
        cluster = b"%x" % group.machine.membership[1].cluster_id
        level = self.keyspace.feature_level
        transferred = [*self.server.transferred_terms]
        reply: list[Reply] = [term, leader.encode(), me.encode(), level, members, cluster, transferred]
        if len(args) == 5:
            reply.append(
                [
                    group.machine.applied if group.is_serving else 0,
                    *self.map_report.current(args[4], client.is_tls),
                ]
            )
            reply.append([*self.server.clients.output_limit])
        # Each proxy polls ten times a second, which would make an idle cluster look busy.
        self.server.statistics.leave_out(len(encode([*args])), len(encode(reply, client.proto)))
        return reply

    @serves("IRONKV|SESSION-OPEN")
    def open(self, client: Client, args: Args) -> Reply:
        """Return the id of a new session."""
        return _reply_of(client, lambda done: self._sessions.open(done, user=client.user))

    @serves("IRONKV|SESSION-RESUME")
    def resume(self, client: Client, args: Args) -> Reply:
        """IRONKV SESSION-RESUME session slot run: return the encoded reply of each request that happened."""
        ticket = Ticket(args[2], integer(args[3]), integer(args[4]))
        return _reply_of(client, lambda done: self._sessions.resume(ticket, client.user, done))

    @serves("IRONKV|SESSION-RUN")
    def begin(self, client: Client, args: Args) -> Reply:
        """IRONKV SESSION-RUN session term slot run count: record the replies to the next `count` requests."""
        # Otherwise a client of the proxy would seem to send up to twice as many commands as it does.
        self.server.statistics.leave_out(0, 0)
        term, lane, number, count = map(integer, args[3:])
        ticket = Ticket(args[2], lane, number)
        refusal = self._sessions.begin(client, ticket, term, count, partial(_interrupt, client))
        return OK if refusal is None else refusal

    def _run_head(self, client: Client, command: Command, args: Args) -> bool:
        """Run IRONKV SESSION-RUN, the head of a request group. This is an `Executor`.

        The proxy has already sent the request group after its head. If the head fails, they would happen
        without a receipt, so the connection is closed before they run.
        """
        if client.pending:
            return False
        if not client.authenticated:  # the requests behind the head are refused one by one
            client.answer(CommandError(NOAUTH))
            return True
        # With shards, a new leader must first catch up. Suppose that the former leader has logged the freeze
        # of a slot, and this one has not applied that yet. A write to the slot would pass the gate, and be
        # refused only when it is applied. The receipt would keep that refusal as the final reply.
        is_new_leader = self.group.leading and not self._sessions.has_applied_earlier_terms
        if is_new_leader and not self.server.reads.is_exact_for(client):
            return False
        reply = self.server.loop.call(client, command, args)
        if reply is OK:
            client.gather_behind(OK.wire)  # `answer` would record this as the request group's first reply
        else:
            client.answer(reply)
            client.close_after_replies()
        return True

    def _on_refusal(self, client: Client, command: Command | None, args: Args, error: ReplyError) -> None:
        """Close the connection if a gate has refused a SESSION-RUN, so that no request behind it runs."""
        if heads_group(args):
            client.close_after_replies()


def _interrupt(client: Client) -> None:
    """Send UNKNOWN, and close the connection. The proxy then resumes the request group.

    Without the error, the proxy would take the closed connection for a CLIENT KILL.
    """
    client.close_instead(OutcomeUnknown(UNKNOWN).wire)
    client.forget()


def _reply_of(client: Client, start: Callable[[Callable[[Reply], None]], None]) -> Reply:
    """Call `start` with a callback. Return the reply that the callback has got, or else a future for it."""
    if not client.authenticated:
        raise CommandError(NOAUTH)
    future = ReplyFuture()
    future.waits = False
    immediate: list[Reply] = []
    future.then(immediate.append)
    start(future.resolve)
    return immediate[0] if immediate else future
