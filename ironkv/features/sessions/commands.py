"""Commands with which a proxy finds the leader and uses a session, on the connections of its clients.

They need no permission, because a session gives a user no further rights: each request of a run is checked as
usual, and kept replies go only to the user that sent the run. All but IRONKV LEADER need authentication.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ironkv.errors import NO_PROXY, UNKNOWN, CommandError, OutcomeUnknown, ReplyError, SyntaxFault
from ironkv.features.acl.authorization import NOAUTH
from ironkv.features.sessions.sessions import SessionManager
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command, heads_group
from ironkv.state.tables.sessions import Ticket


class SessionCommands(Feature):
    """IRONKV LEADER, SESSION-OPEN, SESSION-RUN and SESSION-RESUME."""

    def __init__(self, server: Server, sessions: SessionManager) -> None:
        super().__init__(server)
        self._sessions = sessions
        self.route(self._run_head, lambda command: command.heads_group)
        server.clients.refused.subscribe(self._on_refusal)

    @serves("IRONKV|LEADER")
    def leader(self, client: Client, args: Args) -> Reply:
        """Return [term, leader or "", this node, feature level, members, cluster id, transferred terms].

        A member is [id, host, port]. A transferred term is a recent one whose leader has handed over.

        IRONKV LEADER [session]: the session of an idle proxy does not end while that proxy asks.
        """
        if len(args) > 3:
            raise SyntaxFault
        if self.keyspace.sharding is not None:
            return NO_PROXY
        if len(args) == 3:
            self._sessions.hear(args[2])
        group = self.group
        term, leader = (group.driver.core.term, group.leader_to_ask()) if group.is_serving else (0, None)
        members = [
            [node.encode(), host.encode(), port] for node, (host, port) in group.address_book.clients.items()
        ]
        me = self.settings.node.id
        cluster = b"%x" % group.machine.membership[1].cluster_id
        level = self.keyspace.feature_level
        transferred = [*self.server.transferred_terms]
        return [term, (leader or "").encode(), me.encode(), level, members, cluster, transferred]

    @serves("IRONKV|SESSION-OPEN")
    def open(self, client: Client, args: Args) -> Reply:
        """Return the id of a new session."""
        return _awaited(client, lambda done: self._sessions.open(done, user=client.user))

    @serves("IRONKV|SESSION-RESUME")
    def resume(self, client: Client, args: Args) -> Reply:
        """IRONKV SESSION-RESUME session slot run: return the encoded replies of what has happened."""
        ticket = Ticket(args[2], integer(args[3]), integer(args[4]))
        return _awaited(client, lambda done: self._sessions.resume(ticket, client.user, done))

    @serves("IRONKV|SESSION-RUN")
    def run(self, client: Client, args: Args) -> Reply:
        """IRONKV SESSION-RUN session term slot run count: keep the next `count` replies."""
        term, slot, run, count = map(integer, args[3:])
        ticket = Ticket(args[2], slot, run)
        return self._sessions.begin(client, ticket, term, count, partial(_interrupt, client)) or OK

    def _run_head(self, client: Client, command: Command, args: Args) -> bool:
        """Run IRONKV SESSION-RUN, whose own reply is not recorded. This is a `Step`."""
        if client.pending:
            return False
        if not client.authenticated:  # the requests behind it are refused one by one
            client.answer(CommandError(NOAUTH))
        elif (reply := self.server.loop.call(client, command, args)) is OK:
            client.answer_encoded(OK.wire)
        else:
            client.answer(reply)
            client.close_after_replies()
        return True

    def _on_refusal(self, client: Client, command: Command | None, args: Args, error: ReplyError) -> None:
        if heads_group(args):  # the requests behind it would happen without a record
            client.close_after_replies()


def _interrupt(client: Client) -> None:
    """End the connection of a run. Its last words tell the proxy that this is no CLIENT KILL."""
    client.lost = True
    client.close(b"".join(client.out) + OutcomeUnknown(UNKNOWN).wire)
    client.out.clear()
    client.forget()


def _awaited(client: Client, start: Callable[[Callable[[Reply], None]], None]) -> Reply:
    """Return the reply that `start` passes to its argument, or a future for it."""
    if not client.authenticated:
        raise CommandError(NOAUTH)
    future = ReplyFuture()
    at_once = list[Reply]()
    future.waits = False
    future.then(at_once.append)
    start(future.resolve)
    return at_once[0] if at_once else future
