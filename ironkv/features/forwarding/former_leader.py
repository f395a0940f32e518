"""Forwards the unfinished writes of a node's own clients after that node has lost the leadership.

The leader collects writes in *batches*, each of which becomes one log entry. A write or a transaction in a
batch is an *item*. Suppose that a client has sent `INCR a` to the leader, and the leader is replaced before
the batch with that INCR is committed. The former leader later learns from the log what has become of the
batch (`replication.writes.in_flight`):

- The batch was committed after all. The node applies it as usual, and so has the reply. Unlike a follower, it
  need not ask the new leader for a stored reply.
- The batch will never be committed, and is *refused*. Instead of giving the client an error, this module
  takes the INCR out of the batch, and forwards it to the new leader as a follower would.

Until the INCR is answered, the client's later requests wait, so that they cannot overtake it.

A request is not retried after two leaders have failed while running it, because it may be the cause
(`request_rules.retry_limit`). This node has lost the leadership while it had the request, so it counts as the
first of these two leaders.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from ironkv.errors import ReplyError
from ironkv.features.blocking.waiter import Waiter
from ironkv.features.forwarding.forwarded_client import RequestGroup
from ironkv.features.forwarding.forwarder import Forwarder
from ironkv.features.forwarding.grouping import REQUESTS_MAX
from ironkv.features.forwarding.requests import ForwardedCommand, ForwardedRequest, ForwardedTransaction
from ironkv.features.tracking.tracked_client import CachedRead, ForwardedReads, TrackedClient
from ironkv.replication.writes.batch import TAKEN, Batch, ReplyReceiver
from ironkv.request_rules.retry_limit import NO_TERMS, Terms
from ironkv.resp.replies import NULL_ARRAY
from ironkv.server.client import Client, ReplyMode
from ironkv.server.console_client import ConsoleClient
from ironkv.server.server import Server
from ironkv.server.states import Gate, State, Verdict
from ironkv.server.writes import FutureReceiver
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.machine.items import BatchItem, Deferred, Item, Transaction

type TransactionMaker = Callable[[Client, list[tuple[Command, Args]]], ForwardedTransaction | ReplyError]
"""(client, queued commands) -> the transaction as it is forwarded, or the error that aborts it."""


class OwedByFormerLeader(Gate):
    """Gate that delays a client's new requests until those from before the step-down are answered."""

    survives_reset = True
    remembers = True

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if client.pending:
            return lambda *_: False  # an executor that waits until the client is owed nothing
        client.leave(OwedByFormerLeader)
        return command


class TriedByFormerLeader(Gate):
    """Marks a client whose blocking command or no-op this node was running when it lost the leadership.

    The command, such as a BLPOP, goes back into the client's queue, and is then forwarded like a new request.
    This node must still count as the first of the command's two failed leaders, so the mark stores the Raft
    term in which this node led.

    The mark applies to that one command. It is a `Gate`, a check that sees each of the client's requests,
    only so that it can remove itself when the next request arrives.
    """

    remembers = True

    def __init__(self, term: int) -> None:
        self.term = term
        self._request: Args | None = None

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if self._request is None:
            self._request = args
        elif args is not self._request:
            client.leave(TriedByFormerLeader)
        return command


def tried_here(client: Client) -> Terms:
    """Return the term in which this node attempted the client's current request as leader, if it did."""
    gate = client.state(TriedByFormerLeader)
    return NO_TERMS if gate is None else frozenset([gate.term])


@dataclass(slots=True, eq=False)
class _TakenItems(State):
    """Items of one client that were taken out of refused batches."""

    survives_reset = True

    client: Client
    term: int
    """Term in which this node attempted them as leader."""
    batch: Batch
    """The items, each preceded by the index of its database: [0, item, 0, item].

    This batch is never proposed. It is a `Batch` only so that it can serve as the client's newest batch.
    `Client.reply` then appends any later reply to it, which keeps the replies in order.
    """
    position: int = 0
    """Position in `batch.items` of the first item that is not forwarded or answered yet."""

    def on_leave(self, client: Client) -> None:
        self.batch.release()
        if client.batch is self.batch:  # nothing delivers its replies now, even if this node leads again
            client.end_observing()


