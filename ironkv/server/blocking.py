"""Blocking commands: clients that wait for elements to pop (BLPOP) or for stream entries (XREAD BLOCK).

Only the leader has blocked clients. It logs a blocking command, which is applied without waiting. If the
command finds nothing, the client joins a queue for each of its keys, in log order. While the client waits,
the command is retried as another item of the log:

    at once      When a command that fills one of the keys joins a batch. The retry follows directly behind
                 it in the same batch, so that no other client comes between.
    afterwards   When the listener reports any other change of one of the keys.

A client has at most one attempt in progress, so it can receive only one element. XREAD does not write. It is
a deferred reply, or is answered from the state once the entries are there.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Any, Final

from ironkv.commands.blocking import same_request, wait_ms
from ironkv.commands.costs.meter import TooCostly, check_read
from ironkv.commands.costs.model import FREE, Cost
from ironkv.commands.reply_future import ReplyFuture
from ironkv.commands.streams.stream_ids import id_text
from ironkv.commands.streams.stream_reads import ReadRequest, new_entries, parse_read
from ironkv.commands.table import TABLE, Args, Command, Key, Route, command_named
from ironkv.errors import CommandError, NoRoom, NotAvailable, ReplyError, WrongType
from ironkv.keyspace.keyspace import Database
from ironkv.keyspace.slots import slot_of
from ironkv.keyspace.streams import Stream
from ironkv.replication.deferred_reply import DeferredReply, ScriptRequest
from ironkv.resp.replies import NULL_ARRAY, Reply

if TYPE_CHECKING:
    from ironkv.replication.batch import Batch
    from ironkv.server.client_state import ClientState
    from ironkv.server.dispatch import Dispatch

STEPPED_DOWN: Final = (
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
)
CHECK_MS_MIN: Final = 20
"""Minimum milliseconds between two checks of the pending entries for a waiting XREADGROUP with CLAIM."""
CHECK_MS_MAX: Final = 3_600_000
FOLLOWING_NS: Final = 100_000_000
"""Estimated work of a batch from which costly attempts do not follow a write. Their replies need memory."""
ATTEMPTS_MAX: Final = 1_000
"""Maximum number of waiting clients tried per key at a time."""
TYPES: Final = {"list": b"list", "sortedset": b"zset", "stream": b"stream"}
"""ACL category of a command -> type of the value that it waits for."""


class Waiter:
    """Blocked command of one client. Implements `replication.deferred_reply.ReplyReceiver`."""

    def __init__(self, blocking: Blocking, connection: ClientState, row: Command, args: Args) -> None:
        self._blocking = blocking
        self.connection = connection
        self.row = row
        self.args = args
        self.database = connection.db_index
        self.keys: list[bytes] = list(row.key_args(args))
        """Keys that the command waits for, without the destination key."""
        if row.moves_element:
            del self.keys[1:]
        self.type_name = next(name for category, name in TYPES.items() if category in row.acl_categories)
        """Type of the value that the command waits for."""
        self.future = ReplyFuture(lambda: blocking.leave(self))
        self.future.interrupt = self.interrupt
        self.future.waits = False
        self.batch: Batch | None = None
        self.pending = 0
        """1 while an attempt is in progress, otherwise 0."""
        self.item: Args = []
        """Current attempt, as it was added to the batch."""
        self.queued = False
        self.overdue: Reply | None = None
        """Reply if the current attempt finds nothing, because of a timeout or CLIENT UNBLOCK."""
        self.until_ms: float | None = None
        """Time of the timeout, in milliseconds of the steady clock."""
        self.timer: Any = None
        self.claim_ms: int | None = None
        """CLAIM of XREADGROUP in milliseconds, otherwise None."""
        self.claim_timer: Any = None
        self.reading: tuple[ReadRequest, list[int]] | None = None
        """Parsed XREAD request, and the last IDs that the client has seen."""

    def deliver(self, replies: list[Reply]) -> None:
        self.pending -= len(replies)
        if not self.future.done:
            self.connection.batch = self.batch  # WAIT needs the entry's index
            self._blocking.tried(self, replies[0])

    def read(self, db: Database) -> Reply:
        """Return the new entries for XREAD, or None. Raises WrongType and TooCostly."""
        assert self.reading is not None
        request, starts = self.reading
        resolved = [*self.args[: -len(starts)], *map(id_text, starts)]
        check_read(self.connection.dispatch.admission.limits, self.row, db, resolved)
        return new_entries(db, request, starts)

    def wants_as(self, other: Waiter) -> bool:
        """Return whether both waiters want the same from a key, so that either can be served."""
        return same_request(self.row, self.args, other.row, other.args)

    def interrupt(self, reply: Reply) -> None:
        """End the waiting with this reply, unless the current attempt finds something."""
        if self.pending:
            self.overdue = reply
        else:
            if self.reading is None:
                self.row.usage.unfinished -= 1
            self._blocking.resolve(self, reply)


class _Reading:
    """Retry of XREAD at a place in a batch. It stands for a row of the command table in a `DeferredReply`."""

    lower_name = "xread"
    route = Route.READ
    cost = None
    usage = TABLE[b"XREAD"].usage

    @staticmethod
    def handler(db: Database, waiter: Waiter, now_ms: int) -> Reply:
        return waiter.read(db)

    timed = handler


_READING: Final[Any] = _Reading()


class Blocking:
    """Blocked clients, by key."""

    def __init__(self, dispatch: Dispatch) -> None:
        self._dispatch = dispatch
        self.queues: dict[Key, dict[Waiter, None]] = {}
        """Waiters by key. A key without waiters is not in it."""
        self.ready: dict[Key, None] = {}
        """Changed keys that have waiters, in the order of the changes."""

    # -- start waiting

    def begin(self, connection: ClientState, row: Command, args: Args) -> bool:
        """Try a blocking command and suspend the connection. Return False if it does not ask to wait."""
        max_ms = wait_ms(row, args)
        if max_ms is None:
            return False
        self._stand_still(Waiter(self, connection, row, args), max_ms, try_it=True)
        return True

    def begin_reading(
        self, connection: ClientState, row: Command, args: Args, reading: tuple[ReadRequest, list[int]]
    ) -> None:
        """Wait for new stream entries. There are none now."""
        waiter = Waiter(self, connection, row, args)
        waiter.reading = reading
        self._stand_still(waiter, reading[0].block_ms or 0, try_it=False)

    def _stand_still(self, waiter: Waiter, max_ms: int, *, try_it: bool) -> None:
        if waiter.row.name == "XREADGROUP":
            waiter.claim_ms = parse_read(waiter.args).claim_ms
        if max_ms:
            waiter.until_ms = self._dispatch.server.steady_ms() + max_ms
        self._dispatch.suspensions.until_resolved(waiter.connection, waiter.future)
        if try_it:
            self._attempt(waiter)
        else:
            self._enqueue(waiter)

    def _attempt(self, waiter: Waiter, *, follows: bool = False) -> None:
        """Add an attempt of the command to the batch. As in Redis, it tries all its keys again.

        One that `follows` a write is left out if it would have to run on a draft, or if it is costly and the
        batch is full: `serve` makes it later.
        """
        if waiter.reading is not None:
            waiter.future.idle = False
            self._dispatch.proposals.defer_behind_all(
                DeferredReply(waiter, _READING, waiter, waiter.database)
            )
            return
        item = list(waiter.args)
        dispatch = self._dispatch
        cost = dispatch.admission.estimate([(waiter.row, item, waiter.database)]) if waiter.row.cost else FREE
        is_full = dispatch.proposals.open_batch.work >= FOLLOWING_NS
        if follows and (not isinstance(cost, Cost) or (cost.work and is_full)):
            return
        if not dispatch.proposals.waiting:
            dispatch.server.wake()
        waiter.future.idle = False
        waiter.item = item
        if not isinstance(cost, Cost):
            dispatch.proposals.run(
                waiter, ScriptRequest(waiter.connection, waiter.row, item), waiter.database
            )
            return
        dispatch.proposals.write(waiter, [item], waiter.database)
        if cost is not FREE:
            dispatch.admission.charge(waiter, cost, may_close=not follows)

    # -- replies of attempts

    def tried(self, waiter: Waiter, reply: Reply) -> None:
        """Handle the reply of an attempt."""
        nothing = reply is None or reply is NULL_ARRAY
        if isinstance(reply, NotAvailable) and not isinstance(reply, NoRoom) and waiter.queued:
            reply = CommandError(STEPPED_DOWN)  # the attempt certainly had no effect
        elif isinstance(reply, WrongType) and waiter.queued and waiter.type_name != b"stream":
            nothing = not self._wakes_to_wrong_type(waiter)
        elif isinstance(reply, WrongType) and waiter.reading is not None:
            nothing = True  # XREAD ignores a key of another type, XREADGROUP returns the error
        if not nothing and (first := self._overtaken(waiter, reply)) is not None:
            first.connection.batch = waiter.batch
            self.resolve(first, reply)
            waiter.row.usage.unfinished -= 1  # the attempt was the call of `first`
            nothing = True
        if not nothing:
            self.resolve(waiter, reply)
        elif waiter.overdue is not None:
            self.resolve(waiter, waiter.overdue)
        elif waiter.connection.ending:
            waiter.connection.kill()
        elif not self._dispatch.server.leading:
            self.resolve(waiter, CommandError(STEPPED_DOWN))
        else:
            if waiter.reading is None:
                waiter.row.usage.unfinished += 1
            self._enqueue(waiter)
            for key in waiter.keys:
                self.ready[waiter.database, key] = None  # an element may have arrived meanwhile

    def _overtaken(self, waiter: Waiter, reply: Reply) -> Waiter | None:
        """Return an earlier waiter that wants what `waiter` received, if there is one.

        The earlier one was tried behind a command that might have filled the key, but did not.
        """
        if waiter.type_name == b"stream" or isinstance(reply, ReplyError):
            return None
        moves = waiter.row.moves_element
        key = waiter.keys[0] if moves or type(reply) is not list else reply[0]
        for other in self.queues.get((waiter.database, key), ()):
            if other is waiter:
                return None
            if not other.pending and waiter.wants_as(other):
                return other
        return None

    def _wakes_to_wrong_type(self, waiter: Waiter) -> bool:
        """Return whether a key has an element, but an earlier key or the destination has the wrong type."""
        filled = self._first_filled(waiter)
        if filled is None:
            return False
        values = self._dispatch.node.keyspace.database(waiter.database).values
        earlier = waiter.keys[: waiter.keys.index(filled)]
        return waiter.row.moves_element or any(key in values[slot_of(key)] for key in earlier)

    def _first_filled(self, waiter: Waiter) -> bytes | None:
        return next((key for key in waiter.keys if self._available(waiter, key)), None)

    def resolve(self, waiter: Waiter, reply: Reply) -> None:
        self.leave(waiter)
        waiter.future.resolve(reply)

    def _denied(self, waiter: Waiter) -> bool:
        """Return whether the user has lost the permission while waiting. If so, the client gets the error."""
        refusal = self._dispatch.authorizer.refusal_on_waking(waiter.connection, waiter.row, waiter.args)
        if refusal is not None:
            self.resolve(waiter, refusal)
        return refusal is not None

    # -- queues

    def _enqueue(self, waiter: Waiter) -> None:
        waiter.future.idle = True
        if waiter.claim_ms is not None:
            self._watch_pending(waiter, waiter.claim_ms)
        if waiter.queued:
            return
        waiter.queued = waiter.future.waits = True
        for key in waiter.keys:
            self.queues.setdefault((waiter.database, key), {})[waiter] = None
        self._dispatch.listeners.add(self.heard)
        if waiter.until_ms is not None:
            delay_ms = max(0.0, waiter.until_ms - self._dispatch.server.steady_ms())
            waiter.timer = self._dispatch.server.call_later(delay_ms / 1000, lambda: self._time_is_up(waiter))

    def _time_is_up(self, waiter: Waiter) -> None:
        if not waiter.future.done:
            waiter.interrupt(NULL_ARRAY)

    def leave(self, waiter: Waiter) -> None:
        """Remove a waiter. Cancel its current attempt if the batch is not proposed yet."""
        if waiter.timer is not None:
            waiter.timer.cancel()
            waiter.timer = None
        if waiter.claim_timer is not None:
            waiter.claim_timer.cancel()
            waiter.claim_timer = None
        if waiter.pending:
            self._dispatch.proposals.cancel(waiter, waiter.item)
        if not waiter.queued:
            return
        waiter.queued = False
        for key in waiter.keys:
            place = waiter.database, key
            queue = self.queues.get(place)
            if queue is not None and waiter in queue:
                del queue[waiter]
                if not queue:
                    del self.queues[place]
        if not self.queues:
            self._dispatch.listeners.remove(self.heard)
            self.ready.clear()

    # -- XREADGROUP with CLAIM, which also waits for pending entries to become idle

    def _watch_pending(self, waiter: Waiter, claim_ms: int) -> None:
        """Check the pending entries when the first one may be idle for long enough.

        An entry that becomes pending later is not idle before the next check.
        """
        if waiter.claim_timer is not None:
            waiter.claim_timer.cancel()
        left_ms = min(claim_ms, CHECK_MS_MAX, self._idle_in_ms(waiter, claim_ms))
        waiter.claim_timer = self._dispatch.server.call_later(
            max(left_ms, CHECK_MS_MIN) / 1000, lambda: self._claim(waiter, claim_ms)
        )

    def _claim(self, waiter: Waiter, claim_ms: int) -> None:
        if waiter.pending or waiter.future.done:
            return
        if self._idle_in_ms(waiter, claim_ms) > 0:
            self._watch_pending(waiter, claim_ms)
        elif not self._denied(waiter):
            self._attempt(waiter)

    def _idle_in_ms(self, waiter: Waiter, claim_ms: int) -> int:
        """Return the milliseconds until the waiter can claim an entry. 0 or less means now."""
        node = self._dispatch.node
        database, name = node.keyspace.database(waiter.database), parse_read(waiter.args).group
        now_ms: int = node.clock_us() // 1000
        delivered_ms: list[int] = []
        for key in waiter.keys:
            stream = database.values[slot_of(key)].get(key)
            if type(stream) is Stream and (group := stream.groups.get(name or b"")) is not None:
                entries = stream.entries
                delivered_ms += (each.delivered_ms for id_, each in group.pending.items() if id_ in entries)
        return min(delivered_ms) + claim_ms - now_ms if delivered_ms else max(claim_ms, 1)

    def give_up(self) -> None:
        """End all waiting, because this node no longer leads. The log decides attempts in progress."""
        waiters = {waiter: None for queue in self.queues.values() for waiter in queue}
        for waiter in waiters:
            waiter.interrupt(CommandError(STEPPED_DOWN))

    def keys(self) -> tuple[int, int]:
        """Return how many keys have waiters, and how many of these have an XREADGROUP.

        XREADGROUP also returns when its key is deleted.
        """
        of_groups = sum(
            any(waiter.row.name == "XREADGROUP" for waiter in queue) for queue in self.queues.values()
        )
        return len(self.queues), of_groups

    # -- serving

    def heard(self, database: Database, event: bytes, key: bytes) -> None:
        """Note that a key has changed."""
        place = database.index, key
        if place in self.queues:
            self.ready[place] = None

    def replacing(self, database: Database, other: Database | None) -> None:
        """Mark all keys of a database as changed before it is replaced (`Keyspace.before_replace`)."""
        self.ready.update({place: None for place in self.queues if place[0] == database.index})

    def serve(self) -> None:
        """Retry the waiters of all changed keys."""
        ready, self.ready = self.ready, {}
        if not self._dispatch.server.leading:
            return
        for index, key in ready:
            left = None
            for waiter in list(self.queues.get((index, key), ()))[:ATTEMPTS_MAX]:
                if waiter.pending:
                    continue
                available = self._available(waiter, key)
                if waiter.reading is not None:
                    self._read(waiter)
                elif waiter.type_name == b"stream":
                    if self._has_news(waiter, key) and not self._denied(waiter):
                        self._attempt(waiter)
                elif available:
                    left = available if left is None else left
                    if left > 0 and not self._denied(waiter):
                        left -= self._first_filled(waiter) == key
                        self._attempt(waiter)

    def _available(self, waiter: Waiter, key: bytes) -> int:
        """Return the number of elements at a key, 0 if its type is wrong."""
        database = self._dispatch.node.keyspace.database(waiter.database)
        value = database.values[slot_of(key)].get(key)
        if value is None or type(value) is bytes or value.type_name != waiter.type_name:
            return 0
        return len(value)

    def _has_news(self, waiter: Waiter, key: bytes) -> bool:
        """Return whether a group has new entries, or is gone. The reader gets an error in the latter case."""
        stream = self._dispatch.node.keyspace.database(waiter.database).values[slot_of(key)].get(key)
        if type(stream) is not Stream:
            return True
        group = stream.groups.get(parse_read(waiter.args).group or b"")
        return group is None or stream.entries.last() > group.last_id

    def _read(self, waiter: Waiter) -> None:
        assert waiter.reading is not None
        keyspace = self._dispatch.node.keyspace
        keyspace.now_ms = keyspace.stamp_ms  # at the applied time no key can be due
        try:
            found = waiter.read(keyspace.database(waiter.database))
        except WrongType:
            return
        except TooCostly as error:
            found = error
        if found is not None and not self._denied(waiter):
            self.resolve(waiter, found)

    def follow(self, commands: Iterable[Any], index: int) -> None:
        """Retry blocked commands directly behind the commands that fill their keys."""
        filled: dict[Key, int] = {}
        _note_filled(commands, index, filled, self.queues)
        pending = deque((place, maximum) for place, maximum in filled.items() if place in self.queues)
        while pending:
            (place, maximum) = pending.popleft()
            queue = list(self.queues.get(place, ()))[:ATTEMPTS_MAX]
            tried = next((waiter for waiter in queue if waiter.pending), None)
            for waiter in queue:
                if maximum <= 0:
                    break
                if waiter.pending or self._denied(waiter):
                    continue
                if tried is not None and not waiter.wants_as(tried):
                    break  # if that attempt finds nothing, `serve` tries this waiter
                if waiter.type_name != b"stream":
                    maximum -= 1
                self._attempt(waiter, follows=True)
                if waiter.row.moves_element:
                    onward = waiter.database, waiter.args[2]
                    if onward in self.queues:
                        pending.append((onward, 1))


def _note_filled(
    commands: Iterable[Any], index: int, filled: dict[Key, int], blocked: Collection[Key]
) -> None:
    """Add the keys that commands may fill to `filled`, in order, with the known number of elements."""
    for args in commands:
        if type(args) is int:
            index = args
        elif type(args) is list and args[0] == b"EXEC":
            _note_filled(args[2], index, filled, blocked)
        elif type(args) is list and (row := command_named(args[0])) is not None and row.fills is not None:
            for key, elements in row.fills(args, index, blocked).items():
                filled[key] = filled.get(key, 0) + elements
