"""An emptied node: returns the memory that deleted keys have left behind.

Python returns an arena of 1 MB to the system only when the last object in it is gone. A key name in the slow
log, a small log entry, a cached option or the table of a slot without keys is enough to hold one. So these
are freed or moved.
"""

from __future__ import annotations

import gc
import pickle
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Final

from ironkv.errors import Fault
from ironkv.features.memory.buffers import drop_log_caches
from ironkv.state.commands.admin.process_memory import SELDOM, process_memory
from ironkv.state.commands.table import every
from ironkv.state.types.recent import forget_recent

if TYPE_CHECKING:
    from ironkv.server.server import Server

KEYS_LEFT: Final = 2_000
"""Maximum keys of a node that counts as emptied."""
QUIET: Final = 100
"""Maximum changes between two checks. A busy node would soon need the memory again."""
GROWTH_MIN: Final = 24 << 20
"""Minimum bytes that the process holds beyond those of its start."""
PAUSE_S: Final = 10.0
"""Minimum time between two attempts. A few large collections also count as few keys."""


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
        (held.update if isinstance(held, dict) else held.extend)(pickle.loads(saved))


def _clear_free_lists() -> None:
    """Free the objects that Python keeps for reuse. Only a full collection does that."""
    # The cache of attribute lookups keeps the names that C code has made for them.
    getattr(sys, "_clear_internal_caches", sys._clear_type_cache)()
    gc.collect(1)
    gc.freeze()  # so that it visits nothing: a few keys may hold millions of elements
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
        """The same up to the last time that the caches of the log were dropped."""
        self._next_s = 0.0

    def check(self) -> None:
        """Return memory if that is due. Call it once a second."""
        group = self._server.group
        keyspace = self._keyspace
        now_s = group.cron.now_s
        changes = keyspace.changes + keyspace.expired + keyspace.expired_fields + keyspace.clears
        is_quiet = abs(changes - self._changes) <= QUIET
        self._changes = changes
        # A snapshot in progress may still hold deleted keys.
        is_freed = not (group.loading or keyspace.pending_free) and keyspace.before_write is None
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
            raise Fault(f"the databases were left incomplete while memory was returned: {error!r}") from error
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
        # All of them are freed before any is made again, because a new object goes next to an old one.
        with ExitStack() as aside:
            for database in self._keyspace.used():
                aside.enter_context(database.empty_slots_set_aside())
            for held in scattered:
                aside.enter_context(_set_aside(held))
            _clear_free_lists()