class FormerLeader:
    """Forwards the requests of this node's own clients that were in refused batches."""

    def __init__(self, server: Server, forwarder: Forwarder, transaction_of: TransactionMaker) -> None:
        self._group = server.group
        self._clients = server.clients.by_id
        self._forwarder = forwarder
        self._transaction_of = transaction_of
        self._led_term = 0
        """Last term in which this node was the leader."""
        self._group.events.role_changed.subscribe(self._on_role_change)
        self._group.events.stepped_down.subscribe(self._on_step_down)
        self._group.events.refused.subscribe(self._on_refused)
        server.writes.noops.on_failed_round.provide(
            lambda client, term: client.enter(TriedByFormerLeader(term))
        )

    def _on_role_change(self) -> None:
        if self._group.leading:
            self._led_term = self._group.driver.core.term

    def _on_step_down(self) -> None:
        for client in self._clients.values():
            if client.pending:
                client.enter(OwedByFormerLeader())

    def _on_refused(self, batches: list[Batch]) -> None:
        """Take the items of this node's clients out of batches that were certainly not applied."""
        owed = Counter[ReplyReceiver]()
        for batch in batches:
            for owner, count in zip(batch.owners, batch.counts, strict=True):
                owed[owner] += count
        term = batches[0].term or self._led_term  # a batch that was never proposed has no term
        for owner in owed:
            if isinstance(owner, Waiter) and not (owner.queued or owner.future.done):
                owner.client.enter(TriedByFormerLeader(term))  # `Blocking.resolve` puts the request back

        taken: dict[ReplyReceiver, _TakenItems] = {}
        for owner, count in owed.items():
            if (client := self._client_of(owner, count)) is not None:
                taken[owner] = _TakenItems(client, term, Batch())
        for batch in batches:
            for owner, item, selected in batch.owned():
                if owner in taken:
                    database = item.database if isinstance(item, Deferred) else selected
                    taken[owner].batch.items.extend((database, item))
            batch.owners[:] = [TAKEN if owner in taken else owner for owner in batch.owners]

        for owner, items in taken.items():
            client = items.client
            if isinstance(owner, FutureReceiver):  # the client is now owed that reply itself
                owner.release()
                client.pending += 1
                client.resume()
            client.batch = items.batch
            client.enter(items)
            client.enter(OwedByFormerLeader())
            self._group.scheduler.call_later(0, partial(self._continue, items))

    def _client_of(self, owner: ReplyReceiver, count: int) -> Client | None:
        """Return the client to which `owner` belongs if its refused writes may be forwarded, or else None.

        `owner` is the receiver of the replies to `count` refused items. They may be forwarded only if the
        client has no other unanswered request. Suppose that `SET k 1` was refused, while the client's later
        `SET k 2` may still be committed. If the first SET were forwarded, k could end up as 1.
        """
        client = owner.origin
        if not isinstance(client, Client) or not client.is_listed:
            return None
        # The proxy or the follower that has sent these requests retries them itself.
        if client.in_session or client.is_proxied:
            return None
        # A forwarded request runs as a user, and no user has the console's permissions.
        if isinstance(client, ConsoleClient):
            return None
        if owner is client:
            is_owed_nothing_else = client.pending == count
        else:
            is_owed_nothing_else = type(owner) is FutureReceiver and not client.pending
        return client if is_owed_nothing_else else None

    def _continue(self, taken: _TakenItems) -> None:
        """Forward the next request group of the taken items, or release the items after the last group."""
        client = taken.client
        request_group = self._next_group(taken)
        if request_group is None:
            client.pending_bytes = 0
            taken.batch.release()
        else:
            if (tracked := client.state(TrackedClient)) is not None:
                reads = [(CachedRead(command, tracked), args) for command, args in request_group.commands]
                request_group.cached_reads = ForwardedReads(reads)
            request_group.tried_in = frozenset([taken.term])
            self._forwarder.begin(self._forwarder.state_of(client), request_group)
        client.schedule_flush()
        self._group.wake()

    def _next_group(self, taken: _TakenItems) -> RequestGroup | None:
        """Return the next request group to forward, or None. Answer earlier items that need no leader."""
        client = taken.client
        items = taken.batch.items
        database = 0
        while taken.position < len(items) and not client.lost:
            item = items[taken.position]
            taken.position += 1
            if isinstance(item, int):
                database = item
                continue
            source = _source_of(item)
            if isinstance(source, list):
                requests = [source]
                if client.reply_mode is ReplyMode.ON:
                    requests += _take_following(taken, database)
                finished = partial(self._finished, taken, len(requests))
                members: list[ForwardedRequest] = [ForwardedCommand(find(args), args) for args in requests]
                return RequestGroup(members, database, finished)
            assert isinstance(item, Item)
            if source is None:  # a reply that has only waited for its turn
                client.answer(item.reply(None))
            elif source.queued is None:  # a transaction whose watch was lost with this node's term
                client.answer(NULL_ARRAY)
            elif isinstance(transaction := self._transaction_of(client, source.queued), ReplyError):
                client.answer(transaction)
            else:
                return RequestGroup([transaction], database, partial(self._finished, taken, 1))
            client.pending -= 1
        return None

    def _finished(self, taken: _TakenItems, count: int) -> None:
        """Continue after a request group with `count` requests is answered."""
        taken.client.pending -= count
        self._group.scheduler.call_later(0, partial(self._continue, taken))
        taken.client.schedule_flush()


def _source_of(item: BatchItem) -> Args | Transaction | None:
    """Return the request or the transaction from which an item was made, or None if there is none."""
    if isinstance(item, Item):
        return item.source
    return item if isinstance(item, list) else None


def _take_following(taken: _TakenItems, database: int) -> list[Args]:
    """Take the next items as long as they are plain requests for this database, and return the requests."""
    items = taken.batch.items
    requests: list[Args] = []
    while taken.position + 1 < len(items) and len(requests) < REQUESTS_MAX - 1:
        if items[taken.position] != database:
            break
        source = _source_of(items[taken.position + 1])
        if not isinstance(source, list):
            break
        requests.append(source)
        taken.position += 2
    return requests
