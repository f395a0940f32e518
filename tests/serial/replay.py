"""The run of the log on a real Redis, and the verdict about each reply.

A *place* is a number of steps that Redis has taken. A step is a write of the log, or the moment at which keys
expire. Redis answers each read at every place between the last write that was acknowledged before its
request, and the first write that was sent after its reply. One of these replies must fit, and no operation
may lie before another one that had ended when it began. That is linearizability, for the order of the log.
"""

import contextlib
import socket
import time
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from heapq import heappop, heappush
from itertools import accumulate
from pathlib import Path
from typing import Any, Final

import hiredis

from ironkv.admin.client.connection import encode
from ironkv.raft.messages import Entry
from tests.serial import models
from tests.serial.grammar import DATABASES, FAR_MS, Args, Soon
from tests.serial.matching import Logged, match
from tests.serial.migration import Migration
from tests.serial.operations import LIBRARY, SCRIPT, Kind, Operation, Outcome, Session, shown
from tests.serial.replies import Clocks
from tests.serial.workload import may_be_noop
from tests.sim.checks import Violation, must
from tests.state.commands.wire import ErrorReply

SCRATCH: Final = 9
"""Database in which Redis tries a write that is not in the log."""
AHEAD_MS: Final = 86_400_000
"""Time by which short deadlines lie in Redis's future. So only `EXPIRE` removes their keys."""
SOON_MS: Final = 60_000
"""Time within which a deadline counts as short. All others lie hours ahead."""
EXPIRE: Final = b"""
local now = tonumber(ARGV[1])
for db = 0, 1 do
  redis.call('SELECT', db)
  for _, key in ipairs(redis.call('KEYS', '*')) do
    local at = redis.call('PEXPIRETIME', key)
    if at > 0 and at <= now then redis.call('DEL', key)
    elseif redis.call('TYPE', key).ok == 'hash' then
      for _, field in ipairs(redis.call('HKEYS', key)) do
        at = redis.call('HPEXPIRETIME', key, 'FIELDS', 1, field)[1]
        if at > 0 and at <= now then redis.call('HDEL', key, field) end
      end
    end
  end
end"""
ABSOLUTE: Final = {b"PEXPIRE": b"PEXPIREAT", b"HPEXPIRE": b"HPEXPIREAT", b"PX": b"PXAT"}
PIPELINE_MAX: Final = 2_000


