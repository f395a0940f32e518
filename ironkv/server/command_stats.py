"""Command statistics: call counts and latencies per command, and the slow log.

Fast commands are not timed one by one: each gets an equal share of the time of its chunk or batch. Calls of
heavy commands (`Command.heavy`) are timed individually, and their time is subtracted from the rest. Entries
that a follower applies for clients of other nodes are not counted.

A share does not show that a command was slow, only that something in its batch was. So the slow log names a
light command only if it was alone, or had nearly all of the arguments, because these cost the time. Otherwise
one entry lists all that may have been slow.
"""

from __future__ import annotations

import contextlib
import functools
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from operator import itemgetter
from time import perf_counter_ns
from typing import TYPE_CHECKING, Any, Final

from ironkv.commands.admin.latency import Latencies
from ironkv.commands.admin.slowlog import (
    ARGUMENTS_MAX,
    LARGE_REPLY,
    LARGE_REQUEST,
    NEVER,
    SLOW,
    CommandLog,
    shortened,
)
from ironkv.commands.blocking import wait_ms
from ironkv.commands.command_usage import Usage
from ironkv.commands.scripting.effects import EFFECTS, apply_effects
from ironkv.commands.table import TABLE, WRITE, Args, Command, Handler, every, find
from ironkv.errors import CommandError, ReplyError
from ironkv.resp.parser import Request
from ironkv.resp.replies import NULL_ARRAY, Reply

if TYPE_CHECKING:
    from ironkv.replication.batch import Batch
    from ironkv.replication.deferred_reply import ReplyReceiver, ScriptRequest
    from ironkv.server.client_state import ClientState

DOMINANT: Final = 0.9
"""Share of a batch's arguments above which a command accounts for the time of its batch."""
FIRST: Final = itemgetter(0)
LIGHT_NS: Final = 20_000
"""Time that a light command usually stays below. A long batch of them is not slow for that reason alone."""
EXEC: Final = b"EXEC"


def _shares(row: Command) -> bool:
    """Return whether a call gets a share of its chunk's time. Script runs are timed individually."""
    return row.route is not WRITE and row.timed is row.handler and not row.runs_lua


