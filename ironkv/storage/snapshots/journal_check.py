"""Journal check: detects a journal that is older than the node's newest snapshot.

A node completes a snapshot only after its journal has all the included entries on disk. So if the snapshot is
at entry 900 and the journal ends at entry 700, the journal must be an older copy, for example a restored file
or a disk that was rolled back. The node has then forgotten votes and entries, which Raft does not allow.

The exception is a snapshot that was received from the leader. It may be ahead of the journal if the node
crashed while installing it.
"""

from ironkv.storage.journal import Journal
from ironkv.storage.snapshots.store import SnapshotStore


def find_mismatch(journal: Journal, snapshots: SnapshotStore) -> str | None:
    """Return a message that explains why the journal does not match the newest snapshot, or None.

    A missing journal is not a mismatch, because the node then knows that it has lost its votes and entries.
    """
    newest = snapshots.newest
    if newest is None or journal.hard is None or newest.index in snapshots.received:
        return None
    if journal.last_index < newest.index:
        return (
            f"the journal {journal.path} (the Raft log on disk) ends at entry {journal.last_index}, but held "
            f"entry {newest.index} when this node took its newest snapshot. The journal must be an older "
            "copy, so later votes and entries are lost"
        )
    is_in_journal = journal.first_index <= newest.index + 1 and journal.commit >= newest.index
    if is_in_journal and journal.term(newest.index) != newest.term:
        return (
            f"entry {newest.index} has term {journal.term(newest.index)} in the journal {journal.path}, but "
            f"term {newest.term} in the newest snapshot in {snapshots.path}: they belong to different "
            "clusters"
        )
    return None
