"""Persistent storage of a node: the data directory, the Raft log and the snapshots.

Guarantees
    When a write returns, the term, the vote and the entries are all on disk. After a failed write, the
    journal accepts no more writes, unless the disk was merely full. Every record has a checksum, and a
    journal that may have lost a durable write refuses to open. Only one process at a time uses a directory.

Example
    The *journal*, which is the Raft log on disk, works without the rest of IronKV. A `Persist` holds the data
    of one write to the journal. In a node, the Raft core supplies the `Persist` (`ironkv.raft`).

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
    codec                 the binary format of the records
    journal               the Raft log in LMDB, and its invariants
    wal, wal_format       the write-ahead log in front of LMDB
    journal_writer        the thread that writes; small writes bypass the thread through `async_write`
    high_water            detects a journal that was truncated, or replaced by an older copy
    snapshots             a package of its own: how the state is captured, stored and sent to followers
    skips                 records which entries `ironkv skip` has removed from the log
    kept_flush            records the FLUSHALL or FLUSHDB that can still be undone
    archive_marks         keeps entries in the log until the archives have them
    disk_space            the reserve of free disk space
    integrity_check       searches the files for corruption
    lmdb_walk             the child process that reads the files for that search
    page_cache            makes that search read from the disk instead of the page cache
    lmdb_pages, damaged_journal   read what can be salvaged from corrupt files
"""
