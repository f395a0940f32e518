"""Command statistics: call counts and latencies per command (INFO commandstats), and the slow log.

Reads and commands such as PING are timed one by one. Writes are applied in *batches*, one for each log entry,
and timing each SET would cost too much. So there are two kinds of writes:

    heavy   A write that can be slow, such as SUNIONSTORE (`Command.heavy`). It is timed individually.
    light   Any other write. The light writes of a batch get equal shares of the batch's remaining time.

When a batch is slow, it is therefore unknown which light write was the cause. The slow log blames a single
light write only if that write has at least 90 % of the arguments of all light writes in the batch, like one
huge MSET among a few SETs. If no write stands out, the slow log gets one entry that lists the candidates.

A node only counts the commands of its own clients, and not the entries that it applies as a follower.
"""

import functools
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from ironkv.errors import ReplyError
from ironkv.histogram import SMALL
from ironkv.replication.group import Group
from ironkv.replication.writes.batch import Batch, ReplyReceiver
from ironkv.resp.replies import NULL_ARRAY, Reply
from ironkv.state.commands.admin.latency import Latencies
from ironkv.state.commands.admin.slowlog import (
    ARGUMENTS_MAX,
    LARGE_REPLY,
    LARGE_REQUEST,
    NEVER,
    SLOW,
    CommandLog,
    shortened,
)
from ironkv.state.commands.blocking import wait_ms
from ironkv.state.commands.bulk import NAME
from ironkv.state.commands.command_usage import CommandUsage
from ironkv.state.commands.scripting.effects import EFFECTS, apply_effects
from ironkv.state.commands.table import (
    SHORT_REQUEST,
    TABLE,
    WRITE,
    Args,
    Command,
    Handler,
    every,
    find,
    meant_by,
)
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.machine.items import Transaction
from ironkv.system import clock

DOMINANT: Final = 0.9
"""Fraction of a batch's arguments from which one command is blamed for the time of the whole batch."""
LIGHT_NS: Final = 20_000
"""Nanoseconds allowed for each light command, so that a batch is not reported merely for being long."""


class RequestSender(ReplyReceiver):
    """Sender of requests, as the slow log names it. This is the base of `server.client.Client`."""

    __slots__ = ("address", "name", "pending_bytes", "written_name")

    def __init__(self) -> None:
        super().__init__()
        self.address = ""
        self.name = b""
        self.written_name = b""
        """Name of the last write as the client spelled it. Batches have only the canonical name."""
        self.pending_bytes = 0
        """Approximate wire size of the requests whose replies batches owe."""


