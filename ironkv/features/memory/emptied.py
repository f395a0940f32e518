"""An emptied node: returns the memory that deleted keys have left behind.

Python returns an arena of 1 MB to the system only when the last object in it is gone. A key name in the slow
log, a small log entry or the table of a slot without keys is enough to hold one. So these are freed or moved.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from ironkv.commands.admin.process_memory import SELDOM, process_memory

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


class Emptied:
    """Returns memory once the keys are gone and the writes have ended."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._keyspace = server.group.keyspace
        self._at_start = _held()
        self._changes = self._changes_when_returned = 0
        """Changes of the keyspace up to the last check, and up to the last attempt."""
        self._next_s = 0.0

    def check(self) -> None:
        """Return memory if that is due. Call it once a second."""
        group, keyspace = self._server.group, self._keyspace
        now_s = group.cron.now_s
        changes = keyspace.changes + keyspace.expired + keyspace.expired_fields + keyspace.clears
        is_quiet, self._changes = abs(changes - self._changes) <= QUIET, changes
        # A snapshot in progress may still hold deleted keys.
        is_freed = not (group.loading or keyspace.pending_free) and keyspace.before_write is None
        if not (is_quiet and is_freed) or changes == self._changes_when_returned or now_s < self._next_s:
            return
        if _held() - self._at_start < GROWTH_MIN or sum(map(len, keyspace.used())) > KEYS_LEFT:
            return
        self._changes_when_returned, self._next_s = changes, now_s + PAUSE_S
        for database in keyspace.used():
            database.release_tables()
        group.driver.core.drop_tail()
        group.persistence.compaction.move()
        self._server.emptied()
        process_memory.return_pages()
