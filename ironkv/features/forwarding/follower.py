"""Follower's side of forwarding: sends requests that only the leader can serve to the leader.

The setting on_follower_write = "forward" turns this on.

Each client has at most one run of requests in progress. A run is a pipeline's writes with the reads between
them, a single command that may block, or a transaction. Later requests wait in the client's queue and join
the next run.

    not sent, or refused     The next leader is asked, until `timeout_ms` is over.
    answered                 The client gets the reply once this node has applied the writes behind it. So
                             everything that the node answers itself agrees with it (`replication.barriers`).
    sent and not answered    When the connection or the leader is lost, the client gets the error that the
                             outcome is unknown. Only reads are sent again. Scripts are not, because the
                             script may have ended that leader.

A watch belongs to the session on the leader. If the session is lost, EXEC answers that a watched key has
changed. Commands of a transaction that concern this node (CLIENT, CONFIG, INFO …) run here, after the leader
has done the rest.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable
from functools import partial
from typing import Final

from ironkv.commands.acl.acl import check_setuser
from ironkv.commands.admin.config import password_and_rule, sets_shared
from ironkv.commands.arguments import database_index
from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.table import LOCAL, TABLE, WRITE, Args, Command, every, find
from ironkv.commands.transactions import EXEC, Unlogged
from ironkv.errors import UNKNOWN, CommandError, NotAvailable, OutcomeUnknown
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.forwarding.forwarded_client import ForwardedClient
from ironkv.features.forwarding.runs import CONFIG_SET, take_run, without_refusals, writes
from ironkv.features.tracking.tracked_client import TrackedClient, keys_read
from ironkv.features.transactions.parts import LocalCommand, Refusal
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.features.transactions.transactions import Transactions
from ironkv.features.transactions.watched_keys import Watching
from ironkv.replication import messages
from ironkv.replication.messages import Message
from ironkv.resp.replies import NULL_ARRAY, Reply, encode
from ironkv.resp.spans import items_of
from ironkv.server.client import Client
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.server.states import Step

SETUSER: Final = "ACL|SETUSER"
NUMBERS: Final = 1 << 62


class Forwarding(Feature):
    """Forwarding of this node's client requests while another node leads."""

    def __init__(self, server: Server, authorizer: Authorizer, transactions: Transactions) -> None:
        super().__init__(server)
        self._authorizer = authorizer
        self._transactions = transactions
        self._send = self.group.channel.send
        self._sessions: dict[int, ForwardedClient] = {}
        """Sessions by number, with or without a current run."""
        self._waiting: dict[ForwardedClient, None] = {}
        """Clients with a run that is not sent yet, or was refused."""
        self._leaving: set[str] = set()
        """Nodes that have announced their stop."""
        self._asked_of: str | None = None
        """The leader, once no other node has a run."""
        self.requests = self.unknown = 0
        """Number of requests sent to leaders, and of writes with an unknown outcome."""
        self._last_number = random.SystemRandom().randrange(NUMBERS)
        server.writes.to_leader = self._forward
        for command in every():
            if command.needs_leader or command.name == CONFIG_SET:
                server.loop.steps[command.name] = partial(self._run_local, server.loop.steps[command.name])
        transactions.elsewhere = self._take_transaction
        transactions.unwatched.subscribe(_unwatch)
        server.clients.was_reset.subscribe(_unwatch)
        self.group.channel.on(messages.FROM_LEADER, self._on_message)
        self.group.events.peer_lost.subscribe(self._on_peer_lost)
        self.group.events.role_changed.subscribe(self._poll)
        self.group.cron.every(0.0, self._poll)

    def __len__(self) -> int:
        return len(self._sessions)

    @property
    def waiting(self) -> int:
        """Return the number of clients with requests that wait for a leader."""
        return len(self._waiting)

    # -- requests from clients

    def _run_local(self, here: Step, client: Client, command: Command, args: Args) -> bool:
        """Forward a LOCAL command if only the leader can answer it. Otherwise run the step `here`."""
        is_for_leader = not self.group.leading and (command.needs_leader or sets_shared(args))
        if is_for_leader and client.state(TransactionQueue) is None:
            return self._forward(client, command, args)
        return here(client, command, args)

    def _forward(self, client: Client, command: Command, args: Args) -> bool:
        """Forward a request, together with the following ones that may join its run. This is a `Step`."""
        if client.pending:  # replies are owed from the time when this node led
            return False
        try:
            command, args = self._without_password(command, args)
        except CommandError as error:
            client.answer(error)
            return True
        forwarded = self._of(client)
        forwarded.queue, forwarded.blocks, forwarded.watches = None, command.blocks, command.name == "WATCH"
        run = take_run(client, command, args)
        self._begin(forwarded, run, run)
        return True

    def _take_transaction(self, client: Client, queue: TransactionQueue) -> bool:
        """Handle EXEC. Return False if this node can run the transaction itself."""
        forwarded, leading = client.state(ForwardedClient), self.group.leading
        watching = forwarded is not None and forwarded.watching
        lost = forwarded is not None and forwarded.watch_lost
        if lost or (watching if leading else client.state(Watching) is not None):
            self._transactions.discard(client)
            client.reply(NULL_ARRAY)
            return True
        if leading:
            return False
        if not (watching or WRITE in queue.routes or any(each.needs_leader for each, _ in queue.commands)):
            return False
        client.leave(TransactionQueue)
        forwarded = self._of(client)
        forwarded.queue, forwarded.blocks, forwarded.watches = queue, False, False
        forwarded.own = self._own(client, queue)
        ping = TABLE[b"PING"], [b"PING"]
        run = [ping if position in forwarded.own else each for position, each in enumerate(queue.commands)]
        self._begin(forwarded, run, queue.commands)
        return True

    def _own(self, client: Client, queue: TransactionQueue) -> dict[int, Unlogged]:
        """Return the commands of a transaction that this node answers, by position. The leader gets PING."""
        own: dict[int, Unlogged] = {}
        for position, (command, args) in enumerate(queue.commands):
            refusal = self._authorizer.refusal_at_exec(client, command, args)
            if refusal is None and command.name == SETUSER:  # the check replaces passwords by their hashes
                refusal = self.server.admission.complaint(command, args)
            if refusal is not None:
                own[position] = Refusal(refusal)
            elif command.route is LOCAL and not (command.any_node or command.needs_leader):
                own[position] = LocalCommand(self.server, client, command, args)
        return own

    def _without_password(self, command: Command, args: Args) -> tuple[Command, Args]:
        """Return the request without plain passwords, because links between nodes may be unencrypted.

        Raises CommandError if the request is invalid.
        """
        if command.name == SETUSER:
            check_setuser(args)
        elif command.name == CONFIG_SET and (found := password_and_rule(args)):
            password, args = found
            self._authorizer.accounts.remember_password(password)
            command = find(args)
        return command, args

    def _of(self, client: Client) -> ForwardedClient:
        return client.state(ForwardedClient) or client.enter(ForwardedClient(client, self._send, self._drop))

    def _begin(
        self, forwarded: ForwardedClient, run: list[tuple[Command, Args]], cached: list[tuple[Command, Args]]
    ) -> None:
        """Suspend a client, and send a run. The client may cache the replies to the commands `cached`."""
        client = forwarded.client
        forwarded.commands, forwarded.parts = run, []
        if client.state(TrackedClient) is not None:
            forwarded.cached_keys = keys_read(cached)
        self._renew_deadline(forwarded)
        future = ReplyFuture()
        future.waits = forwarded.blocks
        if forwarded.blocks:
            future.interrupt = partial(self._interrupt, forwarded)
        client.suspend(future)
        self._ask(forwarded)

    def _renew_deadline(self, forwarded: ForwardedClient) -> None:
        forwarded.deadline = self.group.scheduler.steady_ms() + self.group.timeout_ms

    def _interrupt(self, forwarded: ForwardedClient, reply: Reply) -> None:
        """End a blocking command, for CLIENT UNBLOCK."""
        if forwarded in self._waiting:  # no leader has it
            del self._waiting[forwarded]
            self._answer(forwarded, reply)
        elif forwarded.number:
            error = isinstance(reply, CommandError)
            self._send(forwarded.peer, [messages.UNBLOCK, forwarded.number, forwarded.run, error])

    # -- sending to the leader

    def _ask(self, forwarded: ForwardedClient) -> None:
        """Send the run to the leader. Without a connected leader, the run waits."""
        client, leader = forwarded.client, self.group.leader_to_ask()
        self._waiting.pop(forwarded, None)
        if self.group.leading:
            self._take_back(forwarded)
            return
        if leader is None or leader in self._leaving or not self.group.links.online(leader):
            self._waiting[forwarded] = None
            return
        flags: int = 0
        client_info: list[bytes | str] = []
        if not forwarded.number or forwarded.peer != leader:
            self._end_session(forwarded)
            if forwarded.watch_lost and forwarded.queue is not None:
                self._answer(forwarded, NULL_ARRAY)
                return
            self._last_number = forwarded.number = (self._last_number + 1) % NUMBERS
            self._sessions[forwarded.number] = forwarded
            forwarded.peer = leader
            flags = messages.NEW
        if flags or forwarded.user != client.user:
            forwarded.user = client.user
            client_info = [client.user, client.name, client.address]
        if forwarded.queue is not None:
            flags |= messages.TRANSACTION
        forwarded.run += 1
        forwarded.moved_at, forwarded.done = None, False
        self.requests += len(forwarded.commands)
        head = [messages.RUN, forwarded.number, forwarded.run, flags, client.db_index, client.proto]
        self._send(leader, [*head, client_info, [args for _, args in forwarded.commands]])

    def _take_back(self, forwarded: ForwardedClient) -> None:
        """Put the run back into the client's queue, because this node leads now."""
        if forwarded.queue is None:
            forwarded.client.put_back(*(args for _, args in forwarded.commands))
        else:
            forwarded.client.enter(forwarded.queue)
            forwarded.client.put_back([EXEC])
        forwarded.cached_keys = []
        self._finish_run(forwarded)

    def _finish_run(self, forwarded: ForwardedClient) -> None:
        """End the run and resume the client."""
        client = forwarded.client
        forwarded.commands, forwarded.queue, forwarded.blocks, forwarded.own = [], None, False, {}
        client.is_amid_reply = False
        client.resume()
        if forwarded.cached_keys and (tracked := client.state(TrackedClient)) is not None:
            tracked.distrust(forwarded.cached_keys)
        forwarded.cached_keys = []

    def _answer(self, forwarded: ForwardedClient, *replies: Reply) -> None:
        for reply in replies:
            forwarded.client.answer(reply)
        if forwarded.queue is not None:
            forwarded.watching = forwarded.watch_lost = False
        self._finish_run(forwarded)

    def _end_session(self, forwarded: ForwardedClient) -> None:
        if forwarded.number:
            self._sessions.pop(forwarded.number, None)
            self._send(forwarded.peer, [messages.CLOSE, forwarded.number])
            forwarded.drop_session()

    # -- replies from the leader

    def _on_message(self, peer: str, message: Message) -> None:
        """Handle a message from a leader. Raises ValueError or TypeError if it is malformed."""
        kind, number, *rest = message
        if kind == messages.LEAVING:
            self._leaving.add(peer)
            self._send(peer, [messages.LEFT, 0])
            return
        forwarded = self._sessions.get(number)
        if forwarded is None or forwarded.peer != peer:
            return
        if kind == messages.CLOSED:
            self._closed(forwarded)
        elif not forwarded.count or rest[0] != forwarded.run:
            return
        elif kind == messages.PART:
            forwarded.client.is_amid_reply = not forwarded.own
            self._once_applied(forwarded, lambda: self._part(forwarded, *rest[1:]))
        elif kind == messages.DONE:
            forwarded.done = True
            self._once_applied(forwarded, lambda: self._done(forwarded, *rest[1:]))
        elif kind == messages.REFUSED:
            self._end_session(forwarded)
            self._waiting[forwarded] = None

    def _once_applied(self, forwarded: ForwardedClient, work: Callable[[], None]) -> None:
        """Handle replies in order, once this node has applied the writes that they answer."""
        if not forwarded.held and not any(writes(command) for command, _ in forwarded.commands):
            work()
            return
        forwarded.held.append(work)
        if len(forwarded.held) == 1:
            self.server.barriers.here(lambda: self._applied(forwarded))

    def _applied(self, forwarded: ForwardedClient) -> None:
        if forwarded.client.lost:
            forwarded.held.clear()
            return
        forwarded.held.popleft()()
        if forwarded.held:
            self.server.barriers.here(lambda: self._applied(forwarded))

    def _part(self, forwarded: ForwardedClient, data: bytes) -> None:
        forwarded.unacknowledged += len(data)
        if forwarded.own:
            forwarded.parts.append(data)
        else:
            forwarded.client.answer_encoded(data)
            forwarded.client.flush()
        forwarded.on_drain(forwarded.client)

    def _done(self, forwarded: ForwardedClient, refused: int, data: bytes) -> None:
        client = forwarded.client
        if forwarded.blocks:  # the command may have blocked for a long time
            self._renew_deadline(forwarded)
        if refused and self.group.scheduler.steady_ms() < forwarded.deadline:
            head = without_refusals(data, refused)
            if head is not None:
                if head:
                    client.answer_encoded(head)
                    client.schedule_flush()
                if forwarded.queue is None:
                    del forwarded.commands[:-refused]
                elif forwarded.watching:
                    self._answer(forwarded, NULL_ARRAY)
                    return
                self._waiting[forwarded] = None
                self.group.wake()
                return
        client.answer_encoded(self._completed(forwarded, data))
        forwarded.watching |= forwarded.watches
        if forwarded.queue is not None:
            forwarded.watching = False
            if data[:1] == b"*" and data[1:2] != b"-":
                _select(client, forwarded.queue)
        self._finish_run(forwarded)

    def _completed(self, forwarded: ForwardedClient, data: bytes) -> bytes:
        """Return all replies of the run. In a transaction, this node's own commands run now."""
        data = b"".join([*forwarded.parts, data])
        if not forwarded.own or data[:1] != b"*" or data[1:2] == b"-":
            return data
        items, proto = items_of(data), forwarded.client.proto
        for position, own in forwarded.own.items():
            items[position] = encode(own.answer(self.keyspace.database(0), 0), proto)
        return b"*%d\r\n%b" % (len(items), b"".join(items))

    def _closed(self, forwarded: ForwardedClient) -> None:
        self._sessions.pop(forwarded.number, None)
        forwarded.drop_session()
        if forwarded.count and not forwarded.done:
            forwarded.client.kill()

    # -- changes of the leader

    def _poll(self) -> None:
        """Send waiting runs if there is a leader."""
        if not (self._sessions or self._waiting):
            return
        now = self.group.scheduler.steady_ms()
        for forwarded in [*self._waiting]:
            if now >= forwarded.deadline:
                del self._waiting[forwarded]
                self._answer(forwarded, *[self.group.redirects.no_quorum()] * forwarded.count)
            else:
                self._ask(forwarded)
        if self.group.leader_to_ask() != self._asked_of:
            self._end_lost_requests(self.group.leader_to_ask(), now)

    def _end_lost_requests(self, leader: str | None, now: float) -> None:
        """Give up runs that a former leader has not answered within `timeout_ms`."""
        timeout_ms = self.group.timeout_ms
        strays = [
            forwarded
            for forwarded in self._sessions.values()
            if forwarded.peer != leader
            and forwarded.count
            and not forwarded.done
            and forwarded not in self._waiting
        ]
        self._asked_of = None if strays else leader
        for forwarded in strays:
            if forwarded.moved_at is None:
                forwarded.moved_at = now
            elif now > forwarded.moved_at + timeout_ms:
                self._give_up(forwarded)

    def _on_peer_lost(self, peer: str) -> None:
        """End the sessions on a node after its connection broke.

        Their runs may or may not have been executed.
        """
        self._leaving.discard(peer)
        for forwarded in [forwarded for forwarded in self._sessions.values() if forwarded.peer == peer]:
            if forwarded.count and not forwarded.done and forwarded not in self._waiting:
                self._give_up(forwarded)
            else:
                self._end_session(forwarded)

    def leave(self) -> None:
        """Stop reading requests of this node's clients, because the node is about to stop."""
        for client in self.server.clients.by_id.values():
            client.pause_reading("stopping")

    @property
    def idle(self) -> bool:
        """Return whether all requests are answered after `leave`, except for blocked ones."""
        clients = self.server.clients.by_id.values()
        return not any(each.busy and not each.blocked for each in clients)

    def _drop(self, forwarded: ForwardedClient) -> None:
        """Drop the run and the session of a client that has disconnected."""
        self._waiting.pop(forwarded, None)
        self._end_session(forwarded)

    def _give_up(self, forwarded: ForwardedClient) -> None:
        """End a run with an unknown outcome. Repeat it if it only reads."""
        self._end_session(forwarded)
        if forwarded.client.is_amid_reply or forwarded.held or forwarded.parts:  # only a part has arrived
            forwarded.client.kill()
            return
        logged = [writes(command) for command, _ in forwarded.commands]
        if not any(logged) and not any(command.runs_lua for command, _ in forwarded.commands):
            self._renew_deadline(forwarded)
            self._waiting[forwarded] = None
            return
        unknown = OutcomeUnknown(UNKNOWN)
        self.unknown += sum(logged)
        if forwarded.queue is not None:
            self._answer(forwarded, unknown)
        else:
            nothing = NotAvailable("CLUSTERDOWN the leader was lost before this was read")
            self._answer(forwarded, *(unknown if wrote else nothing for wrote in logged))


def _unwatch(client: Client) -> None:
    if (forwarded := client.state(ForwardedClient)) is not None:
        forwarded.unwatch()


def _select(client: Client, queue: TransactionQueue) -> None:
    """Select the database that a successful transaction has selected."""
    for command, args in queue.commands:
        if command.name == "SELECT":
            with contextlib.suppress(CommandError):
                client.db_index = database_index(args[1])