class CommandStats:
    """Command statistics of this node. It fills `Command.usage`, the slow log and the latency events."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self._keyspace = group.keyspace
        self.slow_log = CommandLog()
        self.logs = {SLOW: self.slow_log, LARGE_REQUEST: CommandLog(), LARGE_REPLY: CommandLog()}
        """Logs of COMMANDLOG, by name."""
        self.latencies = Latencies()
        self.slow_ns = 0
        """Minimum nanoseconds at which a command is checked for the slow log and latency events."""
        self.large_request = self.large_reply = NEVER
        """Minimum bytes of a request and of a reply that is recorded."""
        self._timed_ns = 0
        """Time of the commands of the current batch that were timed individually, in nanoseconds."""
        self._announced = 0
        """Index of the last entry for which a heavy write has announced the commit."""
        self._slow: list[tuple[Command, Args, int]] = []
        """Slow heavy writes of the current batch. Their clients are known once the batch is applied."""
        group.machine.handlers = self._time_heavy_writes()
        group.events.batch_applied.subscribe(self._on_batch)

    def configure(self) -> None:
        """Apply the settings `slowlog` and `latency`."""
        group = self._group
        slowlog = group.settings.slowlog
        latency_ms = group.settings.latency.monitor_threshold_ms
        self.slow_log.bound(1000 * slowlog.log_slower_than, slowlog.max_len)
        self.latencies.min_ms = latency_ms
        self.slow_ns = min(self.slow_log.minimum, latency_ms * 1_000_000 or self.slow_log.minimum)
        self.logs[LARGE_REQUEST].bound(slowlog.request_larger_than, slowlog.large_request_max_len)
        self.logs[LARGE_REPLY].bound(slowlog.reply_larger_than, slowlog.large_reply_max_len)
        self.large_request = self.logs[LARGE_REQUEST].minimum
        self.large_reply = max(self.logs[LARGE_REPLY].minimum, 1)  # 0 stands for a short reply

    # -- single calls

    def took(self, client: RequestSender, command: Command, args: Args, ns: int) -> None:
        """Record a call that took `ns` nanoseconds."""
        usage = command.usage
        if ns < 1_024_000:  # as `CommandUsage.took` does, without a call
            usage.ns += ns
            usage.counts[SMALL[ns // 1000]] += 1
        else:
            usage.took(ns)
        if ns >= self.slow_ns:
            self.note_slow(command, args, ns, client)
        if self._keyspace.applying:
            self._timed_ns += ns

    def took_together(
        self, client: RequestSender, command: Command, name: bytes, keys: list[bytes], ns: int
    ) -> None:
        """Record a pipeline of one command, such as GET a, GET b, that has taken `ns` nanoseconds in total.

        Each of the `keys` counts as one call. `name` is the command's name for the slow log.
        """
        usage = command.usage
        calls = len(keys)
        if calls == 1 and ns < 1_024_000:  # as `CommandUsage.took` does, without a call
            usage.ns += ns
            usage.counts[SMALL[ns // 1000]] += 1
        else:
            _charge(usage, ns, calls, calls)
        if ns >= self.slow_ns:
            for slow in self._slow_among([(command, [name, key]) for key in keys], ns):
                self.note_slow(*slow, client)

    def _time_heavy_writes(self) -> dict[bytes, Handler]:
        """Time heavy writes individually. Return the handlers of all writes for the state machine."""
        writes = [command for command in every() if command.route is WRITE]
        for command in writes:
            if command.heavy:
                command.timed = self._timed(command)
        return {
            command.wire_name: command.timed
            for command in writes
            if "|" not in command.name and not command.subcommands and not command.runs_on_leader
        } | {EFFECTS: apply_effects}

    def _timed(self, command: Command) -> Handler:
        handler = command.handler
        usage = command.usage

        @functools.wraps(handler)
        def timed(database: Database, args: Args, now_ms: int) -> Reply:
            if database.keyspace.for_others:
                return handler(database, args, now_ms)
            keyspace = self._keyspace  # it is not applying while a write runs on a draft
            if keyspace.applied_index != self._announced and keyspace.applying and not self._group.loading:
                if _is_quick(command, args):
                    self._group.driver.announce_commit_to_clients()
                else:
                    self._announced = keyspace.applied_index
                    self._group.driver.announce_commit()
            timed_ns = self._timed_ns
            began = clock.stopwatch_ns()
            try:
                return handler(database, args, now_ms)
            finally:
                ns = clock.stopwatch_ns() - began
                self._timed_ns = timed_ns + ns
                usage.took(ns)
                if ns >= self.slow_ns:
                    self._slow.append((command, args, ns))

        return timed

    # -- the slow log

    def _slow_among(
        self, light: Sequence[tuple[Command, Args]], whole_ns: int
    ) -> Iterator[tuple[Command, Args, int]]:
        """Yield slow log entries for light commands that were timed together, and took `whole_ns` in total.

        Each entry is (command, arguments, nanoseconds). If one command has nearly all of the arguments, it is
        blamed for the whole time. Otherwise a slow total gives a single entry that lists the candidates, such
        as `(one of 2) "SET a" "SET b"`. If the slow log's threshold is 0, each command gets an entry with an
        equal share of the time.
        """
        if not light or whole_ns < self.slow_ns:
            return
        if self.slow_ns == 0:
            yield from ((command, args, whole_ns // len(light)) for command, args in light)
            return
        sizes = [len(args) for _, args in light]
        command, longest = light[sizes.index(max(sizes))]
        if len(longest) >= DOMINANT * sum(sizes):
            yield command, longest, whole_ns
        elif whole_ns >= self.slow_ns + LIGHT_NS * len(light):
            shown = [b" ".join(shortened(args[:2])) for _, args in light[: ARGUMENTS_MAX - 1]]
            yield command, [b"(one of %d)" % len(light), *shown], whole_ns

    def note_slow(self, command: Command, args: Args, ns: int, client: RequestSender | None) -> None:
        now_s = clock.wall_s()
        if ns >= self.slow_log.minimum and "skip_slowlog" not in command.flags:
            address, name = (client.address, client.name) if client is not None else ("", b"")
            self.slow_log.note(args, ns // 1000, now_s, address, name)
        self.latencies.note("fast-command" if "fast" in command.flags else "command", ns / 1e6, now_s)

    # -- large requests and replies

    def note_large_requests(self, client: RequestSender, requests: list[Args]) -> None:
        """Record the large requests of a chunk."""
        for args in requests:
            if meant_by(args) is not None:  # nobody knows which argument of an unknown command is a password
                self._note_large(LARGE_REQUEST, client, args, sum(map(len, args)))

    def note_large_reply(self, client: RequestSender, args: Args, size: int) -> None:
        """Record a request with a large reply."""
        self._note_large(LARGE_REPLY, client, args, size)

    def _note_large(self, kind: bytes, client: RequestSender, args: Args, size: int) -> None:
        if size >= self.logs[kind].minimum:
            self.logs[kind].note(args, size, clock.wall_s(), client.address, client.name)

    # -- batches

    def _on_batch(self, batch: Batch, ns: int, failed: bool) -> None:
        """Update the statistics for a batch of this node's clients, which took `ns` nanoseconds to apply.

        `failed` is true if at least one command of the batch returned an error.
        """
        assert batch.replies is not None
        if self._timed_ns:
            ns = max(ns - self._timed_ns, 0)
            self._timed_ns = 0
        calls = len(batch.replies) - batch.typed
        if batch.name is None or TABLE[batch.name].subcommands:  # different commands, or none
            calls = self._charge_batch(batch, ns)
        elif calls:
            command = TABLE[batch.name]
            if command.timed is command.handler:
                _charge(command.usage, ns, calls, calls)
        if self._slow or (calls and ns >= self.slow_ns):
            self._note_slow_batch(batch, ns)
        elif not batch.replies and ns >= self.slow_ns:  # the entry only removed expired keys
            self.latencies.note("expire-cycle", ns / 1e6, clock.wall_s())
        if failed:
            _count_failures(batch)

    def _charge_batch(self, batch: Batch, ns: int) -> int:
        """Charge the commands of a batch that took `ns` nanoseconds, and return their number."""
        writes = _writes(batch)
        names = [*map(NAME, writes)]
        share = ns // max(len(names), 1)
        for name, count in Counter(names).items():
            command = TABLE.get(name)
            if command is not None and command.subcommands:
                for args in writes:
                    if args[0] == name:
                        _charge(find(args).usage, share, 1, len(names))
            elif command is not None and command.timed is command.handler:
                _charge(command.usage, share * count, count, len(names))
        return len(names)

    def _note_slow_batch(self, batch: Batch, whole_ns: int) -> None:
        """Record the slow commands of a batch whose light commands took `whole_ns` together."""
        slow = self._slow
        self._slow = []
        waiting = _waiting(batch)
        light = []
        for args in _writes(batch) if whole_ns >= self.slow_ns else ():
            command = TABLE.get(args[0])
            if command is not None and command.timed is command.handler and id(args) not in waiting:
                light.append((command, args))
        slow += self._slow_among(light, whole_ns)
        entries = {id(args): (command, args, ns) for command, args, ns in slow if id(args) not in waiting}
        for args, owner in _commands(batch) if entries else ():  # in the order in which they ran
            if (entry := entries.pop(id(args), None)) is not None:
                command, _, ns = entry
                client = owner.origin if isinstance(owner.origin, RequestSender) else None
                name = args[0] if client is None else _spelled(args[0], client.written_name)
                self.note_slow(command, [name, *args[1:]], ns, client)
        for entry in entries.values():  # a list of several commands
            self.note_slow(*entry, None)


def _is_quick(command: Command, args: Args) -> bool:
    """Return whether a call of a heavy write is too short to block the leader (`Driver.announce_commit`).

    Examples are the pop of a job, and HDEL of a few fields. In a transaction, each command is judged alone.
    """
    if command.name == "EXEC":
        return True
    takes_few = command.blocks or "fast" in command.flags
    return takes_few and len(args) <= SHORT_REQUEST and not command.needs_dry_run(args)


def _spelled(name: bytes, written: bytes) -> bytes:
    """Return the upper-case command `name` as the client probably typed it, for the slow log.

    The log entry does not keep the client's spelling. So the case is guessed from `written`, the name of the
    client's latest write. For example, `SET` becomes `set` if the client last sent `hset`.
    """
    if written.upper() == name:
        return written
    return name.lower() if written.islower() else name


def _charge(usage: CommandUsage, ns: int, calls: int, together: int) -> None:
    """Add `calls` calls that took `ns` nanoseconds in all. `together` calls were timed as one block."""
    if together > 1:
        usage.share(ns, calls)
    else:
        usage.took(ns, calls)


def _writes(batch: Batch) -> list[Args]:
    """Return the commands of a batch and of its transactions."""
    found: list[Args] = []
    for item in batch.items:
        if type(item) is list:
            found.append(item)
        elif type(item) is Transaction:
            found += [each for each in item.parts if type(each) is list]
    return found


def _commands(batch: Batch) -> Iterator[tuple[Args, ReplyReceiver]]:
    """Yield each command of a batch and of its transactions, with the receiver of its reply."""
    items = batch.answered()
    for owner, count in zip(batch.owners, batch.counts, strict=True):
        for item in islice(items, count):
            if isinstance(item, list):
                yield item, owner
            elif type(item) is Transaction:
                yield from ((each, owner) for each in item.parts if isinstance(each, list))


def _answered(batch: Batch) -> Iterator[tuple[object, Reply]]:
    """Yield (item, reply) for each item of an applied batch that has a reply."""
    assert batch.replies is not None
    return zip(batch.answered(), batch.replies, strict=True)


def _waiting(batch: Batch) -> set[int]:
    """Return the `id` of each blocking request, such as BLPOP, that found nothing and keeps waiting."""
    return {
        id(item)
        for item, reply in _answered(batch)
        if (reply is None or reply is NULL_ARRAY)
        and type(item) is list
        and (command := TABLE.get(item[0])) is not None
        and command.blocks
        and wait_ms(command, item) is not None
    }


def _count_failures(batch: Batch) -> None:
    for item, reply in _answered(batch):
        if isinstance(reply, ReplyError) and type(item) is list and item[0] in TABLE:
            find(item).usage.failed += 1
