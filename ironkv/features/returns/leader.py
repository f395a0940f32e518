"""The leader's side of returned pops, for proxies and for nodes.

A proxy or a follower names only the *ticket* of the request group that had the pop (`features.sessions`). It
need not know whether the pop has happened: the leader stops the group as for a resumption, and takes the
elements from the stored reply. So nobody can add an element that was not popped, and the commands need no
permission. They do not even need a login, because the worker's user may have been deleted since. The id of
the session is the secret.
"""

from collections.abc import Callable
from functools import partial
from typing import get_args

from ironkv.errors import CommandError, ReplyError
from ironkv.features.returns import messages
from ironkv.features.returns.put_back import PutBack
from ironkv.features.sessions.commands import later_reply
from ironkv.features.sessions.sessions import SessionManager
from ironkv.replication.writes.batch import CallbackReceiver
from ironkv.resp.replies import OK, PopOrigin, Reply
from ironkv.server.admission import Need
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.scripting.effects import REPLIES_RECEIVED
from ironkv.state.commands.table import Args
from ironkv.state.machine.items import Effects, cost_of_size
from ironkv.state.tables.sessions import Ticket

type Done = Callable[[Reply], None]
"""Receives OK if nothing is left to do, or an error after which the sender must ask again."""


class Returns(Feature):
    """IRONKV SESSION-RETURN and SESSION-RELEASE, and the same operations for nodes."""

    def __init__(self, server: Server, sessions: SessionManager) -> None:
        super().__init__(server)
        self._sessions = sessions
        for kind in get_args(messages.Request):
            self.group.channel.on(kind, self._on_message)

    @serves("IRONKV|SESSION-RETURN")
    def return_command(self, client: Client, args: Args) -> Reply:
        """IRONKV SESSION-RETURN session slot run user: undo the blocking pop of a request group."""
        return later_reply(partial(self._return_kept, _ticket_in(args), args[5]))

    @serves("IRONKV|SESSION-RELEASE")
    def release_command(self, client: Client, args: Args) -> Reply:
        """IRONKV SESSION-RELEASE session slot run: free the large replies of a request group."""
        return later_reply(partial(self._release, _ticket_in(args)))

    def _on_message(self, peer: str, request: messages.Request) -> None:
        def done(reply: Reply) -> None:
            self.group.channel.send(peer, messages.Settled(request.serial, reply is OK))

        if not self.group.is_member(peer):
            done(OK)  # a removed node may never learn of its removal, and would ask for ever
        elif isinstance(request, messages.ReturnForwarded):
            self._return_kept(request.ticket, request.user, done)
        elif isinstance(request, messages.ReturnOwn):
            self._put_back(request.origin, request.wire, done)
        else:
            self._release(request.ticket, done)

    def _return_kept(self, ticket: Ticket, user: bytes, done: Done) -> None:
        def released(reply: Reply) -> None:
            if reply is OK:
                self._release(ticket, done)
            else:
                done(reply)

        def resumed(kept: Reply) -> None:
            if type(kept) is CommandError:  # the session or the reply is gone
                done(OK)
            elif isinstance(kept, ReplyError):
                done(kept)
            elif kept and kept[-1] and (origin := self.keyspace.tables.sessions.pop_of(ticket)) is not None:
                # An entry is delivering its replies right now.
                self.group.scheduler.call_soon(partial(self._put_back, origin, kept[-1], released))
            else:
                done(OK)

        self._sessions.resume(ticket, user, resumed)

    def _put_back(self, origin: PopOrigin, wire: bytes, done: Done) -> None:
        """Log the return of a pop. No limit applies, because the elements were stored a moment ago."""
        if (refusal := self._sessions.unavailable() or self.group.write_refusal) is not None:
            done(refusal)
            return
        self.group.proposals.close_batch()
        self.group.submit_item(
            CallbackReceiver(done), PutBack(origin, wire), cost_of_size(len(wire)), origin[1]
        )

    def _release(self, ticket: Ticket, done: Done) -> None:
        if (refusal := self._sessions.unavailable() or self.group.write_refusal) is not None:
            done(refusal)
        elif not self._sessions.has_applied_earlier_terms:
            done(self.group.redirects.no_quorum())
        elif self.keyspace.tables.sessions.large.of(ticket[:2], ticket.number):
            effects = Effects([[REPLIES_RECEIVED, *ticket]])
            self.server.admission.submit(CallbackReceiver(done), effects, need=Need.NOTHING)
        else:
            done(OK)


def _ticket_in(args: Args) -> Ticket:
    return Ticket(args[2], integer(args[3]), integer(args[4]))
