"""Decides which pipelined requests a follower forwards to the leader together, as one *request group*.

A client has only one request group in flight. If each request were sent alone, a pipeline of 100 SETs would
cost 100 round trips to the leader, and 100 log entries. The following pipeline is sent as two groups, because
the follower itself must answer the SELECT between them:

    SET a 1, GET a, MULTI, INCR b, EXEC | SELECT 1 | SET c 1

A PUBLISH joins a group, too. The follower could answer it, but it must wait for the earlier writes in any
case.

The requests that join a group are taken directly from the client's queue. They bypass the request loop, whose
checks (*gates*) might reject or delay them, for example for missing permissions. So a request joins only if
`RequestLoop.preview` confirms that it would pass all gates. The first request that would not pass ends the
group, and stays in the queue. A transaction joins only as a whole: its EXEC must have arrived, and each of
its commands must be one that would simply be queued.
"""

from collections.abc import Iterator
from typing import Final

from ironkv.features.forwarding.forwarded_client import ForwardedClient
from ironkv.features.forwarding.requests import ForwardedCommand, ForwardedRequest, ForwardedTransaction
from ironkv.features.pubsub.subscriptions import ForwardedMessage
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.features.transactions.transactions import Transactions
from ironkv.features.transactions.watched_keys import Watching
from ironkv.server.client import Client, ReplyMode
from ironkv.server.server import Server
from ironkv.state.commands.table import LOCAL, TABLE, Args, Command
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.commands.transactions import EXEC
from ironkv.state.tables.sessions import GROUP_MAX

MULTI: Final = b"MULTI"
REQUESTS_MAX: Final = GROUP_MAX
"""Maximum number of requests in a request group. The leader would refuse those beyond (`DividedGroup`)."""

HAS_PASSWORD: Final = OwnTrait("has_password")
"""Marks a write that may contain a password, which must be hashed or encrypted before it is forwarded."""


class Grouping:
    """Rules by which the requests in a client's queue join the one that is being forwarded."""

    def __init__(self, server: Server, transactions: Transactions) -> None:
        self._loop = server.loop
        self._command_stats = server.command_stats
        self._transactions = transactions

    def take_following(self, client: Client, first: ForwardedRequest) -> list[ForwardedRequest]:
        """Remove and return the requests that join `first`, which is the client's current request."""
        # CLIENT REPLY drops the replies of a request group as a whole, and could not drop single ones.
        if not client.queued or client.reply_mode is not ReplyMode.ON:
            return []
        takes_transactions = self._may_group_transactions(client)
        if _goes_alone(first) or (isinstance(first, ForwardedTransaction) and not takes_transactions):
            return []
        taken: list[ForwardedRequest] = []
        count = 0
        last = first
        upcoming = client.upcoming()
        while len(taken) < REQUESTS_MAX - 1 and (args := next(upcoming, None)) is not None:
            # No transaction joins behind a change of users. If ACL SETUSER forbids INCR, a following MULTI,
            # INCR a, SET b 1, EXEC must fail as a whole. Within the same request group, the leader would
            # refuse only the INCR, as it does if a user changes between MULTI and EXEC.
            takes_transactions = takes_transactions and not _changes_users(last)
            if (command := self._loop.preview(client, args, _may_join)) is not None:
                last = ForwardedCommand(command, args)
                count += 1
                if command.publishes:
                    client.enter(ForwardedMessage())
            elif takes_transactions and (transaction := self._transaction(client, args, upcoming)):
                last = transaction
                count += len(transaction.commands) + 2
            else:
                break
            taken.append(last)
        client.skip(count)
        return taken

    def _may_group_transactions(self, client: Client) -> bool:
        """Return whether a transaction of this client may share a request group with other requests."""
        # A transaction may turn out not to join after the gates have seen its first commands, for example
        # because the EXEC has not arrived yet. The loop then shows these commands to the gates again, and a
        # gate that remembers requests would see them twice.
        if any(gate.remembers for gate in client.gates):
            return False
        # A watch is lost with the leader that has it, and EXEC must then answer null. The forwarder does that
        # only for a transaction that is alone in its request group. Any other would go to the next leader,
        # and run there without the watch.
        forwarded = client.state(ForwardedClient)
        if forwarded is not None and (forwarded.watching or forwarded.watch_lost):
            return False
        return client.state(Watching) is None

    def _transaction(
        self, client: Client, first: Args, upcoming: Iterator[Args]
    ) -> ForwardedTransaction | None:
        """Return the transaction that `first` begins and `upcoming` continues, or None if none can join."""
        multi = self._loop.preview(client, first, lambda command: command is TABLE[MULTI])
        if multi is None:
            return None
        queue = self._transactions.queue_of([])
        try:
            client.enter(queue)  # some gates decide differently within a transaction
            is_complete = self._fill(client, queue, upcoming)
        finally:
            client.leave(TransactionQueue)
        if not is_complete:
            return None
        if LOCAL in queue.routes:  # only messages may join
            client.enter(ForwardedMessage())
        self._command_stats.took(client, multi, first, 0)
        return ForwardedTransaction(queue, queue.commands)

    def _fill(self, client: Client, queue: TransactionQueue, upcoming: Iterator[Args]) -> bool:
        """Queue the requests up to the next EXEC. Return whether all of them and that EXEC have passed."""
        for args in upcoming:
            if args[0].upper() == EXEC:
                return self._loop.preview(client, args, lambda command: True) is not None
            command = self._loop.preview(client, args, _may_join, up_to=queue)
            if command is None or self._transactions.add(client, queue, command, args) is not None:
                return False
        return False


def _may_join(command: Command) -> bool:
    """Return whether requests of a command can go to the leader as they are, behind other requests."""
    if command.route is LOCAL and not command.publishes:  # this node answers it
        return False
    if HAS_PASSWORD in command.own_traits:  # the password must be hashed before it leaves this node
        return False
    return not (command.blocks or command.name == "EXEC")


def _goes_alone(first: ForwardedRequest) -> bool:
    """Return whether the requests behind this one must wait for its reply."""
    if isinstance(first, ForwardedCommand):
        return first.command.blocks or first.command.route is LOCAL
    # A LOCAL command, such as SELECT, may change the connection state on which later requests depend.
    return bool(first.answered_here) or first.queue.has_local


def _changes_users(request: ForwardedRequest) -> bool:
    if isinstance(request, ForwardedCommand):
        return request.command.changes_users
    return request.queue.changes_users


def without_refusals(data: bytes, refused: int) -> bytes | None:
    """Remove the last `refused` replies from the RESP-encoded replies in `data`, and return the rest.

    Return None if the removed replies are not all errors. For example, +OK, -TRYAGAIN, -TRYAGAIN with
    `refused` = 2 becomes +OK. An error is always a single line, so the earlier replies need not be parsed.
    """
    lines = data.rsplit(b"\r\n", refused + 1)  # [all earlier replies,] each refusal, and b"" behind the last
    refusals = lines[-1 - refused : -1]
    if len(refusals) != refused or not all(line.startswith(b"-") for line in refusals):
        return None
    earlier = lines[: -1 - refused]
    return earlier[0] + b"\r\n" if earlier else b""
