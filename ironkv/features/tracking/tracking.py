"""CLIENT TRACKING: remembers which keys each client may have cached, and invalidates them when they change.

Each node does this for its own clients, because every node sees every change when it applies the log. An
invalidation is sent no later than the first reply that reflects the change. The node keeps a *table* from
keys to clients, and a heap of expiry times, with two invariants:

    T1  After a reply that a client may cache, either the table lists the reply's keys for that client, or an
        invalidation of these keys follows the reply.
    T2  If a key in the table has a TTL, or has hash fields with a TTL, the heap holds the key, with a time no
        later than its next expiry.

To keep T1, `CachedRead` adds a key to the table at the moment when the command reads it, which may be long
after the request arrived. That does not work if a follower has forwarded the read to the leader, or if the
read is part of a script that writes. In both cases, the key may have changed again by the time that this node
sends the reply. So the node sends an invalidation for such keys directly after the reply.

https://redis.io/docs/latest/develop/reference/client-side-caching/
"""

from collections.abc import Sequence
from heapq import heappop, heappush
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.features.prefix_map import PrefixMap
from ironkv.features.tracking.mode import TrackingMode, joined, parse_mode
from ironkv.features.tracking.tracked_client import TrackedClient, memory_of_prefixes
from ironkv.replication.writes.batch import ReplyReceiver
from ironkv.resp.keyspace_events import UNTOUCHED
from ironkv.resp.replies import OK, Members, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, reports, serves
from ironkv.server.server import Fields, Server
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.keyspace.observers import EVERY_KEY, Cause, Observer, Replacement
from ironkv.state.types.field_expiry import NEVER

EVICTED_SHARE: Final = 1024
"""A full table evicts 1/`EVICTED_SHARE` of its keys at a time, because finding the oldest key is slow."""
KEY_BYTES: Final = 150
"""Bytes of memory for each tracked key, in addition to the key's name."""
FEW_CLIENTS: Final = 32
"""Number of clients of one key up to which a search in a tuple is quick enough."""
STALE_SPARE: Final = 64
"""Outdated deadlines that the heap may always hold."""