class CommandStats:
    """Command statistics of this node. It fills `Command.usage`, the slow log and the latency events."""

    def __init__(self) -> None:
        self.slow_log = CommandLog()
        self.logs = {SLOW: self.slow_log, LARGE_REQUEST: CommandLog(), LARGE_REPLY: CommandLog()}
        """Logs of COMMANDLOG, by name."""
        self.latencies = Latencies()
        self.slow_ns = 0
        """Minimum nanoseconds at which a command is checked for the slow log and latency events."""
        self.large_request = self.large_reply = NEVER
        """Minimum bytes of a request and of a reply that is recorded."""
        self._light: dict[bytes, Usage] = {}
        """Usage of commands that share a chunk's time, by upper-case and lower-case name."""
        self.heavy_command: Command | None = None
        """Heavy command that runs now, or None."""
        self.before_heavy_write: Callable[[], None] = lambda: None
        self._timed_ns = 0
        """Time of heavy commands in the current chunk or batch, in nanoseconds."""
        self._slow: list[tuple[Command, Args, int]] = []
        """Slow heavy commands of the current chunk or batch. Their clients are known at its end."""

    def watch(self, slower_than_us: int, maximum: int, latency_ms: int) -> None:
        """Set the thresholds and the slow log's size (settings `slowlog` and `latency`)."""
        self.slow_log.bound(1000 * slower_than_us, maximum)
        self.latencies.min_ms = latency_ms
        self.slow_ns = min(self.slow_log.minimum, latency_ms * 1_000_000 or self.slow_log.minimum)

    def watch_sizes(self, request: tuple[int, int], reply: tuple[int, int]) -> None:
        """Set the minimum bytes of large requests and replies, and the number of recorded ones."""
        self.logs[LARGE_REQUEST].bound(*request)
        self.logs[LARGE_REPLY].bound(*reply)
        self.large_request = self.logs[LARGE_REQUEST].minimum
        self.large_reply = max(self.logs[LARGE_REPLY].minimum, 1)  # 0 stands for a short reply

    def time_heavy(self) -> dict[bytes, Handler]:
        """Time heavy commands individually. Return the handlers of writes for the state machine."""
        rows = every()
        for row in rows:
            if row.heavy:
                row.timed = self._timed(row)
        for name, row in TABLE.items():
            if _shares(row) and not row.subcommands:
                self._light[name] = row.usage
        return {
            row.wire_name: row.timed
            for row in rows
            if row.route is WRITE and "|" not in row.name and not row.subcommands and not row.runs_on_leader
        } | {EFFECTS: apply_effects}

    def _timed(self, row: Command) -> Handler:
        handler, usage = row.handler, row.usage

        @functools.wraps(handler)
        def timed(subject: Any, args: Args, *rest: Any) -> Reply:
            if row.route is WRITE and subject.keyspace.for_others:
                return handler(subject, args, *rest)
            if row.route is WRITE:
                self.before_heavy_write()
            outer, self.heavy_command = self.heavy_command, row
            began = perf_counter_ns()
            try:
                return handler(subject, args, *rest)
            finally:
                self.heavy_command = outer
                ns = perf_counter_ns() - began
                self._timed_ns += ns
                usage.took(ns)
                if ns >= self.slow_ns:
                    self._slow.append((row, args, ns))

        return timed

    # -- chunks

    def chunk(self, client: ClientState, requests: list[Request], ns: int, single: Command | None) -> None:
        """Record that a client's requests took `ns` nanoseconds.

        Writes among them were only added to a batch. `single` is their command if all have the same.
        """
        calls = len(requests)
        if self._timed_ns:
            ns, self._timed_ns = max(ns - self._timed_ns, 0), 0
        whole = ns
        if calls > 1:
            ns //= calls
        if single is not None:
            if single.route is not WRITE:
                single.usage.share(ns * calls, calls)
        elif calls == 1:
            usage = self._light.get(requests[0][0])
            if usage is not None:
                usage.took(ns)
            else:
                self._charge_others(requests[0][0], requests, ns)
        elif calls:
            self._charge_mixed(requests, ns)
        if self._slow or whole >= self.slow_ns:
            self.note_slow_chunk(client, requests, whole)

    def _charge_mixed(self, requests: list[Request], share: int) -> None:
        for name, count in Counter(map(FIRST, requests)).items():
            usage = self._light.get(name)
            if usage is not None:
                usage.share(share * count, count)
            else:
                self._charge_others(name, requests, share)

    def _charge_others(self, name: bytes, requests: list[Request], share: int) -> None:
        """Charge subcommands, and names in mixed case."""
        row = TABLE.get(name) or TABLE.get(name.upper())
        if row is None or not _shares(row):
            return
        for args in requests:
            if args[0] == name:
                with contextlib.suppress(CommandError):
                    usage = find(args).usage
                    if len(requests) > 1:
                        usage.share(share, 1)
                    else:
                        usage.took(share)

    def note_slow_chunk(self, client: ClientState, requests: list[Request], whole_ns: int) -> None:
        """Record the slow commands of a chunk whose light commands took `whole_ns` together."""
        slow, self._slow = self._slow, []
        for row, args, ns in slow:
            self.note_slow(row, args, ns, client)
        light = []
        for args in requests if whole_ns >= self.slow_ns else ():
            with contextlib.suppress(CommandError):
                row = find(args)
                if _shares(row) and "skip_slowlog" not in row.flags:
                    light.append((row, args))
        for row, args, ns in self._slow_among(light, whole_ns):
            self.note_slow(row, args, ns, client)

    def _slow_among(
        self, light: Sequence[tuple[Command, Args]], whole_ns: int
    ) -> Iterator[tuple[Command, Args, int]]:
        """Yield the slow commands among light ones that took `whole_ns` together, with their nanoseconds.

        If any of them may have been slow, yield one list of them. If the slow log takes all, yield each.
        """
        if not light or whole_ns < self.slow_ns:
            return
        if self.slow_ns == 0:
            yield from ((row, args, whole_ns // len(light)) for row, args in light)
            return
        row, longest = max(light, key=lambda each: len(each[1]))
        if len(longest) >= DOMINANT * sum(len(args) for _, args in light):
            yield row, longest, whole_ns
        elif whole_ns >= self.slow_ns + LIGHT_NS * len(light):
            shown = [b" ".join(shortened(args[:2])) for _, args in light[: ARGUMENTS_MAX - 1]]
            yield row, [b"(one of %d)" % len(light), *shown], whole_ns

    def note_slow(self, row: Command, args: Args, ns: int, client: ClientState | None) -> None:
        now_s = time.time()
        if ns >= self.slow_log.minimum and "skip_slowlog" not in row.flags:
            address, name = (client.address, client.name) if client is not None else ("", b"")
            self.slow_log.note(args, ns // 1000, now_s, address, name)
        self.latencies.note("fast-command" if "fast" in row.flags else "command", ns / 1e6, now_s)

    def invalid_write(self, client: ClientState, row: Command, args: Args) -> None:
        """Record a write with wrong arguments. It joins no batch, and its check is not timed."""
        row.usage.took(0)
        row.usage.failed += 1
        if not self.slow_ns:
            self.note_slow(row, args, 0, client)

    # -- large requests and replies

    def note_large_requests(self, client: ClientState, requests: list[Request]) -> None:
        """Record the large requests of a chunk."""
        for args in requests:
            self._note_large(LARGE_REQUEST, client, args, sum(map(len, args)))

    def note_large_reply(self, client: ClientState, args: Args, size: int) -> None:
        """Record a request with a large reply."""
        self._note_large(LARGE_REPLY, client, args, size)

    def _note_large(self, kind: bytes, client: ClientState, args: Args, size: int) -> None:
        if size >= self.logs[kind].minimum:
            self.logs[kind].note(args, size, time.time(), client.address, client.name)

    # -- scripts

    def script(self, request: ScriptRequest, ns: int, *, failed: bool) -> None:
        """Record a script, or a transaction with one, that ran for `ns` nanoseconds."""
        request.row.usage.took(ns)
        request.row.usage.failed += failed
        if ns >= self.slow_ns:
            self.note_slow(request.row, request.args, ns, request.connection)

    # -- batches

    def batch(self, batch: Batch, ns: int, failed: bool) -> None:
        """Record that a batch of this node's clients was applied in `ns` nanoseconds.

        `failed` means that at least one command returned an error.
        """
        assert batch.replies is not None
        if self._timed_ns:
            ns, self._timed_ns = max(ns - self._timed_ns, 0), 0
        calls = len(batch.replies) - batch.deferred_replies
        if batch.name is None:  # different commands, or none
            calls = self._charge_batch(batch, ns)
        elif calls:
            row = TABLE[batch.name]
            if row.timed is row.handler:
                _charge(row.usage, ns, calls, calls)
        if self._slow or (calls and ns >= self.slow_ns):
            self._note_slow_batch(batch, ns)
        elif not batch.replies and ns >= self.slow_ns:  # the entry only removed expired keys
            self.latencies.note("expire-cycle", ns / 1e6, time.time())
        if failed:
            _count_failures(batch)

    def _charge_batch(self, batch: Batch, ns: int) -> int:
        """Charge the commands of a batch that took `ns` nanoseconds, and return their number."""
        names = [args[0] for args, _ in _commands(batch)]
        share = ns // max(len(names), 1)
        for name, count in Counter(names).items():
            row = TABLE.get(name)
            if row is not None and row.timed is row.handler and not row.subcommands:
                _charge(row.usage, share * count, count, len(names))
        return len(names)

    def _note_slow_batch(self, batch: Batch, whole_ns: int) -> None:
        """Record the slow commands of a batch whose light commands took `whole_ns` together."""
        slow, self._slow = self._slow, []
        waiting = _waiting(batch)
        light = []
        for args, _ in _commands(batch) if whole_ns >= self.slow_ns else ():
            row = TABLE.get(args[0])
            if row is not None and row.timed is row.handler and id(args) not in waiting:
                light.append((row, args))
        slow += self._slow_among(light, whole_ns)
        entries = {id(args): (row, args, ns) for row, args, ns in slow if id(args) not in waiting}
        for args, owner in _commands(batch) if entries else ():  # in the order in which they ran
            if (entry := entries.pop(id(args), None)) is not None:
                row, _, ns = entry
                client: ClientState | None = getattr(owner, "connection", None)
                name = args[0] if client is None else _spelled(args[0], client.written_name)
                self.note_slow(row, [name, *args[1:]], ns, client)
        for entry in entries.values():  # a list of several commands
            self.note_slow(*entry, None)


def _spelled(name: bytes, written: bytes) -> bytes:
    """Return a canonical name as its client spells names, in upper or lower case.

    `written` is the name of the client's newest write.
    """
    if written.upper() == name:
        return written
    return name.lower() if written.islower() else name


def _charge(usage: Usage, ns: int, calls: int, together: int) -> None:
    """Add calls that took `ns` nanoseconds. They ran among `together` calls that were timed as one."""
    if together > 1:
        usage.share(ns, calls)
    else:
        usage.took(ns, calls)


def _commands(batch: Batch) -> Iterator[tuple[Args, ReplyReceiver]]:
    """Yield the commands of a batch and of its transactions, each with its receiver."""
    items = (item for item in batch.items if type(item) is not int)
    for owner, count in zip(batch.owners, batch.counts, strict=True):
        for item in islice(items, count):
            if type(item) is list:
                yield item, owner
                if item[0] == EXEC:
                    yield from ((each, owner) for each in item[2] if type(each) is list)


def _answered(batch: Batch) -> Iterator[tuple[Any, Reply]]:
    """Yield the items of an applied batch that have a reply, each with it."""
    assert batch.replies is not None
    return zip((item for item in batch.items if type(item) is not int), batch.replies, strict=True)


def _waiting(batch: Batch) -> set[int]:
    """Return the `id` of each request that found nothing and whose client still waits."""
    return {
        id(item)
        for item, reply in _answered(batch)
        if (reply is None or reply is NULL_ARRAY)
        and type(item) is list
        and (row := TABLE.get(item[0])) is not None
        and row.blocks
        and wait_ms(row, item) is not None
    }


def _count_failures(batch: Batch) -> None:
    for item, reply in _answered(batch):
        if isinstance(reply, ReplyError) and type(item) is list:
            row = TABLE.get(item[0])
            if row is not None and not row.subcommands:
                row.usage.failed += 1
