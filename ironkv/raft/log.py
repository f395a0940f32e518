"""The Raft log as the core sees it: the newest entries in memory, and older ones on disk.

The entries in memory are called the *tail*, and the log on disk is the *journal*. `Log` does no writing
itself. It hands out the entries to write, is told when the write has completed, and tracks these indexes:

    written          the last entry that was handed to the journal
    durable          the last entry that the journal has reported as fsynced
    commit           the last entry that is known to be committed
    applying_index   the last entry that was handed out to be applied

These invariants hold between calls, and comments refer to them by number:

    G1  first_index - 1 <= applying_index <= commit <= last_index
    G2  durable <= written <= last_index
    G3  An entry at or below `commit` is never replaced (§5.4.3).
    G4  The tail holds every entry that is not durable. The core reads only older entries from the journal,
        where no write in progress changes anything.
    G5  Terms never decrease along the log.

At most one write is in progress. Suppose that it covers the entries 5 to 9, and a new leader replaces the
entries from 7 on before it completes. The write then makes only 5 and 6 durable, because the 7 to 9 on disk
are not the ones in the log.

If the log does not contain the last entry of a snapshot from the leader, the snapshot replaces the whole log
(§7). Until the journal has been emptied too, the journal's entries belong to the discarded log, and the core
must not read them. During that time, `_base` holds the index and the term of the snapshot.
"""

from collections.abc import Sequence
from typing import Final, Protocol

from ironkv.errors import DamagedEntry, FatalError, InvariantViolation
from ironkv.raft.messages import Entry

ENTRY_OVERHEAD: Final = 96
"""Bytes that size limits add to each entry's data, for its Python object and its framing in a message."""


