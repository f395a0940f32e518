"""Forwarder: sends runs to the leader, passes on their replies, and follows the leader when it changes.

    not sent, or refused     The next leader is asked, until `Group.patience_ms` is over.
    answered                 The client gets the reply once this node has applied the writes behind it. So
                             everything that the node answers itself agrees with it (`replication.barriers`).
    sent and not answered    The next leader says which requests have happened, with their replies
                             (`features.sessions`). The others are sent again, unless two leaders were lost
                             while running them (`ironkv.repetition`).

Without a session, as before feature level 3, a write that was sent and not answered has an unknown outcome.
Only reads are sent again then. A watch belongs to the remote connection on the leader. If that is lost, EXEC
answers that a watched key has changed.
"""

from __future__ import annotations

import contextlib
import random
from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from ironkv.errors import UNKNOWN, CommandError, OutcomeUnknown, reply_for
from ironkv.features.forwarding.forwarded_client import ForwardedClient, RequestGroup
from ironkv.features.forwarding.grouping import without_refusals, writes
from ironkv.features.forwarding.own_session import OwnSession
from ironkv.features.tracking.tracked_client import TrackedClient
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.repetition import NOT_READ, NOT_REPEATED, is_exhausted, log_refusal
from ironkv.replication import messages
from ironkv.replication.messages import Message
from ironkv.resp.replies import NULL_ARRAY, Reply, encode
from ironkv.resp.spans import items_of
from ironkv.server.client import Client
from ironkv.server.server import Server
from ironkv.state.commands.arguments import database_index
from ironkv.state.commands.blocking import with_less_time
from ironkv.state.tables.feature_level import BLOCKED_NOTICES
from ironkv.state.tables.sessions import Kept

NUMBERS: Final = 1 << 62
NO_USER: Final = b" "
"""Name that no user can have."""
NOT_KEPT: Final = "UNKNOWN the leader changed, and the reply to this request was too large or too old to keep"


