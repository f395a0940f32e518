"""Tracking: invalidates what clients have cached (CLIENT TRACKING), when the keys change.

Every node does this for its own clients, because it sees each change when it applies the log. It sends an
invalidation no later than the first reply that contains the change.

Invariants
    T1  after a reply that a client may cache, the table has its keys for this client, or their invalidation
        follows
    T2  the heap has each key of the table that expires or has fields that expire, with the next deadline or
        an earlier time

For T1, `CachedRead` adds a key when the command reads it. This may be long after the request has arrived.
Some replies are not computed from this node's state at the time of the reply: those from the leader, and
those of scripts that write. Their keys are invalidated directly behind the reply.

https://redis.io/docs/latest/develop/reference/client-side-caching/
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from heapq import heappop, heappush
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from ironkv.commands.client.tracking import TrackingMode
from ironkv.commands.table import READ, Args, Command, find
from ironkv.commands.traits import Traits
from ironkv.errors import CommandError
from ironkv.keyspace.events import UNTOUCHED
from ironkv.keyspace.field_expiry import NEVER
from ironkv.keyspace.keyspace import Database
from ironkv.resp.replies import Push, Reply, encode

if TYPE_CHECKING:
    from ironkv.replication.deferred_reply import Outcome
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch
    from ironkv.server.transactions import TransactionQueue

CHANNEL: Final = b"__redis__:invalidate"
"""Channel in the messages to clients that receive the invalidations of others and use RESP2."""
EVICTED_SHARE: Final = 1024
"""A full table gives up one in so many keys at a time, because finding the oldest key takes long."""
STALE_SPARE: Final = 64
"""Outdated deadlines that the heap may always hold."""


class CachedRead(Command):
    """Row of the command table for a request whose reply the client may cache."""

    __slots__ = ("_client", "_row")

    def __init__(self, row: Command, client: TrackedClient) -> None:
        for name in (*Traits.__slots__, *Command.__slots__):
            setattr(self, name, getattr(row, name))
        self._client = client
        self._row = row
        if not row.runs_lua:
            self.timed = self._read

    def _read(self, db: Database, args: Args, now_ms: int) -> Reply:
        self._client.tracking.add(self._client, self.keys_in(args), db)
        return self._row.timed(db, args, now_ms)

    def keys_in(self, args: Args) -> Sequence[bytes]:
        """Return the keys of a request. An invalid one has none."""
        try:
            return self.key_args(args)
        except CommandError:
            return ()

    def script_ended(self, outcome: Outcome) -> None:
        """Track the keys that a script, or a transaction with one, has read, before its reply is sent."""
        reads, client = dict(outcome.context.reads or ()), self._client
        if self.name == "EXEC":
            reads.update(dict.fromkeys(self.keys_in(outcome.request.args), client.connection.db_index))
        if outcome.context.has_written:
            client.distrust([*reads])
            return
        for key, database in reads.items():
            client.tracking.add(client, (key,), client.tracking.keyspace.database(database))


class TrackedClient:
    """Tracking of one connection. Implements `commands.session.ClientTracking`."""

    __slots__ = ("_chosen", "_rows", "caching", "connection", "is_broken", "mode", "tracking")

    def __init__(self, tracking: Tracking, connection: ClientState) -> None:
        self.tracking = tracking
        self.connection = connection
        self.mode = TrackingMode()
        self.caching = self.is_broken = False
        self._chosen: Args | None = None
        """Newest request, if it followed CLIENT CACHING."""
        self._rows: dict[str, CachedRead] = {}

    def row_of(self, row: Command, args: Args) -> Command:
        """Return the row for a request: a `CachedRead` if the client may cache the reply.

        A request that had to wait comes here again.
        """
        if row.wire_name == b"CLIENT":  # CLIENT CACHING concerns the next other command
            return row
        if self.caching:
            self.caching, self._chosen = False, args
        elif args is not self._chosen:
            self._chosen = None
        return self._cached(row, chosen=self._chosen is not None)

    def row_in(self, queue: TransactionQueue, row: Command, args: Args) -> Command:
        """Return the row for a request of a transaction. CLIENT CACHING before MULTI concerns all of them."""
        if row.name == "CLIENT|CACHING":
            queue.is_chosen |= args[2].upper() == (b"YES" if self.mode.opt_in else b"NO")
            return row
        return self._cached(row, chosen=queue.is_chosen)

    @property
    def records(self) -> bool:
        """Return whether the next read must be a `CachedRead`, unless CLIENT CACHING NO precedes it."""
        return self.caching or not (self.mode.opt_in or self.mode.broadcast)

    @property
    def is_chosen(self) -> bool:
        """Return whether the current request followed CLIENT CACHING."""
        return self._chosen is not None

    def _cached(self, row: Command, *, chosen: bool) -> Command:
        mode = self.mode
        if (mode.opt_in and not chosen) or (mode.opt_out and chosen):
            return row
        if row.route is not READ and not row.runs_lua:
            return row
        cached = self._rows.get(row.name)
        if cached is None:
            cached = self._rows[row.name] = CachedRead(row, self)
        return cached

    def row_of_exec(self, row: Command, queue: TransactionQueue) -> Command:
        """Return the row for the EXEC of a transaction with a script. Its keys are those of plain reads."""
        keys = keys_read((row, args) for row, args in queue.commands if not row.runs_lua)
        cached = CachedRead(row, self)
        cached.find_keys = lambda args: keys
        return cached

    def keys_of(self, requests: Iterable[Args]) -> list[bytes]:
        """Return the keys that the client may cache from the replies to these requests."""
        commands: list[tuple[Command, Args]] = []
        for args in requests:
            with suppress(CommandError):
                commands.append((self._cached(find(args), chosen=args is self._chosen), args))
        return keys_read(commands)

    def distrust(self, keys: Sequence[bytes]) -> None:
        """Invalidate keys behind the current reply, because they may have changed since it was computed."""
        prefixes = self.mode.prefixes
        wanted = [key for key in dict.fromkeys(keys) if not prefixes or key.startswith(prefixes)]
        if wanted:
            self.invalidate(wanted, after_reply=True)

    def invalidate(self, keys: list[bytes] | None, *, after_reply: bool = False) -> None:
        """Send an invalidation of these keys; None for all keys."""
        receiver, redirect = self.connection, self.mode.redirect
        if redirect:
            other = receiver.dispatch.connections.get(redirect)
            if other is None or other.closing:
                self.is_broken = True
                if receiver.proto == 3:
                    broken = Push([b"tracking-redir-broken", redirect])
                    receiver.push(encode(broken, 3), after_reply=after_reply)
                return
            receiver = other
        if receiver.proto == 3:
            message = Push([b"invalidate", keys])
        elif redirect and receiver.subscriptions is not None:
            message = Push([b"message", CHANNEL, keys])
        else:
            return  # RESP2 has no messages between replies
        receiver.push(encode(message, receiver.proto), after_reply=after_reply)


def keys_read(commands: Iterable[tuple[Command, Args]]) -> list[bytes]:
    """Return the keys of all requests whose replies may be cached."""
    return [key for row, args in commands if type(row) is CachedRead for key in row.keys_in(args)]


class Tracking:
    """Tracking of all connections: the keys that each client may have cached, and the prefixes of BCAST."""

    def __init__(self, dispatch: Dispatch) -> None:
        self._dispatch = dispatch
        self.keyspace = dispatch.node.keyspace
        self.clients: dict[TrackedClient, None] = {}
        self._keys_max = 0
        self._table: dict[bytes, tuple[TrackedClient, ...]] = {}
        """Key -> clients that may have cached it, in any database. Clients may have left since."""
        self._items = 0
        """Number of (key, client) pairs in the table."""
        self._deadlines: list[tuple[int, bytes]] = []
        """Heap of (deadline in ms, key)."""
        self._prefixes: dict[bytes, dict[TrackedClient, None]] = {}
        self._changed: dict[bytes, Any] = {}
        """Keys that have changed since the last `flush`, for BCAST -> the client that changed them."""
        self._emptied_at = -1
        """Index of the entry that last replaced a database."""

    def limit(self, keys_max: int) -> None:
        """Set the maximum number of keys in the table (tracking-table-max-keys); 0 for no limit."""
        self._keys_max = keys_max
        if len(self._table) > keys_max > 0:
            self._evict()

    def totals(self) -> tuple[int, int, int, int]:
        return len(self.clients), len(self._table), self._items, len(self._prefixes)

    # -- clients

    def begin(self, connection: ClientState, mode: TrackingMode) -> None:
        """Track the reads of a connection, or change how. Keys in the table stay there."""
        client = connection.tracking
        if client is None:
            client = connection.tracking = TrackedClient(self, connection)
            self.clients[client] = None
        client.mode, client.is_broken = mode, False
        for prefix in mode.prefixes:
            self._prefixes.setdefault(prefix, {})[client] = None
        self._listen()
        if connection.in_exec:  # earlier commands of this transaction were queued without tracking
            client.invalidate(None, after_reply=True)

    def end(self, connection: ClientState) -> None:
        """Forget a connection. Its keys stay in the table until they change."""
        client = connection.tracking
        if client is None:
            return
        connection.tracking = None
        del self.clients[client]
        for prefix in client.mode.prefixes:
            del self._prefixes[prefix][client]
            if not self._prefixes[prefix]:
                del self._prefixes[prefix]
        if not self.clients:
            self._clear()

    def _listen(self) -> None:
        """Listen to the keyspace only while there is something to invalidate."""
        if self._table or self._prefixes:
            self._dispatch.listeners.add(self._on_event)
        else:
            self._dispatch.listeners.remove(self._on_event)

    def _clear(self) -> None:
        self._table.clear()
        self._items = 0
        self._deadlines.clear()
        self._changed.clear()
        self._listen()

    # -- reads

    def add(self, client: TrackedClient, keys: Sequence[bytes], database: Database) -> None:
        """Add the keys that a client is about to read."""
        if client.mode.broadcast or database.keyspace is not self.keyspace or client not in self.clients:
            return  # scripts read a draft of the keyspace: see `CachedRead.script_ended`
        table = self._table
        was_empty = not table
        for key in keys:
            clients = table.get(key)
            if clients is None:
                table[key] = (client,)
                self._add_deadline(key, database)
            elif client in clients:
                continue
            else:
                table[key] = (*clients, client)
            self._items += 1
        if was_empty:
            self._listen()
        if len(table) > self._keys_max > 0:
            self._evict()

    def _add_deadline(self, key: bytes, database: Database) -> None:
        deadline_ms = database.next_deadline(key)
        if deadline_ms == NEVER:
            return
        heappush(self._deadlines, (deadline_ms, key))
        if len(self._deadlines) > 2 * len(self._table) + STALE_SPARE:
            earliest = {name: at for at, name in sorted(self._deadlines, reverse=True) if name in self._table}
            self._deadlines = sorted((at, name) for name, at in earliest.items())

    @property
    def first_deadline_ms(self) -> int:
        """Time before which no key or field expires that a client may have cached."""
        return self._deadlines[0][0] if self._deadlines else NEVER

    def _evict(self) -> None:
        """Invalidate the oldest keys of a full table."""
        excess = len(self._table) - self._keys_max
        for key in list(islice(self._table, max(excess, len(self._table) // EVICTED_SHARE))):
            self._invalidate(key, after_reply=True)
        self._dispatch.server.wake()

    # -- changes

    def _on_event(self, database: Database, event: bytes, key: bytes) -> None:
        is_tracked = key in self._table
        if not (is_tracked or self._prefixes) or event in UNTOUCHED:
            return
        author = self._dispatch.proposals.author if event != b"expired" else None
        if is_tracked:
            self._invalidate(key, author)
        if self._prefixes:
            self._changed[key] = author

    def _invalidate(self, key: bytes, author: Any = None, *, after_reply: bool = False) -> None:
        """Notify the clients that may have cached a key, and remove it from the table."""
        clients = self._table.pop(key)
        self._items -= len(clients)
        for client in clients:
            if client.mode.no_loop and client.connection is author:
                # It may have cached its own value, which others can change.
                self._table[key] = (client,)
                self._items += 1
            elif client in self.clients:
                client.invalidate([key], after_reply=after_reply)
        if not self._table:
            self._listen()

    def flush(self) -> None:
        """Send the invalidations that are due before the replies of this loop turn."""
        deadlines, stamp_ms = self._deadlines, self.keyspace.stamp_ms
        while deadlines and deadlines[0][0] <= stamp_ms:
            _, key = heappop(deadlines)
            if key in self._table:
                self._invalidate(key)
        if self._changed:
            self._broadcast()

    def _broadcast(self) -> None:
        """Send each BCAST client the changed keys with its prefixes, in one message for each prefix."""
        changed, self._changed = self._changed, {}
        for prefix, clients in [*self._prefixes.items()]:
            keys = sorted(key for key in changed if key.startswith(prefix))
            for client in [*clients] if keys else ():
                connection = client.connection
                mine = [key for key in keys if not client.mode.no_loop or changed[key] is not connection]
                if mine:
                    client.invalidate(mine)
                    self._dispatch.output_limit.enforce(connection, self._dispatch.node.now_s)

    def replacing(self) -> None:
        """Invalidate all keys before a database is replaced (`Keyspace.before_replace`)."""
        index = self.keyspace.applied_index
        is_first = self._emptied_at != index
        if self.clients and (is_first or self._table or self._changed):  # FLUSHALL replaces several databases
            self._emptied_at = index
            self.invalidate_all()

    def invalidate_all(self) -> None:
        """Invalidate all keys of all clients."""
        self._clear()
        for client in [*self.clients]:
            client.invalidate(None)
        if self.clients:
            self._dispatch.server.wake()