class Stored(Protocol):
    """Read access to the log on disk, which the journal implements.

    The core never reads an entry that a write in progress could change. The implementation may delete old
    entries in another thread, but must first raise `first_index` in the core's thread, between two calls of
    the core. So no entry disappears while the core is reading it.
    """

    @property
    def first_index(self) -> int:
        """Index of the oldest stored entry, or `last_index + 1` if there is none.

        Compaction raises this index, but never during a call of the core, and only past entries that the core
        has already returned as committed.
        """

    @property
    def last_index(self) -> int:
        """Newest entry; read once, at start."""

    def term(self, index: int) -> int:
        """Return the term of entry `index`, which may be as low as `first_index - 1`. Index 0 has term 0."""

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Return the entries from `low` to `high` inclusive, up to a total size of about `max_bytes`.

        The first entry is returned even if it is larger. Raises DamagedEntry if entry `low` is corrupt.
        """


def size(entry: Entry) -> int:
    """Return the bytes that an entry counts against a limit."""
    return len(entry.data) + ENTRY_OVERHEAD


def size_of(entries: Sequence[Entry]) -> int:
    total = ENTRY_OVERHEAD * len(entries)
    for entry in entries:
        total += len(entry.data)
    return total


class Log:
    """Log entries, and how far they are written, durable, committed and given out to be applied."""

    __slots__ = (
        "_base",
        "_base_given",
        "_stored",
        "_tail",
        "_tail_first",
        "_writing",
        "applying_index",
        "commit",
        "durable",
        "last_index",
        "last_term",
        "tail_bytes",
        "written",
    )

    def __init__(self, stored: Stored, commit: int, applied: int) -> None:
        last = stored.last_index
        if not stored.first_index - 1 <= applied <= last:
            raise FatalError(
                f"the loaded data is at entry {applied}, but the journal (the Raft log on disk) holds the "
                f"entries {stored.first_index}..{last}: they do not belong together; restore this node from "
                "a backup or from its peers"
            )
        self._stored = stored
        self._base: tuple[int, int] | None = None
        """(index, term) of a snapshot that replaced the log, until the journal has stored that."""
        self._base_given = False
        self._tail: list[Entry] = []
        self._tail_first = last + 1
        self.tail_bytes = 0
        """Size of the entries in memory."""
        self.last_index = self.durable = self.written = self._writing = last
        self.last_term = stored.term(last)
        # The journal's commit index is a hint that may lag, but every applied entry was committed.
        self.commit = max(applied, min(commit, last))
        self.applying_index = applied

    @property
    def first_index(self) -> int:
        return self._stored.first_index if self._base is None else self._base[0] + 1

    def knows(self, index: int) -> bool:
        """Return whether the term of entry `index` is known."""
        if index >= self.commit:  # mostly, and the journal keeps the last committed entry
            return index <= self.last_index
        return self.first_index - 1 <= index <= self.last_index

    def term(self, index: int) -> int:
        if index == self.last_index:
            return self.last_term
        offset = index - self._tail_first
        return self._tail[offset].term if offset >= 0 else self._term_below(index)

    def _term_below(self, index: int) -> int:
        """Return the term of an entry that is older than the tail in memory."""
        if self._base is None:
            return self._stored.term(index)
        assert index == self._base[0], "the log begins behind a snapshot"
        return self._base[1]

    def matches(self, index: int, term: int) -> bool:
        """Run the consistency check of AppendEntries (§5.3)."""
        return self.knows(index) and self.term(index) == term

    def differs_below_commit(self, prev_index: int, prev_term: int, entries: Sequence[Entry]) -> bool:
        """Return whether an Append contradicts an entry that is committed here.

        The term of a compacted entry is not known. But terms never decrease along a log, so it cannot be
        higher than the term of the last committed entry.
        """
        named = [(prev_index, prev_term), *((entry.index, entry.term) for entry in entries)]
        return any(
            self.term(index) != term if self.knows(index) else term > self.term(self.commit)
            for index, term in named
            if index <= self.commit
        )

    def has_other_version(self, entry: Entry) -> bool:
        """Return whether this log has an entry with the same index and term, but with other content."""
        if not self.matches(entry.index, entry.term):
            return False
        return self.readable(entry.index) not in (None, entry)

    def readable(self, index: int) -> Entry | None:
        """Return the entry at `index`, or None if it is compacted or corrupt."""
        try:
            return self.slice(index, index, 0)[0] if index >= self.first_index else None
        except DamagedEntry:
            return None

    def up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return whether a log with this last entry is at least as complete as this one (§5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def last_with_term_up_to(self, term: int, high: int) -> int:
        """Return the highest index up to `high` whose entry has a term of at most `term`.

        After a rejected AppendEntries, this finds the last entry on which two logs can still agree. For
        example, in a log with the terms 1, 1, 3, 3, the result for term 2 is index 2. If the answer lies in
        the compacted part of the log, the result is an index below `first_index - 1`, or 0.
        """
        low = self.first_index - 1
        high = min(high, self.last_index)
        if high < low or self.term(low) > term:
            return max(min(high, low - 1), 0)
        while low < high:
            middle = (low + high + 1) // 2
            if self.term(middle) <= term:
                low = middle
            else:
                high = middle - 1
        return low

    # -- growing and cutting ------------------------------------------------------------------

    def append(self, entries: Sequence[Entry]) -> None:
        """Add entries directly after the last one."""
        self._tail.extend(entries)
        self.tail_bytes += size_of(entries)
        newest = entries[-1]
        self.last_index = newest.index
        self.last_term = newest.term

    def merge(self, entries: Sequence[Entry]) -> int:
        """Add entries from the leader, replacing any that conflict with them (§5.3).

        The caller has checked that the entry before them matches. Return the index of the first entry that
        was added, or 0 if the log had all of them. Raises FatalError if a committed entry conflicts.
        """
        for position, entry in enumerate(entries):
            if entry.index > self.last_index:
                self.append(entries[position:])
                return entry.index
            # Keep entries that are already here: truncating on a repeated Append would drop newer ones (§5.3,
            # figure 2).
            if self.knows(entry.index) and self.term(entry.index) != entry.term:
                self._truncate(entry.index)
                self.append(entries[position:])
                return entry.index
        return 0

    def _truncate(self, index: int) -> None:
        """Remove entry `index` and all later entries."""
        if index <= self.commit:
            raise FatalError(
                f"entry {index} is committed and must not be replaced: the leader's log contradicts it. This "
                "node exits to protect acknowledged writes. Keep its data directory and that of the leader, "
                "and report this as a bug"
            )
        offset = index - self._tail_first
        if offset >= 0:
            self.tail_bytes -= size_of(self._tail[offset:])
            del self._tail[offset:]
        else:
            self._tail.clear()
            self.tail_bytes = 0
            self._tail_first = index
        self.last_index = index - 1
        self.last_term = self._tail[-1].term if self._tail else self._term_below(index - 1)
        self.durable = min(self.durable, index - 1)
        self.written = min(self.written, index - 1)
        self._writing = min(self._writing, index - 1)

    def commit_to(self, index: int) -> None:
        """Set the commit index, which never decreases and never passes the end of the log (G1)."""
        if not self.commit <= index <= self.last_index:
            raise InvariantViolation(
                f"the commit index would move from {self.commit} to {index}, in a log that ends at entry "
                f"{self.last_index}"
            )
        self.commit = index

    def install(self, index: int, term: int) -> bool:
        """Advance the commit index to entry (`index`, `term`), the last entry of the leader's snapshot.

        If the log has that entry, the log is kept. Otherwise it is discarded, and the result is True (§7).
        """
        replaced = not self.matches(index, term)
        if replaced:
            # Entries on disk remain valid up to the old commit index. The write in progress is void.
            self.durable = self.written = self._writing = min(self.durable, self.commit)
            self._tail.clear()
            self.tail_bytes = 0
            self._tail_first = index + 1
            self.last_index = index
            self.last_term = term
            self._base = (index, term)
            self._base_given = False
        # If the snapshot matches, entries after it stay (§7).
        self.commit_to(index)
        self.applying_index = index
        return replaced

    # -- the journal's side -------------------------------------------------------------------

    def begin_write(self) -> tuple[tuple[int, int] | None, tuple[Entry, ...]]:
        """Start a disk write, and return its content as (reset, new entries).

        `reset` is None, or the (index, term) of a snapshot that replaces all entries in the journal.
        """
        if not self.durable <= self.written <= self.last_index:  # G2
            raise InvariantViolation(
                f"the log ends at entry {self.last_index}, but counts as written up to entry {self.written} "
                f"and as durable up to entry {self.durable}"
            )
        if self._tail_first + len(self._tail) != self.last_index + 1:  # G4
            raise InvariantViolation(
                f"the log ends at entry {self.last_index}, but has {len(self._tail)} entries in memory from "
                f"entry {self._tail_first} on"
            )
        reset = None if self._base_given else self._base
        entries = tuple(self._tail[max(self.written + 1 - self._tail_first, 0) :])
        self.written = self._writing = self.last_index
        self._base_given = self._base is not None
        return reset, entries

    def end_write(self) -> None:
        """Mark the entries of the completed write as durable, except those that were truncated since."""
        self.durable = max(self.durable, self._writing)
        if self._base_given:
            self._base = None
            self._base_given = False

    @property
    def volatile_bytes(self) -> int:
        """Size of the entries that are not on disk yet."""
        return size_of(self._tail[max(self.durable + 1 - self._tail_first, 0) :])

    # -- reading ------------------------------------------------------------------------------

    def slice(self, low: int, high: int, max_bytes: int) -> Sequence[Entry]:
        """Return entries low..high: at most `max_bytes`, but at least one entry."""
        candidates = self._tail
        first = self._tail_first
        if first <= low == high:  # mostly
            return candidates[low - first : low - first + 1]
        if low < first:
            # Clipped again below, because the journal may count bytes differently.
            high = min(high, first - 1)
            candidates = self._stored.entries(low, high, max_bytes)
            first = low
            high = min(high, low + len(candidates) - 1)
        start = end = low - first
        while end <= high - first and (max_bytes > 0 or end == start):
            max_bytes -= size(candidates[end])
            end += 1
        # Drop the last entry if it exceeds the limit.
        return candidates[start : end - 1 if max_bytes < 0 and end - start > 1 else end]

    def must_read(self, index: int) -> bool:
        """Return whether entry `index` is still to be applied, and only the journal has it."""
        return self.applying_index < index < self._tail_first

    def next_committed(self, max_bytes: int) -> tuple[Entry, ...]:
        """Return the next committed entries, each exactly once."""
        if self.applying_index >= self.commit:
            return ()
        if self.commit == self.applying_index + 1 and self.commit >= self._tail_first:
            self.applying_index = self.commit
            return (self._tail[self.commit - self._tail_first],)
        entries = self.slice(self.applying_index + 1, self.commit, max_bytes)
        self.applying_index = entries[-1].index
        return tuple(entries)

    def trim(self, max_bytes: int) -> None:
        """Drop the oldest entries from memory once they exceed `max_bytes`; the journal has them (G4)."""
        if self.tail_bytes <= max_bytes:
            return
        # Trim to three quarters, so that the rest of the list moves only occasionally.
        keep_from = min(self.durable, self.applying_index) + 1 - self._tail_first
        drop = 0
        while drop < keep_from and self.tail_bytes > max_bytes * 3 // 4:
            self.tail_bytes -= size(self._tail[drop])
            drop += 1
        del self._tail[:drop]
        self._tail_first += drop