class Tracking(Feature, Observer):
    """Tracking of all clients: the keys that each client may have cached, and the prefixes of BCAST."""

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.clients: dict[TrackedClient, None] = {}
        self._keys_max = 0
        self._table: dict[bytes, tuple[TrackedClient, ...] | dict[TrackedClient, None]] = {}
        """Key -> clients that may have cached it, in any database. Clients may have left since.

        Most keys have few clients, for which a tuple takes a quarter of the memory of a dictionary.
        """
        self._items = 0
        """Number of (key, client) pairs in the table."""
        self._bytes = 0
        """Approximate memory of the table. It may be as much as `maxmemory-clients`."""
        self._deadlines: list[tuple[int, bytes]] = []
        """Heap of (deadline in ms, key)."""
        self._prefixes: PrefixMap[dict[TrackedClient, None]] = PrefixMap()
        self._changed: dict[bytes, ReplyReceiver | None] = {}
        """Keys that have changed since the last `_flush`, for BCAST -> the client that changed them."""
        self._emptied_at = -1
        """Index of the entry that last replaced a database."""
        self.keyspace.observers.add(self)
        events = self.group.events
        events.state_suspect.subscribe(self.invalidate_all)
        events.role_changed.subscribe(self._on_role_change)
        self.group.cron.every(0.0, self._ask_for_tick)
        server.live_settings.apply_and_watch(self._configure, "limits.tracking_table_max_keys")

    def _configure(self) -> None:
        self._keys_max = self.settings.limits.tracking_table_max_keys
        if len(self._table) > self._keys_max > 0:
            self._evict()

    @reports("clients")
    def _client_count(self) -> Fields:
        yield "tracking_clients", len(self.clients)

    @reports("stats")
    def _totals(self) -> Fields:
        yield "tracking_total_keys", len(self._table)
        yield "tracking_total_items", self._items
        yield "tracking_total_prefixes", len(self._prefixes)

    # -- commands

    @serves("CLIENT|TRACKING")
    def client_tracking(self, client: Client, args: Args) -> Reply:
        """Turn tracking on or off.

        CLIENT TRACKING ON | OFF [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN]
        [OPTOUT] [NOLOOP]
        """
        wanted = parse_mode(args[3:], self.server.clients.by_id)
        tracked = client.state(TrackedClient)
        match args[2].upper():
            case b"ON":
                client.reserve(memory_of_prefixes(wanted.prefixes))
                self._begin(client, joined(None if tracked is None else tracked.mode, wanted))
            case b"OFF":
                client.leave(TrackedClient)
            case _:
                raise CommandSyntaxError
        return OK

    @serves("CLIENT|CACHING")
    def client_caching(self, client: Client, args: Args) -> Reply:
        """CLIENT CACHING YES | NO: whether the client may cache the reply to its next request."""
        tracking = client.state(TrackedClient)
        if tracking is None:
            raise CommandError(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or "
                "OPTOUT mode enabled"
            )
        match args[2].upper():
            case b"YES" if not tracking.mode.opt_in:
                raise CommandError(
                    "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
                )
            case b"NO" if not tracking.mode.opt_out:
                raise CommandError(
                    "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
                )
            case b"YES" | b"NO":
                tracking.caching = not client.in_exec  # in a transaction, the server knows it already
            case _:
                raise CommandSyntaxError
        return OK

    @serves("CLIENT|GETREDIR")
    def client_getredir(self, client: Client, args: Args) -> Reply:
        """Reply the ID of the client that receives the invalidations: 0 for this one, -1 without tracking."""
        tracking = client.state(TrackedClient)
        return -1 if tracking is None else tracking.mode.redirect

    @serves("CLIENT|TRACKINGINFO")
    def client_trackinginfo(self, client: Client, args: Args) -> Reply:
        tracking = client.state(TrackedClient)
        if tracking is None:
            return {b"flags": Members([b"off"]), b"redirect": -1, b"prefixes": []}
        mode = tracking.mode
        flags = (
            (b"on", True),
            (b"bcast", mode.broadcast),
            (b"optin", mode.opt_in),
            (b"caching-yes", mode.opt_in and tracking.caching),
            (b"optout", mode.opt_out),
            (b"caching-no", mode.opt_out and tracking.caching),
            (b"noloop", mode.no_loop),
            (b"broken_redirect", tracking.is_broken),
        )
        return {
            b"flags": Members([flag for flag, is_set in flags if is_set]),
            b"redirect": mode.redirect,
            b"prefixes": sorted(mode.prefixes),
        }

    # -- clients

    def _begin(self, client: Client, mode: TrackingMode) -> None:
        """Track the reads of a client, or change how. Keys in the table stay there."""
        tracked = client.state(TrackedClient) or client.enter(TrackedClient(self, client))
        tracked.mode = mode
        tracked.is_broken = False
        self.clients[tracked] = None
        self.server.clients.flushing.subscribe(self._flush)
        for prefix in mode.prefixes:
            self._prefixes.setdefault(prefix, {})[tracked] = None
        self._listen()
        if client.in_exec:  # earlier commands of this transaction were queued without tracking
            tracked.invalidate(None, after_reply=True)

    def remove(self, tracked: TrackedClient) -> None:
        """Forget a client. Its keys stay in the table until they change."""
        del self.clients[tracked]
        for prefix in tracked.mode.prefixes:
            del self._prefixes[prefix][tracked]
            if not self._prefixes[prefix]:
                del self._prefixes[prefix]
        if not self.clients:
            self.server.clients.flushing.unsubscribe(self._flush)
            self._clear()

    def _listen(self) -> None:
        """Observe single keys only while there is something to invalidate, because that slows all writes."""
        keys = EVERY_KEY if self._table or self._prefixes else None
        self.keyspace.observers.add(self, keys=keys)

    def _clear(self) -> None:
        self._table.clear()
        self._items = 0
        self._bytes = 0
        self._deadlines.clear()
        self._changed.clear()
        self._listen()

    # -- reads

    def add(self, tracked: TrackedClient, keys: Sequence[bytes], database: Database) -> None:
        """Add the keys that a client is about to read."""
        if tracked.mode.broadcast or database.keyspace is not self.keyspace or tracked not in self.clients:
            return  # scripts read a draft of the keyspace: see `CachedRead.script_ended`
        try:
            self._add(tracked, keys, database)
        except Exception:
            # A MemoryError may have left a key in the table that nobody observes, or one without its
            # deadline. Later reads would find that key, and would rely on an invalidation that never comes.
            self.invalidate_all()
            raise

    def _add(self, tracked: TrackedClient, keys: Sequence[bytes], database: Database) -> None:
        table = self._table
        was_empty = not table
        for key in keys:
            clients = table.get(key)
            if clients is None:
                table[key] = (tracked,)
                self._bytes += KEY_BYTES + len(key)
                self._add_deadline(key, database)
            elif tracked in clients:
                continue
            elif isinstance(clients, dict):
                clients[tracked] = None
            elif len(clients) < FEW_CLIENTS:
                table[key] = (*clients, tracked)
            else:
                table[key] = dict.fromkeys((*clients, tracked))
            self._items += 1
        if was_empty:
            self._listen()
        if len(table) > self._keys_max > 0 or self._bytes > self.server.clients.bytes_max:
            self._evict()

    def _add_deadline(self, key: bytes, database: Database) -> None:
        deadline_ms = database.next_deadline(key)
        if deadline_ms == NEVER:
            return
        heappush(self._deadlines, (deadline_ms, key))
        if len(self._deadlines) > 2 * len(self._table) + STALE_SPARE:
            earliest = {name: at for at, name in sorted(self._deadlines, reverse=True) if name in self._table}
            self._deadlines = sorted((at, name) for name, at in earliest.items())

    def _ask_for_tick(self) -> None:
        """If a tracked key is due to expire, ask the leader to write its current time to the Raft log.

        The key expires, and is invalidated, only when this node applies an entry with a late enough time.
        """
        time_ms = self.group.leader_time_ms() if self._deadlines else 0
        if time_ms and self._deadlines[0][0] <= time_ms and not self.server.ticks.is_logged(time_ms):
            self.server.ticks.ask(time_ms)

    def _evict(self) -> None:
        """Invalidate the oldest keys of a full table."""
        count = len(self._table) // EVICTED_SHARE
        if self._keys_max:
            count = max(count, len(self._table) - self._keys_max)
        excess_bytes = self._bytes - self.server.clients.bytes_max
        oldest: list[bytes] = []
        for key in self._table:
            if len(oldest) >= count and excess_bytes <= 0:
                break
            oldest.append(key)
            excess_bytes -= KEY_BYTES + len(key)
        for key in oldest:
            self._invalidate(key, after_reply=True)
        self.group.wake()

    # -- changes

    def key_changed(self, database: Database, event: bytes, key: bytes) -> None:
        is_tracked = key in self._table
        if not (is_tracked or self._prefixes) or event in UNTOUCHED:
            return
        owner = self.group.proposals.in_flight.author if event != b"expired" else None
        author = None if owner is None else owner.origin
        if is_tracked:
            self._invalidate(key, author)
        if self._prefixes:
            self._changed[key] = author

    def _invalidate(
        self, key: bytes, author: ReplyReceiver | None = None, *, after_reply: bool = False
    ) -> None:
        """Notify the clients that may have cached a key, and remove it from the table."""
        clients = self._table.pop(key)
        self._items -= len(clients)
        for tracked in clients:
            if tracked.mode.no_loop and tracked.client is author:
                # It may have cached its own value, which others can change.
                self._table[key] = (tracked,)
                self._items += 1
            elif tracked in self.clients:
                tracked.invalidate([key], after_reply=after_reply)
        if key not in self._table:
            self._bytes -= KEY_BYTES + len(key)
        if not self._table:
            self._listen()

    def _flush(self) -> None:
        """Send the invalidations that are due before the replies of this loop turn."""
        deadlines = self._deadlines
        stamp_ms = self.keyspace.stamp_ms
        while deadlines and deadlines[0][0] <= stamp_ms:
            _, key = heappop(deadlines)
            if key in self._table:
                self._invalidate(key)
        if self._changed:
            self._broadcast()

    def _broadcast(self) -> None:
        """Send each BCAST client the changed keys with its prefixes, in one message for each prefix."""
        changed = self._changed
        self._changed = {}
        keys_by_prefix: dict[bytes, list[bytes]] = {}
        clients_by_prefix: dict[bytes, dict[TrackedClient, None]] = {}
        for key in sorted(changed):
            for prefix, clients in self._prefixes.find(key):
                keys_by_prefix.setdefault(prefix, []).append(key)
                clients_by_prefix[prefix] = clients
        for prefix, keys in keys_by_prefix.items():
            for tracked in [*clients_by_prefix[prefix]]:  # a client that exceeds its limit leaves
                client = tracked.client
                mine = [key for key in keys if not tracked.mode.no_loop or changed[key] is not client]
                if mine:
                    tracked.invalidate(mine)
                    client.enforce_output_limit()

    def _on_role_change(self) -> None:
        if self.group.leader() is None:  # this node may miss changes from now on
            self.invalidate_all()

    def keys_replaced(self, replacement: Replacement) -> None:
        # After the other causes, no client has cached anything that is wrong: a suspect state and a frozen
        # slot have already invalidated all keys.
        if replacement.cause is Cause.SNAPSHOT:
            self.invalidate_all()
        elif replacement.cause in (Cause.FLUSH, Cause.SWAP):
            index = self.keyspace.applied_index
            is_first_of_entry = self._emptied_at != index
            if self.clients and (is_first_of_entry or self._table or self._changed):
                self._emptied_at = index
                self.invalidate_all()

    def invalidate_all(self) -> None:
        """Invalidate all keys of all clients."""
        self._clear()
        for tracked in [*self.clients]:
            tracked.invalidate(None)
        if self.clients:
            self.group.wake()