class Redis:
    """Connection that sends its requests in long pipelines."""

    def __init__(self, path: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(60)
        self._socket.connect(str(path))
        self._reader = hiredis.Reader(replyError=ErrorReply)
        self._requests: list[bytes] = []
        self._owed: list[list[Any]] = []
        self._proto = 2

    def send(self, commands: Iterable[Args], database: int = 0, proto: int = 2) -> list[Any]:
        """Return the list that `flush` fills with the replies."""
        replies: list[Any] = []
        if proto != self._proto:
            self._proto = proto
            self._add([b"HELLO", b"%d" % proto], [])
        self._add([b"SELECT", b"%d" % database], [])
        for args in commands:
            self._add(args, replies)
        if len(self._owed) > PIPELINE_MAX:
            self.flush()
        return replies

    def ask(self, *commands: Args, database: int = 0) -> list[Any]:
        replies = self.send(commands, database)
        self.flush()
        return replies

    def _add(self, args: Args, replies: list[Any]) -> None:
        self._requests.append(encode(models.for_redis(args)))
        self._owed.append(replies)

    def flush(self) -> None:
        self._socket.sendall(b"".join(self._requests))
        for replies in self._owed:
            while (reply := self._reader.gets()) is False:
                data = self._socket.recv(1 << 16)
                assert data, "redis-server has ended"
                self._reader.feed(data)
            replies.append(reply)
        self._requests = []
        self._owed = []

    def close(self) -> None:
        self._socket.close()


def judge(path: Path, entries: Iterable[Entry], operations: list[Operation], since: int = 0) -> int:
    """Check all replies with the Redis on the unix socket `path`, and return how many were compared.

    `entries` is the whole committed log. With `since`, the replay begins after that entry, at which the
    cluster must have had no keys. Raises Violation.
    """
    with contextlib.ExitStack() as stack:
        return Replay(path, stack, match(entries, operations, since), operations).judge()


class Replay:
    """One run of a log on Redis."""

    def __init__(
        self,
        path: Path,
        stack: contextlib.ExitStack,
        log: list[tuple[int, Logged]],
        operations: list[Operation],
    ) -> None:
        self._connect = lambda: stack.enter_context(contextlib.closing(Redis(path)))
        self._redis = self._connect()
        self._operations = operations
        self._clocks = Clocks(log[0][1].now_ms if log else 0, int(1000 * time.time()))
        self._steps = list(_steps(log))
        self._place = {
            step.operation: place for place, (_, step) in enumerate(self._steps, 1) if step.operation
        }
        """Place after each operation that is in the log."""
        self._windows = _windows(operations, self._place, len(self._steps))
        self._told: defaultdict[Operation, dict[int, list[Any]]] = defaultdict(dict)
        """Redis's replies to each operation, by place."""
        self._attempts: dict[int, tuple[bytes, list[Any]]] = {}
        """Name of each attempt of a blocking command and Redis's replies, by place."""
        self._returns: dict[int, Args] = {}
        """The push of each return, by place."""
        self._migration = Migration(self._is_empty, lambda: self._redis.send([[b"FLUSHALL"]]))
        self._is_read_only = [False]
        """Whether a migration is under way, by place."""
        self._watchers: dict[Operation, Redis] = {}

    def judge(self) -> int:
        self._redis.ask(
            [b"FLUSHALL"], [b"SCRIPT", b"LOAD", SCRIPT], [b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY]
        )
        asking: defaultdict[int, list[Operation]] = defaultdict(list)
        for operation, window in self._windows.items():
            if operation.kind in (Kind.READ, Kind.WRITE, Kind.MARKED) and _is_compared(operation):
                for place in window:
                    asking[place].append(operation)
        for operation in self._place:
            if operation.watch is not None and operation.watch.replies == [b"OK"]:
                asking[self._windows[operation.watch].stop - 1].append(operation.watch)
        for place in range(len(self._steps) + 1):
            if place:
                self._step(place, *self._steps[place - 1])
                self._is_read_only.append(self._migration.is_on)
            for operation in asking[place]:
                self._ask(operation, place)
        self._redis.flush()
        self._check_elements_of_blocking_commands()
        return self._check_order()

    # -- the run on Redis

    def _step(self, place: int, database: int, step: Logged) -> None:
        operation = step.operation
        redis = self._redis
        self._migration.reach(step)
        if not step.item:
            if not self._migration.is_on:
                redis.send([[b"EVAL", EXPIRE, b"0", b"%d" % self._for_redis(step.now_ms)]])
        elif step.is_attempt:
            if not self._migration.refuses_commands:
                self._attempts[place] = step.item[0], redis.send(_at_once(step.item), database)
        elif step.is_return:
            self._put_back(place, database, step)
        elif operation is None:
            self._migration.effects(step.item[-1])
        elif step.item[0] == b"IRONKV":
            succeeds = self._migration.command(step)
            must(
                operation.outcome is Outcome.UNKNOWN or succeeds == (operation.replies == [b"OK"]),
                f"entry {step.index} should {'succeed' if succeeds else 'fail'}: {operation}",
            )
        elif self._migration.is_on if step.item[0] == b"EFFECTS" else self._migration.refuses_commands:
            is_refused = operation.outcome is not Outcome.ANSWERED and step.item[0] != b"EFFECTS"
            must(is_refused, f"entry {step.index} writes during a migration: {operation}")
        elif step.item[0] == b"EXEC" and 0 < step.item[1] <= step.now_ms:  # a watched key has expired
            self._told[operation][place] = [*operation.replies[:-1], None]
        else:
            must(
                operation.outcome is not Outcome.READ_ONLY, f"no migration at entry {step.index}: {operation}"
            )
            self._check_watch(operation, step)
            commands = operation.commands(lambda args: self._with_deadline(args, step.now_ms))
            self._told[operation][place] = redis.send(
                commands, operation.session.database, operation.session.proto
            )

    def _put_back(self, place: int, database: int, step: Logged) -> None:
        """Run a return as the push that it is for other clients."""
        push, *expiry, _ = step.item[1]
        if push[1].startswith(b"own:"):
            return
        self._returns[place] = push
        self._redis.send([push], database)
        for _, key, deadline in expiry:
            at_ms = int(deadline)
            if at_ms < step.now_ms + SOON_MS:
                at_ms = self._for_redis(at_ms)
            elif at_ms < FAR_MS:  # from a relative time
                at_ms = self._for_redis(at_ms) - AHEAD_MS
            self._redis.send([[b"PEXPIREAT", key, b"%d" % at_ms]], database)

    def _is_empty(self) -> bool:
        return not any(self._redis.ask([b"DBSIZE"], database=each)[0] for each in DATABASES)

    def _for_redis(self, at_ms: int) -> int:
        return at_ms - self._clocks.ours + self._clocks.theirs + AHEAD_MS

    def _with_deadline(self, args: Args, now_ms: int) -> Args:
        """Return a command with a deadline of Redis's clock in place of a `Soon`."""
        if not any(isinstance(word, Soon) for word in args):
            return args
        return [
            b"%d" % self._for_redis(now_ms + int(word))
            if isinstance(word, Soon)
            else ABSOLUTE.get(word, word)
            for word in args
        ]

    def _ask(self, operation: Operation, place: int) -> None:
        """Let Redis answer an operation that is not in the log, without changing the state."""
        redis = self._redis
        session = operation.session
        if operation.kind is Kind.WATCH:
            redis.flush()
            watcher = self._watchers[operation] = self._connect()
            watcher.ask(operation.args, database=session.database)
        elif operation.kind is Kind.WRITE:
            keys = dict.fromkeys(operation.args[1:])  # an odd command may use any word as a key
            redis.send([[b"FLUSHDB"]], SCRATCH, session.proto)
            copies = ([b"COPY", key, key, b"DB", b"%d" % SCRATCH] for key in keys)
            redis.send(copies, session.database, session.proto)
            redis.send([[b"WATCH", b"", *keys]], SCRATCH, session.proto)
            self._told[operation][place] = redis.send([operation.args, *_UNTOUCHED], SCRATCH, session.proto)
        elif _waits(operation):
            self._told[operation][place] = redis.send(
                _at_once(operation.args), session.database, session.proto
            )
        else:
            self._told[operation][place] = redis.send(operation.commands(), session.database, session.proto)

    def _check_watch(self, operation: Operation, step: Logged) -> None:
        """Check that no watched key has changed since the last place at which WATCH may have run."""
        if operation.watch in self._watchers:
            self._redis.flush()
            with contextlib.closing(self._watchers.pop(operation.watch)) as watcher:
                is_untouched = watcher.ask(*_UNTOUCHED)[-1] == []
            must(is_untouched, f"entry {step.index} ignores a change after {operation.watch}: {operation}")

    # -- the verdict

    def _check_elements_of_blocking_commands(self) -> None:
        """Check that each element which an attempt has taken went to one client, or to one that had left."""
        waiting = [each for each in self._operations if each.kind is Kind.BLOCKING]
        taken = Counter((name, _element(told[-1][0])) for name, told in self._attempts.values())
        taken.subtract((each.args[0], _element(each.replies[0])) for each in waiting if each.replies)
        unknown = Counter(each.args[0] for each in waiting if each.outcome is Outcome.UNKNOWN)
        for (name, element), count in taken.items():
            if element is not None:
                unknown[name] -= count
                must(count >= 0, f"{name.decode()} has returned {element} more often than the log takes it")
                must(unknown[name] >= 0, f"{name.decode()} has taken {element}, and no client got it")
        # Only what no client got may go back, and only once.
        unreceived = Counter[tuple[str, ...]]()
        for (_, element), count in taken.items():
            unreceived[tuple(sorted(str(element).split()))] += count
        for place, push in self._returns.items():
            words = tuple(sorted(str(_element([push[1], *push[3 if push[0] == b"ZADD" else 2 :]])).split()))
            unreceived[words] -= 1
            must(unreceived[words] >= 0, f"{self._name(place)} puts back what a client may have: {push}")

    def _check_order(self) -> int:
        """Give each operation the first place that fits, in the order of the requests."""
        ended: list[tuple[float, int]] = []
        reached = 0
        compared = 0
        of_session: defaultdict[Session, int] = defaultdict(int)
        for operation in self._operations:
            while ended and ended[0][0] < operation.began:
                reached = max(reached, heappop(ended)[1])
            first = max(reached, of_session[operation.session])
            place = self._place.get(operation)
            if place is not None:
                must(place > first, f"{self._name(place)} lies before what was seen earlier: {operation}")
                told = self._told[operation].get(place)
                if told is not None and operation.outcome is Outcome.ANSWERED:
                    must(self._clocks.agree(operation, told), self._complaint(operation, [place]))
            elif operation in self._windows:
                place = self._first_fit(operation, range(first, self._windows[operation].stop))
            if place is not None and operation.outcome is not Outcome.UNKNOWN:
                compared += 1
                of_session[operation.session] = place
                heappush(ended, (operation.ended, place))
        return compared

    def _first_fit(self, operation: Operation, window: range) -> int | None:
        """Return the first place for an operation that is not in the log; None if any will do."""
        if operation.outcome is not Outcome.READ_ONLY and not _is_compared(operation):
            return None
        for place in window:
            if self._fits(operation, place):
                return place
        raise Violation(self._complaint(operation, window))

    def _fits(self, operation: Operation, place: int) -> bool:
        if operation.outcome is Outcome.READ_ONLY:
            return self._is_read_only[place]
        if operation.kind is Kind.BLOCKING:
            name, told = self._attempts.get(place, (b"", [[None]]))
            return (name, _element(told[-1][0])) == (operation.args[0], _element(operation.replies[0]))
        told = self._told[operation][place]
        if operation.kind is Kind.WRITE and told[-1] != []:
            return False  # there it would have changed a key
        return self._clocks.agree(operation, told[-1] if _waits(operation) else told)

    def _name(self, place: int) -> str:
        if not place:
            return "the start"
        step = self._steps[place - 1][1]
        return f"entry {step.index} ({step.operation or step.item or 'keys expire'})"

    def _complaint(self, operation: Operation, places: Iterable[int]) -> str:
        lines = [f"Redis would not have answered so: {operation}"]
        for place in [*places][:20]:
            told = self._told[operation].get(place, [])
            where = "in its place" if operation in self._place else f"after {self._name(place)}"
            lines.append(f"  Redis: {told[-1:] if operation.is_transaction else told[:1]!r} {where}")
        return "\n".join(lines)


_UNTOUCHED: Final = [[b"MULTI"], [b"EXEC"]]
"""Requests whose last reply is an empty array unless a watched key has changed."""


def _steps(log: list[tuple[int, Logged]]) -> Iterator[tuple[int, Logged]]:
    """Yield the items that matter for the keys, and the begin of each entry at which a key may expire."""
    deadlines: list[int] = []
    for database, logged in log:
        if logged.operation is not None:
            for word in (word for args in logged.operation.commands() for word in args):
                if isinstance(word, Soon):
                    heappush(deadlines, logged.now_ms + int(word))
        elif not logged.item:
            if not deadlines or deadlines[0] > logged.now_ms:
                continue
            while deadlines and deadlines[0] <= logged.now_ms:
                heappop(deadlines)
        elif not logged.is_attempt and logged.item[0] != b"EFFECTS":
            continue
        yield database, logged


def _windows(operations: list[Operation], places: dict[Operation, int], last: int) -> dict[Operation, range]:
    """Return the possible places of each answered operation that is not in the log."""
    acknowledged = sorted((each.ended, place) for each, place in places.items())
    after = [0, *accumulate((place for _, place in acknowledged), max)]
    sent = sorted((each.began, place - 1) for each, place in places.items())
    before = [*accumulate((place for _, place in reversed(sent)), min, initial=last)][::-1]
    lowest: dict[Operation, int] = {}
    of_session: dict[Session, int] = {}
    for each in operations:
        if each.outcome is Outcome.UNKNOWN or each.outcome is Outcome.NOT_DONE:
            continue
        if each in places:
            of_session[each.session] = places[each]
        else:
            _check_may_be_unlogged(each)
            lowest[each] = max(
                after[bisect_left(acknowledged, (each.began, 0))], of_session.get(each.session, 0)
            )
    windows: dict[Operation, range] = {}
    of_session.clear()
    for each in reversed(operations):
        if each in places:
            of_session[each.session] = min(places[each] - 1, of_session.get(each.session, last))
        elif each in lowest:
            highest = min(before[bisect_left(sent, (each.ended, 0))], of_session.get(each.session, last))
            windows[each] = range(lowest[each], highest + 1)
    return windows


def _check_may_be_unlogged(operation: Operation) -> None:
    reply = operation.replies[-1]
    if operation.outcome is Outcome.READ_ONLY:
        return
    if operation.kind is Kind.WRITE:
        fine = isinstance(reply, ErrorReply) or may_be_noop(operation.args)
        must(fine, f"an acknowledged write is not in the log: {operation}")
    elif operation.kind is Kind.MARKED:
        fine = operation.is_transaction and (reply is None or str(reply).startswith("EXECABORT"))
        must(fine, f"an acknowledged write is not in the log: {operation}")


def _is_compared(operation: Operation) -> bool:
    """Return whether the reply to an operation that is not in the log says something about the state."""
    if operation.outcome is not Outcome.ANSWERED or operation.kind is Kind.WATCH:
        return False
    if operation.kind is Kind.BLOCKING:
        return _element(operation.replies[0]) is not None
    # A transaction may also fail after WATCH because the leader has changed.
    return operation.watch is None or operation.replies[-1] is not None


def _waits(operation: Operation) -> bool:
    """Return whether an operation is a read that may block."""
    part = operation.parts[0]
    return not operation.is_transaction and isinstance(part, list) and part[:2] == [b"XREAD", b"BLOCK"]


def _at_once(args: Args) -> list[Args]:
    """Return requests that run a blocking command without waiting. Its reply is within the last one."""
    return [[b"MULTI"], args, [b"EXEC"]]


def _element(reply: Any) -> str | None:
    """Return the words of a blocking command's reply, the same in RESP2 and RESP3; None if it has none."""
    if reply is None or isinstance(reply, ErrorReply):
        return None
    if isinstance(reply, dict):
        reply = [*reply.items()]
    if isinstance(reply, list | tuple):
        return " ".join(str(_element(each)) for each in reply)
    with contextlib.suppress(ValueError):
        return repr(float(reply))
    return shown([reply])
