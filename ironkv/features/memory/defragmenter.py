"""Defragmenter: returns memory to the system after nearly all keys were deleted.

Python returns an arena of 1 MB to the system only when the last object in it is gone. A key name in the slow
log, a small log entry, a cached option or the table of an empty slot is enough to hold a whole arena. Without
this module, a node would keep much of its former size after FLUSHALL. So these small objects are freed, and
allocated again next to each other.
"""

from __future__ import annotations

import gc
import pickle
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final

from ironkv.errors import FatalError
from ironkv.features.memory.buffers import drop_log_caches
from ironkv.features.memory.pressure import holds_extra
from ironkv.state.commands.admin.process_memory import SELDOM, process_memory
from ironkv.state.commands.table import every
from ironkv.state.types.recent import forget_recent

if TYPE_CHECKING:
    from ironkv.server.server import Server

KEYS_LEFT: Final = 2_000
"""Number of keys up to which a node counts as nearly empty."""
QUIET: Final = 100
"""Number of changes between two checks up to which a node counts as idle.

A busy node would soon need the memory again.
"""
GROWTH_MIN: Final = 24 << 20
"""Bytes by which the process must have grown since its start for an attempt to be worthwhile."""
PAUSE_S: Final = 10.0
"""Minimum seconds between two attempts. They may be futile, because a few large keys can hold the memory."""


def _held() -> int:
    return process_memory.bytes(SELDOM) + process_memory.unused


@contextmanager
def _set_aside(held: deque[Any] | dict[Any, Any]) -> Iterator[None]:
    """Free the contents of a collection, and then fill it with equal ones."""
    saved = pickle.dumps(held)
    held.clear()
    try:
        yield
    finally:
        if isinstance(held, dict):
            held.update(pickle.loads(saved))
        else:
            held.extend(pickle.loads(saved))


def _clear_free_lists() -> None:
    """Free the objects that Python keeps for reuse. Only a full collection does that."""
    # The cache of attribute lookups keeps the names that C code has made for them.
    getattr(sys, "_clear_internal_caches", sys._clear_type_cache)()
    gc.collect(1)
    # Hide all objects from the full collection, which would otherwise visit millions of elements.
    gc.freeze()
    gc.collect()
    gc.unfreeze()


class Defragmenter:
    """Returns memory once the keys are gone and the writes have ended."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._keyspace = server.group.keyspace
        self._at_start = _held()
        self._changes = self._changes_when_returned = 0
        """Changes of the keyspace up to the last check, and up to the last attempt."""
        self._changes_when_asked = 0
        """Changes of the keyspace up to the last time that the caches of the log were dropped."""
        self._next_s = 0.0

    def check(self) -> None:
        """Return memory if that is due. Call it once a second."""
        group = self._server.group
        keyspace = self._keyspace
        now_s = group.cron.now_s
        counters = keyspace.counters
        changes = counters.changes + counters.expired + counters.expired_fields + counters.clears
        is_quiet = abs(changes - self._changes) <= QUIET
        self._changes = changes
        # A snapshot in progress may still hold deleted keys.
        is_freed = not (group.loading or holds_extra(keyspace))
        if not (is_quiet and is_freed) or changes == self._changes_when_returned or now_s < self._next_s:
            return
        if _held() - self._at_start < GROWTH_MIN or sum(map(len, keyspace.used())) > KEYS_LEFT:
            return
        if changes != self._changes_when_asked:
            self._changes_when_asked = changes
            if drop_log_caches(group):
                return
        self._changes_when_returned = changes
        self._next_s = now_s + PAUSE_S
        try:
            self._gather()
        except Exception as error:
            raise FatalError(
                f"the databases were left incomplete while memory was returned: {error!r}"
            ) from error
        process_memory.return_pages()

    def _gather(self) -> None:
        """Replace the small objects that lie between the deleted keys by equal ones that lie together."""
        server = self._server
        stats = self._server.group.stats
        scattered: list[deque[Any] | dict[Any, Any]] = [server.group.persistence.compaction.marks]
        scattered += stats.history, stats.commits.counts, stats.applies.counts, stats.batches.counts
        scattered += [command.usage.counts for command in every() if command.usage.counts]
        scattered += [log.entries for log in server.command_stats.logs.values()]
        scattered += [record() for record in server.records]
        forget_recent()
        # Free all of them before allocating any again. Otherwise Python would put the new objects into the
        # gaps of the arenas that should become empty.
        with ExitStack() as aside:
            for database in self._keyspace.used():
                aside.enter_context(database.empty_slots_set_aside())
            for held in scattered:
                aside.enter_context(_set_aside(held))
            _clear_free_lists()
