"""Entries for a real journal."""

from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.storage.journal import Journal

MAP = 16 << 20


def entries(first: int, last: int, term: int = 1, data: bytes = b"data") -> tuple[Entry, ...]:
    return tuple(Entry(i, term, EntryKind.BATCH, b"%b %d" % (data, i)) for i in range(first, last + 1))


def persist(*new: Entry, term: int = 1, vote: str | None = None, commit: int = 0) -> Persist:
    return Persist(WriteId(1, term, new[-1].index if new else 0), term, vote, commit, new)


def held(journal: Journal) -> list[Entry]:
    return list(journal.replay())
