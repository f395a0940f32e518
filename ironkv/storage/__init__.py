"""Persistent storage of a node: the data directory, the Raft log and the snapshots.

Guarantees
    When a write returns, its term, vote and entries are on disk together. A write that has failed is followed
    by no other, unless the disk was only full. Every record has a checksum, and a journal that may have lost
    a durable write refuses to open. One process at a time uses a directory.

Example
    The journal works without the rest of IronKV. A `Persist` holds all that one write makes durable. In a
    node, the Raft core supplies it (`ironkv.raft`).

    >>> from pathlib import Path
    >>> from tempfile import TemporaryDirectory
    >>> from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
    >>> from ironkv.storage.journal import Journal
    >>> folder = TemporaryDirectory()
    >>> journal = Journal(Path(folder.name), map_size=1 << 24)
    >>> entry = Entry(index=1, term=1, kind=EntryKind.BATCH, data=b"hello")
    >>> write = Persist(WriteId(1, 1, 1), term=1, voted_for="a", commit=0, entries=(entry,))
    >>> journal.write(write)  # returns after the fsync
    >>> journal.close()

    After a restart, the journal has the vote and the entry:

    >>> journal = Journal(Path(folder.name), map_size=1 << 24)
    >>> journal.voted_for, [entry.data for entry in journal.replay()]
    ('a', [b'hello'])
    >>> journal.close()
    >>> folder.cleanup()

Reading order
    directory             the lock and the identity of the data directory
    codec                 the records
    journal               the log in LMDB, with its invariants
    wal, wal_format       the write-ahead log in front of LMDB
    journal_writer        the thread that writes; `async_write` spares it the small writes
    high_water            how a journal that is older than it should be is noticed
    snapshots             a package of its own: how the state is captured, stored and sent to followers
    skips                 what `ironkv skip` has removed from the log
    archive_marks         what the log keeps for archives
    disk_space, integrity_check   the reserve on the disk, and the search for damage
    page_cache            how a check reaches the disk
    lmdb_pages, damaged_journal   what a salvage reads from damaged files
"""
