"""Follower's side of forwarding: sends requests that only the leader can serve to the leader.

The setting on_follower_write = "forward" turns this on.

Each client has at most one run of requests in progress. A run is a pipeline's writes with the reads between
them, a single command that may block, or a transaction. Later requests wait in the client's queue and join
the next run.

`forwarder` takes a run to the leader. Commands of a transaction that concern this node (CLIENT, CONFIG,
INFO …) run here, after the leader has done the rest.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from ironkv.errors import CommandError
from ironkv.features.acl.authorization import Authorizer
from ironkv.features.forwarding.forwarded_client import ForwardedClient, RequestGroup
from ironkv.features.forwarding.forwarder import Forwarder
from ironkv.features.forwarding.grouping import CONFIG_SET, may_forward, take_group
from ironkv.features.forwarding.handover import Handover, tried_here
from ironkv.features.tracking.tracked_client import TrackedClient, keys_read
from ironkv.features.transactions.parts import LocalCommand, Refusal
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.features.transactions.transactions import Transactions
from ironkv.features.transactions.watched_keys import Watching
from ironkv.resp.replies import NULL_ARRAY
from ironkv.server.client import Client
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.server.states import Step
from ironkv.state.commands.acl.acl import check_setuser
from ironkv.state.commands.admin.config import password_and_rule, sets_shared
from ironkv.state.commands.costs.meter import ReadMeter
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import LOCAL, TABLE, WRITE, Args, Command, every, find
from ironkv.state.commands.transactions import Unlogged

SETUSER: Final = "ACL|SETUSER"


class Forwarding(Feature):
    """Forwarding of this node's client requests while another node leads."""

    def __init__(self, server: Server, authorizer: Authorizer, transactions: Transactions) -> None:
        super().__init__(server)
        self._authorizer = authorizer
        self._transactions = transactions
        self.forwarder = Forwarder(server)
        Handover(server, self.forwarder, self._run_of_transaction)
        server.writes.to_leader = self._forward
        for command in every():
            if command.needs_leader or command.name == CONFIG_SET:
                server.loop.steps[command.name] = partial(self._run_local, server.loop.steps[command.name])
        transactions.elsewhere = self._take_transaction
        transactions.unwatched.subscribe(_unwatch)
        server.clients.was_reset.subscribe(_unwatch)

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
        if not may_forward(client):
            command.usage.rejected += 1
            client.reply(self.server.writes.not_leader(client, command, args))
            return True
        try:
            command, args = self._without_password(command, args)
        except CommandError as error:
            client.answer(error)
            return True
        tried_in = tried_here(client)  # first: the gate forgets it when it sees the following request
        commands = take_group(client, command, args)
        self._begin(
            client, RequestGroup(commands, client.db_index, client.resume, tried_in=tried_in), commands
        )
        return True

    def _take_transaction(self, client: Client, queue: TransactionQueue) -> bool:
        """Handle EXEC. Return False if this node can run the transaction itself."""
        forwarded = client.state(ForwardedClient)
        leading = self.group.leading
        watching = forwarded is not None and forwarded.watching
        lost = forwarded is not None and forwarded.watch_lost
        if lost or (watching if leading else client.state(Watching) is not None):
            self._transactions.discard(client)
            client.reply(NULL_ARRAY)
            return True
        if leading or not may_forward(client):
            return False
        if not (watching or WRITE in queue.routes or any(each.needs_leader for each, _ in queue.commands)):
            return False
        client.leave(TransactionQueue)
        run = self._run_of_transaction(client, queue.commands, client.db_index, client.resume)
        self._begin(client, run, queue.commands)
        return True

    def _run_of_transaction(
        self,
        client: Client,
        commands: list[tuple[Command, Args]],
        database: int,
        finished: Callable[[], None],
    ) -> RequestGroup:
        queue = self._transactions.queue_of(commands)
        own = self._own(client, queue)
        ping = (TABLE[b"PING"], [b"PING"])
        sent = [ping if position in own else each for position, each in enumerate(commands)]
        return RequestGroup(sent, database, finished, queue, own)

    def _own(self, client: Client, queue: TransactionQueue) -> dict[int, Unlogged]:
        """Return the commands of a transaction that this node answers, by position. The leader gets PING."""
        own: dict[int, Unlogged] = {}
        meter = ReadMeter(self.server.admission.limits)
        for position, (command, args) in enumerate(queue.commands):
            refusal = self._authorizer.refusal_at_exec(client, command, args)
            if refusal is None and command.name == SETUSER:  # the check replaces passwords by their hashes
                refusal = self.server.admission.complaint(command, args)
            if refusal is not None:
                own[position] = Refusal(refusal)
            elif command.route is LOCAL and not (command.any_node or command.needs_leader):
                own[position] = LocalCommand(self.server, client, command, args, meter)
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

    def _begin(self, client: Client, run: RequestGroup, cached: list[tuple[Command, Args]]) -> None:
        """Suspend a client, and send a run. The client may cache the replies to the commands `cached`."""
        forwarded = self.forwarder.state_of(client)
        future = ReplyFuture()
        if client.state(TrackedClient) is not None:
            run.cached_keys = keys_read(cached)
        future.waits = run.blocks
        if run.blocks:
            future.interrupt = partial(self.forwarder.unblock, forwarded, run)
        client.suspend(future)
        self.forwarder.begin(forwarded, run)

    def leave(self) -> None:
        """Stop reading requests of this node's clients, because the node is about to stop."""
        for client in self.server.clients.by_id.values():
            client.pause_reading("stopping")

    @property
    def idle(self) -> bool:
        """Return whether all requests are answered after `leave`, except for blocked ones."""
        clients = self.server.clients.by_id.values()
        return not any(each.busy and not each.blocked for each in clients)


def _unwatch(client: Client) -> None:
    if (forwarded := client.state(ForwardedClient)) is not None:
        forwarded.unwatch()
