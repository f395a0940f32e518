"""Calls of the hooks and the handler of a row, without a node."""

from __future__ import annotations

import gc
import tracemalloc
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from time import thread_time_ns
from typing import Final

from ironkv.errors import CommandError
from ironkv.modules.migration.commands import source_commands
from ironkv.resp.replies import Reply, encode
from ironkv.state.commands import blocking
from ironkv.state.commands.costs.model import Cost, Sizes, cost_of_state
from ironkv.state.commands.key_specs import keys_and_uses
from ironkv.state.commands.reply_future import WouldBlock
from ironkv.state.commands.routing import classify
from ironkv.state.commands.table import LOCAL, WORD_NS, WRITE, Args, Command
from ironkv.state.types.packing import PackedValue
from tests.rows import limits
from tests.rows.data import NOW_MS, Data
from tests.rows.limits import FACTOR, NO_EXCESS, RUN_MAX_NS, SLACK_BYTES, Excess, allowed_ns, confirmed
from tests.rows.requests import shown

COPIES_MAX: Final = 16
"""Copies of a stored string that a reply may hold without an estimate. The server charges them as output."""
SCRATCH_BYTES: Final = 100_000
"""Memory that any command may need while it runs. Only one command runs at a time."""


def has_arity(row: Command, args: Args) -> bool:
    return row.minimum <= len(args) <= row.maximum


def runs_alone(row: Command) -> bool:
    """Return whether the handler of a row needs nothing but keys. `served` measures the other rows."""
    if row.route is LOCAL or row.runs_lua or row.subcommands:
        return False
    return bool(row.keys[0] or row.find_keys) or "keyspace" in row.acl_categories


@contextmanager
def naming(args: Args) -> Iterator[None]:
    """Add the request to the text of an exception."""
    try:
        yield
    except BaseException as error:
        error.add_note(f"request: {shown(args)}")
        raise


def call_hooks(row: Command, data: Data, requests: Iterable[Args]) -> None:
    """Call every hook of a row, whatever its check says. Raises what a hook must not raise."""
    for args in requests:
        if has_arity(row, args):
            with naming(args):
                _call_hooks(row, data, args)


def _call_hooks(row: Command, data: Data, args: Args) -> None:
    db = data.db
    with suppress(CommandError):
        row.verify([*args], data.keyspace)  # a check may replace passwords
    if callable(row.level) and len(args) == row.unchecked_size:
        with suppress(CommandError):
            assert not row.level(args), "an older node would get a form that it does not know"
    with suppress(CommandError):
        row.key_args(args)
    keys_and_uses(row, args)
    row.slot_of(args)
    if row.key_flags_of is not None:
        row.key_flags_of(args)
    if row.find_prefixes is not None:
        with suppress(CommandError):
            row.find_prefixes(data.keyspace.tables, args)
    classify(row, args)  # it calls `shard_refusal`, for requests that nothing has checked
    if row.fills is not None:
        row.fills(args, 0, {(0, b"list"), (1, b"list")})
    if row.blocks:
        blocking.with_less_time(row, args, 5.0)
        with suppress(CommandError):
            blocking.same_request(row, args, row, args)
    if row.route is WRITE:
        row.needs_trial(args)
    elif row.has_estimate(args):
        cost = cost_of_state(row, Sizes(db, RUN_MAX_NS), args)
        assert min(cost.work, cost.memory, cost.scratch) >= 0
    if row.allocates is not None:
        with suppress(CommandError):
            cost = row.allocates(db, args)
            assert min(cost.memory, cost.scratch) >= 0
    if source_commands.is_write(row) and not row.subcommands:
        with suppress(CommandError):
            source_commands.normalized(row, [*args])


def excess(row: Command, data: Data, args: Args, above: float) -> Excess:
    """Return the largest excess of a request. One above the ratio `above` is confirmed."""
    if row.route is WRITE and row.needs_trial(args):
        return NO_EXCESS  # it claims no cost, because the leader measures it
    return Measurement(row, data, args).excess(above)


