"""Handover: a node that has lost the lead passes its clients' refused requests to the next leader.

Such a client is owed replies by batches that were certainly not applied (`replication.in_flight`). Their
items become runs, one after the other, and the client is owed the same replies meanwhile. So clients of the
leader need no session: only the log decides about their writes, until these turn out not to have happened.

One of these requests may have stalled this node until it was replaced. So this node counts as the first
leader that was lost while running them (`ironkv.repetition`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from ironkv.features.blocking.waiter import Waiter
from ironkv.features.forwarding.forwarded_client import RequestGroup
from ironkv.features.forwarding.forwarder import Forwarder
from ironkv.features.forwarding.grouping import REQUESTS_MAX, may_forward
from ironkv.features.tracking.tracked_client import CachedRead, TrackedClient, keys_read
from ironkv.repetition import NO_TERMS, Terms
from ironkv.replication.batch import TAKEN, Batch, ReplyReceiver
from ironkv.resp.replies import NULL_ARRAY
from ironkv.server.client import Client
from ironkv.server.console_client import ConsoleClient
from ironkv.server.server import Server
from ironkv.server.states import Gate, Verdict
from ironkv.server.writes import FutureReceiver
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.machine.items import Deferred, Item

RunOf: TypeAlias = Callable[[Client, list[tuple[Command, Args]], int, Callable[[], None]], RequestGroup]
"""(client, commands of a transaction, database, what follows its reply) -> its run."""


class OwedByFormerLeader(Gate):
    """Gate of a client that was owed replies when this node lost the lead. No request may overtake these."""

    survives_reset = remembers = True

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if client.pending:
            return lambda *_: False
        client.leave(OwedByFormerLeader)
        return command


class TriedByFormerLeader(Gate):
    """Gate of a client whose blocking command was in its first attempt when this node lost the lead.

    The command runs again as the client's next request. The gate remembers the term until another follows.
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
    """Return the term in which this node has tried the client's current request as leader, if it has."""
    gate = client.state(TriedByFormerLeader)
    return NO_TERMS if gate is None else frozenset([gate.term])


class Handover:
    """Handover of the requests of this node's own clients."""

    def __init__(self, server: Server, forwarder: Forwarder, run_of_transaction: RunOf) -> None:
        self._group = server.group
        self._clients = server.clients.by_id
        self._forwarder = forwarder
        self._run_of_transaction = run_of_transaction
        self._led_term = 0
        """Last term in which this node was the leader."""
        self._group.events.role_changed.subscribe(self._on_role_change)
        self._group.events.stepped_down.subscribe(self._on_step_down)
        self._group.events.refused.subscribe(self._on_refused)

    def _on_role_change(self) -> None:
        if self._group.leading:
            self._led_term = self._group.driver.core.term

    def _on_step_down(self) -> None:
        for client in self._clients.values():
            if client.pending:
                client.enter(OwedByFormerLeader())

    def _on_refused(self, batches: list[Batch]) -> None:
        """Take the items of each client that is owed nothing else. No later write has overtaken these."""
        owed = Counter[ReplyReceiver]()
        for batch in batches:
            for owner, count in zip(batch.owners, batch.counts, strict=True):
                owed[owner] += count
        term = batches[0].term or self._led_term  # a batch that was never proposed has no term
        for owner in owed:
            if isinstance(owner, Waiter) and not (owner.queued or owner.future.done):
                owner.client.enter(TriedByFormerLeader(term))  # `Blocking.resolve` puts the request back
        taken = {
            owner: (client, Batch()) for owner in owed if (client := self._client_of(owner, owed[owner]))
        }
        for batch in batches:
            for owner, item, database in batch.owned():
                if owner in taken:
                    taken[owner][1].items += item.database if isinstance(item, Deferred) else database, item
            batch.owners[:] = [TAKEN if owner in taken else owner for owner in batch.owners]
        for owner, (client, rest) in taken.items():
            if owner is not client:
                client.pending += 1
                client.resume()
            client.batch = rest  # a reply that becomes known meanwhile joins it (`Client.reply`)
            client.enter(OwedByFormerLeader())
            self._group.scheduler.call_later(0, partial(self._continue, client, rest, term, 0))

    def _client_of(self, owner: ReplyReceiver, count: int) -> Client | None:
        """Return the client whose items can be taken if `owner` is owed `count` of them, else None."""
        client = owner.origin
        if not isinstance(client, Client) or self._clients.get(client.id) is not client or client.recorder:
            return None
        if isinstance(client, ConsoleClient):  # no user has its permissions
            return None
        if not may_forward(client):
            return None
        if owner is client:
            return client if client.pending == count else None
        return client if type(owner) is FutureReceiver and not client.pending else None

    def _continue(self, client: Client, rest: Batch, term: int, at: int) -> None:
        """Answer the items of `rest`, which are from `term`, from position `at` to the end of a run."""
        database = 0
        while at < len(rest.items) and not client.lost:
            item = rest.items[at]
            at = at + 1
            if isinstance(item, int):
                database = item
                continue
            source = item.source if isinstance(item, Item) else item
            if isinstance(source, list):
                requests = [source, *(_joining(rest, at, database) if client.replies == "on" else ())]
                at += 2 * (len(requests) - 1)
                finished = partial(self._finished, client, rest, term, at, len(requests))
                run = RequestGroup([(find(args), args) for args in requests], database, finished)
            elif source is not None and source.queued is not None:
                finished = partial(self._finished, client, rest, term, at, 1)
                run = self._run_of_transaction(client, source.queued, database, finished)
            else:
                assert isinstance(item, Item)
                client.answer(item.reply(None) if source is None else NULL_ARRAY)  # its watch is lost
                client.pending -= 1
                continue
            if (tracked := client.state(TrackedClient)) is not None:
                run.cached_keys = keys_read((CachedRead(each, tracked), args) for each, args in run.commands)
            run.tried_in = frozenset([term])
            self._forwarder.begin(self._forwarder.state_of(client), run)
            break
        else:
            client.pending_bytes = 0
            rest.items = []
        client.schedule_flush()
        self._group.wake()

    def _finished(self, client: Client, rest: Batch, term: int, at: int, count: int) -> None:
        client.pending -= count
        self._group.scheduler.call_later(0, partial(self._continue, client, rest, term, at))
        client.schedule_flush()


def _joining(rest: Batch, at: int, database: int) -> list[Args]:
    """Return the requests from position `at` on that can share a run in this database."""
    found: list[Args] = []
    while at + 1 < len(rest.items) and rest.items[at] == database and len(found) < REQUESTS_MAX - 1:
        item = rest.items[at + 1]
        source = item.source if isinstance(item, Item) else item
        if not isinstance(source, list):
            break
        found.append(source)
        at += 2
    return found