class Forwarder:
    """Runs of this node's clients on their way to the leader, which may be this node by then."""

    def __init__(self, server: Server) -> None:
        self._group = group = server.group
        self._barriers = server.barriers
        self._catch_up = server.catch_up
        self._transferred_terms = server.transferred_terms
        self._me = server.settings.node.id
        self._send = group.channel.send
        self._session = OwnSession(group)
        self.connections: dict[int, ForwardedClient] = {}
        """Clients by the number of their remote connection, with or without a current run."""
        self.waiting: dict[ForwardedClient, RequestGroup] = {}
        """Runs that no leader has at the moment."""
        self._leaving: set[str] = set()
        """Nodes that have announced their stop."""
        self._asked_of: tuple[str | None, int] | None = None
        """The leader and its term, once no run is with another one."""
        self.requests = self.unknown = 0
        """Number of requests sent to leaders, and of writes with an unknown outcome."""
        self._last_number = random.SystemRandom().randrange(NUMBERS)
        group.channel.on(messages.FROM_LEADER, self._on_message)
        group.events.peer_lost.subscribe(self._on_peer_lost)
        group.events.role_changed.subscribe(self._poll)
        group.cron.every(0.0, self._poll)

    def state_of(self, client: Client) -> ForwardedClient:
        return client.state(ForwardedClient) or client.enter(ForwardedClient(client, self._send, self._drop))

    def begin(self, forwarded: ForwardedClient, run: RequestGroup) -> None:
        """Send a run of a client that has none."""
        forwarded.run, run.began_ms = run, self._group.scheduler.steady_ms()
        run.deadline = run.began_ms + self._group.patience_ms
        run.user = forwarded.client.user if forwarded.client.authenticated else NO_USER
        self._ask(forwarded, run)

    def unblock(self, forwarded: ForwardedClient, run: RequestGroup, reply: Reply) -> None:
        """End a blocking command, for CLIENT UNBLOCK."""
        run.unblocked = (reply,)
        if forwarded in self.waiting:
            self._ask(forwarded, run)
        elif forwarded.number:
            error = isinstance(reply, CommandError)
            self._send(forwarded.peer, [messages.UNBLOCK, forwarded.number, forwarded.serial, error])

    # -- sending to the leader

    def _ask(self, forwarded: ForwardedClient, run: RequestGroup) -> None:
        """Send a run to the leader, or resume it there. Without a connected leader, the run waits."""
        group = self._group
        client = forwarded.client
        self.waiting.pop(forwarded, None)
        if run.ticket is None and run.unblocked is not None:
            self._answer(forwarded, run, *run.unblocked)
            return
        leader = self._leader()
        if leader is not None and run.tried_in and run.ticket is None:
            self._withhold_requests(forwarded, run)
            if forwarded.run is not run:
                return
        recorded = run.recorded
        if leader is None or (recorded and run.ticket is None and not self._session.is_ready(leader)):
            self.waiting[forwarded] = run
            return
        is_new = not forwarded.number or forwarded.peer != leader
        if is_new:
            self._close(forwarded)
        if run.ticket is None and run.queue is not None and forwarded.watch_lost:
            self._answer(forwarded, run, NULL_ARRAY)
            return
        if is_new:
            self._last_number = forwarded.number = self._last_number % NUMBERS + 1
            self.connections[forwarded.number], forwarded.peer = forwarded, leader
        forwarded.serial += 1
        run.term = group.driver.core.term
        run.moved_at = None
        run.is_done = False
        run.is_running = run.ticket is None
        if run.ticket is not None:
            self._send(leader, [messages.RESUME, forwarded.number, forwarded.serial, run.ticket, run.user])
            return
        flags = messages.NEW * is_new | messages.TRANSACTION * (run.queue is not None)
        about = [run.user, client.name, client.address] if is_new or forwarded.user != run.user else []
        forwarded.user = run.user
        requests = [args for _, args in run.commands]
        if run.blocks:
            requests = [with_less_time(*run.commands[0], group.scheduler.steady_ms() - run.began_ms)]
            if leader != self._me and group.links.feature_levels.get(leader, 0) < BLOCKED_NOTICES:
                run.is_running = False  # this leader would never say that the command only waits
        self.requests += len(requests)
        head = [messages.RUN, forwarded.number, forwarded.serial, flags, run.database, client.proto]
        run.ticket = self._session.take() if recorded else None
        record = [] if run.ticket is None else [[run.ticket, run.term, recorded]]
        try:
            self._send(leader, [*head, about, requests, *record])
        except Exception as error:  # a large run may lack the memory for its copies. Nothing was sent
            group.scheduler.report(self._ask, error)
            self._settle(run)
            self._close(forwarded)
            self._answer(forwarded, run, *[reply_for(error)] * run.count)
            return
        if client.ending:
            forwarded.on_end_of_input(client)

    def _withhold_requests(self, forwarded: ForwardedClient, run: RequestGroup) -> None:
        """Refuse those requests of a run that must not be sent again. This may end the run.

        None of its requests has happened: the log has said so, or a leader has refused them, or they only
        read.
        """
        client = forwarded.client
        if is_exhausted(run.tried_in, self._group.driver.core.term, self._transferred_terms):
            names = [command.lower_name for command, _ in (run.queue or run).commands]
            user = run.user.decode(errors="replace")
            log_refusal(names or ["exec"], f"id={client.id} addr={client.address} user={user}")
            # A pipeline may hold the transaction behind a WATCH already. It must not run unguarded.
            forwarded.watch_lost |= "watch" in names
            self._answer(forwarded, run, *[NOT_REPEATED] * run.count)
        elif client.ending:
            self._withhold_reads(forwarded, run)

    def _withhold_reads(self, forwarded: ForwardedClient, run: RequestGroup) -> None:
        """Refuse the reads at the beginning of a run, and end it in front of the next read.

        Its client has ended its input. TCP does not show whether that client still reads or has left, so its
        reads may have no receiver. The writes between them must still happen, in order.
        """
        positions = range(run.count)
        first_write = next((at for at in positions if not run.is_read(at)), run.count)
        if first_write == run.count:
            self._answer(forwarded, run, *[NOT_READ] * run.count)
            return
        next_read = next((at for at in positions[first_write:] if run.is_read(at)), None)
        if next_read is not None:
            rest = replace(run, commands=run.commands[next_read:], held=deque(), parts=[])
            run.finished = partial(self._continue_with, forwarded, rest)
            del run.commands[next_read:]
        del run.commands[:first_write]
        for _ in range(first_write):
            forwarded.client.answer(NOT_READ)
        forwarded.client.schedule_flush()
        self._group.wake()

    def _continue_with(self, forwarded: ForwardedClient, rest: RequestGroup) -> None:
        """Make the rest of a divided run the client's current one."""
        forwarded.run = rest
        forwarded.client.schedule_flush()
        self._group.wake()
        self._ask(forwarded, rest)

    def _leader(self) -> str | None:
        """Return the leader if it can be asked now."""
        if self._catch_up.is_behind:  # the leader trusts the logins, which old users may have accepted
            return None
        leader = self._me if self._group.leading else self._group.leader_to_ask()
        if leader is None or leader in self._leaving:
            return None
        return leader if leader == self._me or self._group.links.online(leader) else None

    def _wait(self, forwarded: ForwardedClient, run: RequestGroup) -> None:
        """Make a run wait for the next leader. A command that may have blocked gets a new deadline."""
        if run.is_running:
            run.tried_in |= {run.term}
            run.is_running = False
        if run.blocks:
            run.deadline = self._group.scheduler.steady_ms() + self._group.patience_ms
        run.term = 0
        run.is_done = False
        self.waiting[forwarded] = run

    def _settle(self, run: RequestGroup) -> None:
        """Free the slot of a run, because its outcome is known or no longer matters."""
        if run.ticket is not None:
            self._session.release(run.ticket)
            run.ticket = None

    def _close(self, forwarded: ForwardedClient) -> None:
        """End the remote connection, if there is one."""
        if forwarded.number:
            del self.connections[forwarded.number]
            self._send(forwarded.peer, [messages.CLOSE, forwarded.number])
            forwarded.drop_connection()

    def _drop(self, forwarded: ForwardedClient) -> None:
        """Drop the run and the remote connection of a client that has disconnected."""
        self.waiting.pop(forwarded, None)
        self._close(forwarded)
        if forwarded.run is not None:
            self._settle(forwarded.run)
            forwarded.run.held.clear()

    # -- replies from the leader

    def _on_message(self, peer: str, message: Message) -> None:
        """Handle a message from a leader. Raises ValueError or TypeError if it is malformed."""
        kind, number, *rest = message
        if kind == messages.LEAVING:
            self._leaving.add(peer)
            self._send(peer, [messages.LEFT, 0])
        elif kind == messages.OPENED:
            self._session.opened(None if rest[0] is None else b"" + rest[0])
            if rest[0] is not None:
                self._poll()
        elif (forwarded := self.connections.get(number)) is not None and forwarded.peer == peer:
            run = forwarded.run if forwarded.run is not None and forwarded.run.is_in_flight else None
            if kind == messages.CLOSED:
                self._close(forwarded)
                if run is not None:
                    forwarded.client.kill()
            elif kind == messages.INTERRUPTED:
                self._lose(forwarded)
            elif run is not None and rest[0] == forwarded.serial:
                self._on_reply(forwarded, run, kind, rest[1:])

    def _on_reply(self, forwarded: ForwardedClient, run: RequestGroup, kind: int, rest: Message) -> None:
        if kind == messages.PART:
            data, *index = rest
            self._once_applied(run, partial(self._part, forwarded, run, data), *index)
        elif kind == messages.DONE:
            refused, data, *index = rest
            run.is_done = True
            self._settle(run)
            self._once_applied(run, partial(self._done, forwarded, run, refused, data), *index)
        elif kind == messages.BLOCKED:
            run.is_running = False
            run.tried_in -= {run.term}  # an attempt before a broken link has done this leader no harm either
        elif kind == messages.RESUMED:
            kept, index = rest
            run.is_done = True
            self._close(forwarded)
            self._once_applied(run, partial(self._resumed, forwarded, run, kept), index)
        elif kind == messages.REFUSED:
            self._close(forwarded)
            if rest and run.ticket is not None:  # it was the run itself, and not its RESUME
                if rest[0]:
                    self._session.ended(run.ticket)
                self._settle(run)
            run.term = 0
            run.is_running = False
            self.waiting[forwarded] = run

    def _once_applied(self, run: RequestGroup, work: Callable[[], None], index: int | None = None) -> None:
        """Handle replies in order, once this node has applied the writes that they answer.

        A leader that records the run names its applied `index`. That saves a round trip.
        """
        if not run.held and not run.recorded:
            work()
            return
        held = run.held
        held.append(work)

        def applied() -> None:
            while work in held:
                held.popleft()()

        if index is None:
            self._barriers.here(applied)
        else:
            self._barriers.at(index, applied)

    def _part(self, forwarded: ForwardedClient, run: RequestGroup, data: bytes) -> None:
        client = forwarded.client
        forwarded.unacknowledged += len(data)
        if run.own:
            run.parts.append(data)
        else:
            run.passed += len(data)
            client.is_amid_reply = True
            client.answer_encoded(data)
            client.flush()
        forwarded.on_drain(client)

    def _done(self, forwarded: ForwardedClient, run: RequestGroup, refused: int, data: bytes) -> None:
        may_wait = run.blocks or self._group.scheduler.steady_ms() < run.deadline
        head = without_refusals(data, refused) if refused and may_wait else None
        if head is None:
            self._complete(forwarded, run, b"".join([*run.parts, data]))
        elif run.queue is not None and forwarded.watching:
            self._answer(forwarded, run, NULL_ARRAY)
        else:
            if head:
                forwarded.client.answer_encoded(head)
                forwarded.client.schedule_flush()
            if run.queue is None:
                del run.commands[:-refused]
            run.passed = 0
            forwarded.client.is_amid_reply = False
            self._wait(forwarded, run)
            self._group.wake()

    def _resumed(self, forwarded: ForwardedClient, run: RequestGroup, kept: list[Kept] | None) -> None:
        """Pass on the kept replies, and send the other requests again. None: the session has ended."""
        client = forwarded.client
        if kept is None and run.ticket is not None:
            self._session.ended(run.ticket)
        self._settle(run)
        if kept is None or len(kept) > run.count:
            self._give_up(forwarded, run)
            return
        if run.queue is not None and kept and kept[0] is not None:
            self._complete(forwarded, run, kept[0][run.passed :])
            return
        client.is_amid_reply = False
        for wire in kept:
            if wire is not None:
                client.answer_encoded(wire[run.passed :])
                run.passed = max(0, run.passed - len(wire))
            elif not run.passed:
                self.unknown += 1
                client.answer(OutcomeUnknown(NOT_KEPT))
            else:
                break
        if run.passed:  # the rest of a reply that the client has begun to read is lost
            client.kill()
        elif len(kept) == run.count:
            self._answer(forwarded, run)
        else:
            del run.commands[: len(kept)]
            client.schedule_flush()
            self._group.wake()
            self._wait(forwarded, run)
            self._ask(forwarded, run)

    def _complete(self, forwarded: ForwardedClient, run: RequestGroup, data: bytes) -> None:
        """Pass on the last replies of a run. In a transaction, this node's own commands run now."""
        client = forwarded.client
        has_run = run.passed > 0 or (data[:1] == b"*" and data[1:2] != b"-")
        if run.own and has_run:
            items = items_of(data)
            for position, own in run.own.items():
                items[position] = encode(own.answer(self._group.keyspace.database(0), 0), client.proto)
            data = b"*%d\r\n%b" % (len(items), b"".join(items))
        client.is_amid_reply = False
        client.answer_encoded(data)
        if run.queue is None:
            forwarded.watching |= run.commands[0][0].name == "WATCH"
        elif has_run:
            _select(client, run.queue)
        self._answer(forwarded, run)

    def _answer(self, forwarded: ForwardedClient, run: RequestGroup, *replies: Reply) -> None:
        """End a run with its last replies."""
        client = forwarded.client
        for reply in replies:
            client.answer(reply)
        if run.queue is not None:
            forwarded.watching = forwarded.watch_lost = False
        forwarded.run = None
        client.is_amid_reply = False
        if run.cached_keys and (tracked := client.state(TrackedClient)) is not None:
            tracked.distrust(run.cached_keys)
        run.finished()

    # -- changes of the leader

    def _poll(self) -> None:
        """Take runs away from a former leader, and send the waiting ones if there is a leader."""
        if not (self.connections or self.waiting):
            return
        group = self._group
        now = group.scheduler.steady_ms()
        if (current := (group.leader_to_ask(), group.driver.core.term)) != self._asked_of:
            self._leave_former_leaders(current, now)
        for forwarded, run in [*self.waiting.items()]:
            if self.waiting.get(forwarded) is not run:
                continue
            if now < run.deadline and not self._group.address_book.is_removed:
                self._ask(forwarded, run)
                continue
            del self.waiting[forwarded]
            if run.ticket is not None:
                self._give_up(forwarded, run)
            else:
                self._answer(forwarded, run, *[group.redirects.no_quorum()] * run.count)

    def _leave_former_leaders(self, current: tuple[str | None, int], now: float) -> None:
        """End the waiting for a node that no longer leads. It may be stopped, with its links up.

        Without a new leader, or if a run cannot be resumed, it waits `Group.timeout_ms` for its answer.
        """
        self._asked_of = current
        for forwarded in [*self.connections.values()]:
            run = forwarded.run
            if run is None or not run.is_in_flight:
                continue
            if (forwarded.peer, run.term) == current:
                run.moved_at = None
                continue
            run.moved_at = now if run.moved_at is None else run.moved_at
            can_move = current[0] is not None and (run.ticket is not None or not _may_have_effects(run))
            if can_move or now > run.moved_at + self._group.timeout_ms:
                self._lose(forwarded)
            else:
                self._asked_of = None

    def _on_peer_lost(self, peer: str) -> None:
        self._leaving.discard(peer)
        for forwarded in [each for each in self.connections.values() if each.peer == peer]:
            self._lose(forwarded)

    def _lose(self, forwarded: ForwardedClient) -> None:
        """End a remote connection. Its run may or may not have been executed."""
        self._close(forwarded)
        run = forwarded.run
        if run is None or not run.is_in_flight:
            return
        run.held.clear()
        run.parts.clear()
        if run.ticket is not None or not (_may_have_effects(run) or run.passed):
            since_ms = self._group.scheduler.steady_ms() if run.moved_at is None else run.moved_at
            self._wait(forwarded, run)
            run.deadline = since_ms + self._group.patience_ms
        else:
            self._give_up(forwarded, run)

    def _give_up(self, forwarded: ForwardedClient, run: RequestGroup) -> None:
        """End a run with an unknown outcome."""
        self._settle(run)
        if run.passed:
            forwarded.client.kill()
            return
        logged = [writes(command) for command, _ in run.commands]
        unknown = OutcomeUnknown(UNKNOWN)
        self.unknown += sum(logged)
        if run.queue is not None:
            self._answer(forwarded, run, unknown)
        else:
            self._answer(forwarded, run, *(unknown if wrote else NOT_READ for wrote in logged))


def _may_have_effects(run: RequestGroup) -> bool:
    """Return whether a run must not simply be repeated. Even a read-only script may have ended a node."""
    return run.recorded > 0 or any(command.runs_lua for command, _ in run.commands)


def _select(client: Client, queue: TransactionQueue) -> None:
    """Select the database that a successful transaction has selected."""
    for command, args in queue.commands:
        if command.name == "SELECT":
            with contextlib.suppress(CommandError):
                client.db_index = database_index(args[1])
