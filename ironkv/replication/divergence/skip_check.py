"""Skip check: stops replicas from diverging if `ironkv skip` was run on only some of them.

`ironkv skip` edits an entry in a stopped node's log, to get past a write that crashes the node. Raft assumes
that two entries with the same index and term are equal (§5.3). If the operator forgets a node, that is no
longer true, and the replicas would return different values.

So each node keeps a *record* of its edits, or *skips* (`storage.skips`). It sends the record to each peer
before any Raft message, and again after each change. Three rules apply:

    K1  A node does not vote for a candidate whose skips differ for an entry that both may have.
    K2  A node exits if its leader's skips differ for an entry that the node has, in its log or in a snapshot.
    K3  For all other entries, a node stores its leader's skips before it accepts anything from that leader.

An entry can thus exist in an edited and an unedited version. K1 ensures that no majority elects a leader
whose version conflicts with its own. K2 ensures that no node serves another version under that leader. K3 is
needed because entries and snapshots that a node receives later already contain the leader's edits, so the
node's record must list those edits too.
"""

import logging
from collections.abc import Sequence

from ironkv.errors import FatalError
from ironkv.raft.core import RaftCore
from ironkv.raft.log import Log
from ironkv.raft.messages import Append, Message, PreVote, Vote
from ironkv.replication.disk.persistence import Persistence
from ironkv.replication.peers.links import Links
from ironkv.storage.skips import Skip, encode_record, read_skips, write_skips
from ironkv.storage.snapshots import transfer

log = logging.getLogger(__name__)


class SkipCheck:
    """The skips of this node and of its peers."""

    def __init__(self, persistence: Persistence, links: Links) -> None:
        """Read this node's record. Raises OSError or FatalError."""
        self._links = links
        self._directory = persistence.directory.path
        self.own = frozenset(read_skips(self._directory))
        self.of_peers: dict[str, frozenset[Skip]] = {}
        # The tool records a skip before it changes the journal, and may have been interrupted in between.
        if undone := {skip for skip in self.own if self._is_undone(skip, persistence)}:
            self.own -= undone
            write_skips(self._directory, self.own)

    @staticmethod
    def _is_undone(skip: Skip, persistence: Persistence) -> bool:
        journal = persistence.journal
        newest = persistence.snapshots.newest
        is_replayed = newest is None or newest.index < skip.entry
        if not (is_replayed and journal.first_index <= skip.entry <= journal.last_index):
            return False
        (entry,) = journal.entries(skip.entry, skip.entry, 0)
        return skip.fits(entry)

    def tell(self, peer: str) -> None:
        """Send this node's record to a peer."""
        self._links.send_snapshot_part(peer, [transfer.SKIPS, encode_record(self.own)])

    def allows(self, peer: str, messages: Sequence[Message], core: RaftCore) -> bool:
        """Return whether the Raft core may get these messages of a peer. Raises FatalError by K2."""
        theirs = self.of_peers[peer]
        differences = self.own ^ theirs
        if not differences:
            return True
        disputed = min((skip.entry for skip in differences if self._has_entry(core.log, skip)), default=0)
        for message in messages:
            if isinstance(message, PreVote | Vote) and 0 < disputed <= message.last_index:
                why = (
                    "it gets no vote, because `ironkv skip` has left it with a different version of entry "
                    f"{disputed}"
                )
                self._links.identity.refuse(peer, why)
                return False
            if isinstance(message, Append) and message.term >= core.term:
                if disputed:
                    raise self._fault(peer, disputed)
                return self._adopt(peer, theirs)
        return True

    @staticmethod
    def _has_entry(entries: Log, skip: Skip) -> bool:
        """Return whether this node has the entry of a skip in any form."""
        if entries.knows(skip.entry):
            return entries.term(skip.entry) == skip.term
        return skip.entry < entries.first_index

    def _adopt(self, leader: str, theirs: frozenset[Skip]) -> bool:
        """Store the leader's skips (K3). Return False if the disk refuses; the leader then calls again."""
        try:
            write_skips(self._directory, theirs)
        except OSError as error:
            self._links.identity.refuse(
                leader,
                f"its list of the entries that `ironkv skip` has skipped cannot be stored: {error.strerror}",
            )
            return False
        self.own = theirs
        log.info(
            "received from %s the list of Raft log entries that were skipped with `ironkv skip`, and stored "
            "it",
            leader,
        )
        for peer in sorted({*self._links.peers, *self.of_peers}):
            self.tell(peer)
        return True

    def _fault(self, leader: str, index: int) -> FatalError:
        return FatalError(
            f"this node has a different version of entry {index} than the leader {leader}, because `ironkv "
            "skip` was not run in the same way on both. Nothing was changed. If the other nodes are "
            f"serving, replace this one: move {self._directory} away, and start the node empty. If they "
            "fail at that entry, run the same `ironkv skip` on all nodes (docs/repair.md)"
        )
