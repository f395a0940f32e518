"""Journal check: detects a journal that is older than the node's newest snapshot.

A node takes a snapshot only of entries that are on disk in its journal. So the journal reaches at least as
far. One that ends earlier is an older copy, for example from a disk that was rolled back or a restored file.
The node has then forgotten later votes and entries. Only a snapshot that was received may be ahead of the
journal, after a crash during its installation.
"""

from __future__ import annotations

from ironkv.storage.journal import Journal
from ironkv.storage.snapshots.store import SnapshotStore


def find_mismatch(journal: Journal, snapshots: SnapshotStore) -> str | None:
    """Return why the journal does not match the newest snapshot, or None.

    A missing journal is not a mismatch: the node then knows that it has forgotten everything.
    """
    newest = snapshots.newest
    if newest is None or journal.hard is None or newest.index in snapshots.received:
        return None
    if journal.last_index < newest.index:
        return (
            f"the journal ends at entry {journal.last_index}, but held entry {newest.index} when this node "
            "took its newest snapshot: it is an older copy, and later votes and entries are lost"
        )
    held = journal.first_index <= newest.index + 1 and journal.commit >= newest.index
    if held and journal.term(newest.index) != newest.term:
        return (
            f"entry {newest.index} has term {journal.term(newest.index)} in the journal, but term "
            f"{newest.term} in the newest snapshot: they belong to different clusters"
        )
    return None
