"""Persistent storage of a node: the data directory and the Raft log.

Guarantees
    When a write returns, its term, vote and entries are on disk together. A write that has failed is followed
    by no other, unless the disk was only full. Every record has a checksum, and a journal that may have lost
    a durable write refuses to open. One process at a time uses a directory.

Reading order
    directory             the lock and the identity of the data directory
    codec                 the records
    journal               the log in LMDB, with its invariants
    wal, wal_format       the write-ahead log in front of LMDB
    journal_writer        the thread that writes; `async_write` spares it the small writes
    high_water            how a journal that is older than it should be is noticed
    skips                 what `ironkv skip` has removed from the log
    archive_marks         what the log keeps for archives
    disk_space, integrity_check   the reserve on the disk, and the search for damage
    page_cache            how a check reaches the disk
    lmdb_pages, damaged_journal   what a salvage reads from damaged files
"""
