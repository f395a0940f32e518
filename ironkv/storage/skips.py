"""Records the writes that an operator has removed from the Raft log with `ironkv skip`.

That command is the last resort for an entry that crashes every node. A *skip* removes either the whole entry
or one *item* of it, such as one command or one transaction. The rewritten entry keeps its index and term, so
Raft does not notice the change. Neither does an archive (a continuous backup), which may have the original
entry already, so a restore would bring the write back.

Each node therefore records its skips in a file. The records are copied to the archive, and every program that
reads the archive removes the same writes from the archived entries (`after_skips`). The nodes also compare
their records, to detect a skip that was made on only some of them (`divergence.skip_check`).
"""

import re
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final, NamedTuple

from ironkv.raft.messages import Entry, EntryKind
from ironkv.state.machine import entry_codec, receipts
from ironkv.storage.codec import checksum_of
from ironkv.storage.directory import replacing

FILE: Final = "skips"
"""File in a data directory with the name of each skip on a line."""
SKIPPED: Final = b"skipped "
"""Start of the data of a no-op that replaces a whole entry. The checksum of that entry follows."""

_NAME: Final = re.compile(r"(\d{1,20})-(\d{1,20})-([0-9a-f]{8})-(\d{1,10})", re.ASCII)
_LINE_END: Final = b" compared\n"
"""End of each line of a record. Version 0.10.0 compares only the skips whose lines end like this."""
_NOTHING: Final = [b"EXEC", 0, [0]]
"""An empty transaction, which replaces a skipped item.

Deleting the item would renumber the later ones, and the entry refers to items by number when it stores their
replies for sessions. Every version of IronKV can apply an empty transaction.
"""


class Skip(NamedTuple):
    """Removal of one item from an entry, or of the whole entry."""

    entry: int
    term: int
    checksum: str
    """Checksum of the entry before this skip."""
    item: int
    """Position of the item in the entry, from 1 and not counting changes of the database; 0 for all items."""

    @property
    def name(self) -> str:
        return f"{self.entry}-{self.term}-{self.checksum}-{self.item}"

    @classmethod
    def named(cls, name: str) -> Skip | None:
        """Return the skip with this `name`, or None if that is no such name."""
        found = _NAME.fullmatch(name)
        return None if found is None else cls(int(found[1]), int(found[2]), found[3], int(found[4]))

    def __str__(self) -> str:
        return f"item {self.item} of entry {self.entry}" if self.item else f"entry {self.entry}"

    def fits(self, entry: Entry) -> bool:
        """Return whether this is the entry as it was before the skip."""
        return (entry.index, entry.term) == (self.entry, self.term) and checksum_of(entry) == self.checksum

    def applied(self, entry: Entry) -> Entry:
        """Return the entry after the skip. The result is the same on every node.

        Raises IndexError if the entry has no such item, and FatalError if its items cannot be decoded.
        """
        if not self.item:
            return Entry(entry.index, entry.term, EntryKind.NOOP, SKIPPED + self.checksum.encode())
        stamp_ms, items, old_receipts = entry_codec.decode_all(entry.data)
        positions = [position for position, item in enumerate(items) if type(item) is not int]
        items[positions[self.item - 1]] = _NOTHING
        new_receipts = [receipts.after_skip(receipt, self.item - 1) for receipt in old_receipts]
        return Entry(entry.index, entry.term, entry.kind, entry_codec.encode(stamp_ms, items, new_receipts))


def after_skips(entry: Entry, skips: Collection[Skip]) -> Entry:
    """Return `entry` with all matching `skips` applied.

    A skip only matches the entry as it was just before that skip, which it recognizes by a checksum. Applying
    a skip changes the entry's checksum, so a second skip of the same entry only matches after the first was
    applied. The order of `skips` therefore does not matter.
    """
    for skip in skips:
        if skip.fits(entry):
            return after_skips(skip.applied(entry), [each for each in skips if each != skip])
    return entry


def lines_of(skips: Iterable[Skip]) -> bytes:
    """Return the name of each skip on a line."""
    return "".join(f"{skip.name}\n" for skip in skips).encode()


def skips_in(lines: bytes) -> list[Skip]:
    """Return the skips that `lines_of` or `encode_record` has written."""
    return [skip for skip in map(Skip.named, lines.decode("latin-1").split()) if skip is not None]


def encode_record(skips: Iterable[Skip]) -> bytes:
    """Return a node's record of skips, as it is stored and sent to peers. `skips_in` decodes it."""
    return b"".join(skip.name.encode() + _LINE_END for skip in sorted(skips))


def read_skips(directory: Path) -> list[Skip]:
    """Return the skips that a data directory has recorded, in the order of the log. Raises OSError."""
    try:
        return sorted(skips_in((directory / FILE).read_bytes()))
    except FileNotFoundError:
        return []


def write_skips(directory: Path, skips: Iterable[Skip]) -> None:
    """Replace the record of a data directory, durably. Raises OSError."""
    with replacing(directory / FILE) as out:
        out.write(encode_record(skips))


def record_skip(directory: Path, skip: Skip) -> None:
    """Add a skip to the file of skips in a data directory, and fsync that file. Raises OSError.

    The file may already have an older skip for the same entry, with the same checksum of that entry. The
    older skip was then recorded but never carried out, because carrying it out would have changed the
    checksum. The new skip replaces it.
    """
    kept = [each for each in read_skips(directory) if each._replace(item=skip.item) != skip]
    write_skips(directory, [*kept, skip])
