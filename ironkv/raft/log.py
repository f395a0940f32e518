"""The replicated log: the newest entries in memory, older ones in the journal.

Invariants, true between calls
    G1  first_index - 1 <= applying_index <= commit <= last_index
    G2  durable <= written <= last_index
    G3  an entry at or below `commit` is never replaced (§5.4.3)
    G4  the tail in memory holds every entry that is not durable. The core reads from the journal only below
        the tail, where no write in progress changes anything
    G5  terms never decrease along the log

The journal has received the entries up to `written`, and has reported those up to `durable` as durable. At
most one write lies between the two. A conflict may truncate the log while that write is in progress. Then the
range that the write covers is truncated as well: its report must not vouch for newer entries (ABA).

A snapshot that does not match the log replaces it (§7). `_base` is then the last entry of the snapshot, until
the journal has reported the write that resets it. During this time the core reads nothing from the journal,
because its older entries belong to another log.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from ironkv.errors import FatalError, InvariantViolation
from ironkv.raft.messages import Entry

ENTRY_OVERHEAD: Final = 96
"""Bytes added to an entry's data when it counts against a limit: the cost of its object and its frame."""


class Stored(Protocol):
    """Durable log as the core reads it. The core reads only entries that no write in progress can change.

    Compaction may run in a thread of its own, but takes effect only between two calls of the core. First
    `first_index` grows, in the thread that calls the core. Only then are the entries below it deleted.
    """

    @property
    def first_index(self) -> int:
        """Oldest entry that is still stored, or `last_index + 1` if there is none.

        It only grows, never beyond the entries returned as committed, and never during a call of the core.
        """

    @property
    def last_index(self) -> int:
        """Newest entry; read once, at start."""

    def term(self, index: int) -> int:
        """Return the term of entry `index`, from `first_index - 1` (before the log) on; 0 at index 0."""

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        """Return entries low..high, both included: about `max_bytes` at most, but at least one entry.

        Raises DamagedEntry if entry `low` is damaged.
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
        """Return whether an Append contradicts an entry that is committed here."""
        named = [(prev_index, prev_term), *((entry.index, entry.term) for entry in entries)]
        return any(
            index <= self.commit and self.knows(index) and self.term(index) != term for index, term in named
        )

    def up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return whether a log with this last entry is at least as complete as this one (§5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def last_with_term_up_to(self, term: int, high: int) -> int:
        """Return the last entry at or below `high` whose term is at most `term`.

        Terms never decrease along the log (G5), so a binary search finds it in a few lookups. If all known
        entries have a higher term, return the entry before the first known one.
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
        """Add a leader's entries, whose predecessor matches, and truncate conflicting ones (§5.3).

        Return the index of the first new entry, or 0 if there is none.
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
        """Continue from a snapshot of the state at `index`, above `commit`.

        Return whether it replaced the log.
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
        """Return what to write: the snapshot that replaces the journal's entries, if any, and new entries."""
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
        """Record that the write in progress is on disk, as far as its entries are still part of this log."""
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
        held = self._tail
        first = self._tail_first
        if low < first:
            # Clipped again below, because the journal may count bytes differently.
            high = min(high, first - 1)
            held = self._stored.entries(low, high, max_bytes)
            first = low
            high = min(high, low + len(held) - 1)
        start = end = low - first
        while end <= high - first and (max_bytes > 0 or end == start):
            max_bytes -= size(held[end])
            end += 1
        # Drop the last entry if it exceeds the limit.
        return held[start : end - 1 if max_bytes < 0 and end - start > 1 else end]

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