class Measurement:
    """Measurements of one request of a row that `runs_alone`. Each run begins with the original values."""

    def __init__(self, row: Command, data: Data, args: Args) -> None:
        self._row = row
        self._data = data
        self._args = args
        self._has_keys = bool(row.keys[0] or row.find_keys)
        self._is_valid = True
        self._has_deleted = False
        data.restore(args)
        self._runs = 0
        self._reply = NO_EXCESS
        self._cost: Cost = limits.estimate(row, data.db, args)
        packed = [key for key in dict.fromkeys(args[1:3]) if type(data.stored(key)) is PackedValue]
        self._cost += Sizes(data.db, 0).unpacking(packed)
        """The estimate, and the unpacking of the first keys, which is bounded by `packing.ELEMENTS_MAX`."""

    def excess(self, above: float) -> Excess:
        if self._cost.work > RUN_MAX_NS:
            return NO_EXCESS
        found = [confirmed(self._admit, "its hooks", self._args, above)]
        if self._is_valid:
            running = confirmed(self._run, "it", self._args, above)
            if not self._has_deleted:
                found += [running, self._reply]
                if self._row.route is WRITE:
                    found.append(self._memory(above))
        return max(found)

    def _admit(self) -> tuple[int, int]:
        """Do what the leader does before a request runs or is logged."""
        row = self._row
        args = self._args
        db = self._data.db
        limits.forget_caches()
        began = thread_time_ns()
        try:
            if row.route is WRITE and len(args) != row.unchecked_size:
                row.verify(args, db.keyspace)
            if row.route is not WRITE and row.has_estimate(args):
                cost_of_state(row, Sizes(db, RUN_MAX_NS), args)
        except CommandError:
            self._is_valid = False
        return thread_time_ns() - began, allowed_ns(self._cost.work)

    def _run(self) -> tuple[int, int]:
        data = self._data
        data.restore(self._args)
        # Freeing a value that the request replaces is paid for by the writes that have made the value.
        replaced = [*map(data.stored, {*self._args})]
        changes = data.keyspace.counters.changes
        elements = self._elements()
        self._runs += 1
        if self._runs > 1 and data.small is not None:
            # Restoring a large value has pushed the interpreter's code out of the processor's caches.
            Measurement(self._row, data.small, self._args)._run()
        limits.forget_caches()
        began = thread_time_ns()
        reply = self._handle()
        size = len(encode(reply, 2))
        took_ns = thread_time_ns() - began
        self._has_deleted = self._row.deletes and (
            data.keyspace.counters.changes != changes or not self._has_keys
        )
        removed = max(0, elements - self._elements())
        self._note_write()
        del replaced
        if self._has_deleted:
            return 0, 1
        output = min(size, COPIES_MAX * _longest_string(reply))
        limit_ns = allowed_ns(self._cost.work + output + WORD_NS * removed)
        # Sending a byte takes at least a nanosecond. Unlike a time, this size is the same on every machine.
        self._reply = Excess(size / limit_ns, f"its reply had {size:,} bytes of {limit_ns:,}", self._args)
        return took_ns, limit_ns

    def _elements(self) -> int:
        """Return the length of the collection at the first key. XADD, for example, may also delete."""
        return Sizes(self._data.db, 0).count(self._args[1]) if self._row.has_one_key else 0

    def _handle(self) -> Reply:
        keyspace = self._data.keyspace
        keyspace.applying = self._row.route is WRITE
        try:
            return self._row.handler(self._data.db, self._args, NOW_MS)
        except CommandError as error:
            return error.with_traceback(None)
        except WouldBlock:
            return None
        finally:
            keyspace.applying = False

    def _note_write(self) -> None:
        if self._row.route is WRITE:
            self._data.note_write(self._args if self._has_keys else ())

    def _memory(self, above: float) -> Excess:
        """Return the excess in the memory that a write keeps, or needs while it runs."""
        excess = self._traced(exactly=False)
        return self._traced(exactly=True) if excess.ratio > above else excess

    def _traced(self, *, exactly: bool) -> Excess:
        """Trace the memory of a run. Only the slow, exact way subtracts the values that the run replaces."""
        data = self._data
        cost = self._cost
        if not exactly:
            data.restore(self._args)
        tracemalloc.start()
        try:
            if exactly:
                data.restore(self._args)
                self._handle()  # it may fill tables that exist once, or replace those of a database
                self._note_write()
                data.restore(self._args)
                gc.collect()  # it also empties the interpreter's lists of free objects
            before = tracemalloc.get_traced_memory()[0]
            tracemalloc.reset_peak()
            self._handle()
            peak = tracemalloc.get_traced_memory()[1] - before
            data.pack()
            if exactly:
                limits.forget_caches()
                gc.collect()
            kept = tracemalloc.get_traced_memory()[0] - before
        finally:
            tracemalloc.stop()
            self._note_write()
        kept_max = FACTOR * cost.memory + SLACK_BYTES
        peak_max = FACTOR * (cost.memory + cost.scratch) + SLACK_BYTES + SCRATCH_BYTES
        return max(
            Excess(kept / kept_max, f"it kept {kept:,} bytes of {kept_max:,}", self._args),
            Excess(peak / peak_max, f"it needed {peak:,} bytes of {peak_max:,}", self._args),
        )


def _longest_string(reply: Reply) -> int:
    if isinstance(reply, bytes):
        return len(reply)
    if isinstance(reply, dict):
        return _longest_string([*reply, *reply.values()])
    if isinstance(reply, list | tuple):
        return max(map(_longest_string, reply[:COPIES_MAX]), default=0)
    return 0
