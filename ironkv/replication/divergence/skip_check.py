"""Skip check: keeps nodes apart that hold different forms of one entry (`storage.skips`).

Raft takes two entries with the same index and term for equal (§5.3). `ironkv skip` breaks that if the
operator leaves out a node, and the replicas would then return different values. So each node sends the record
of its skips ahead of all Raft messages, on each new connection and after each change, and keeps three rules:

    K1  it does not vote for a candidate whose skips differ for an entry that both may hold
    K2  it stops if its leader's skips differ for an entry that it holds, in its log or in a snapshot
    K3  for all other entries, it stores its leader's skips before it accepts anything from that leader

By K1, only a form that a majority has or can receive gets a leader. By K2, no other form is served under that
leader. By K3, the record stays true for the entries and snapshots that a node receives.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence

from ironkv.errors import FatalError
from ironkv.raft.core import RaftCore
from ironkv.raft.log import Log
from ironkv.raft.messages import Append, Message, PreVote, Vote
from ironkv.replication.disk.persistence import Persistence
from ironkv.replication.peers.links import Links
from ironkv.storage.skips import Skip, SkipRecord
from ironkv.storage.snapshots import transfer

log = logging.getLogger(__name__)


class SkipCheck:
    """The skips of this node and of its peers."""

    def __init__(self, persistence: Persistence, links: Links) -> None:
        """Read this node's record. Raises OSError or FatalError."""
        self._links = links
        self._directory = persistence.directory.path
        self.own = SkipRecord.read(self._directory)
        self.of_peers: dict[str, SkipRecord] = {}
        # The tool records a skip before it changes the journal, and may have been interrupted in between.
        if undone := {skip for skip in self.own.compared if self._is_undone(skip, persistence)}:
            self.own = self.own.without(undone)
            self.own.write(self._directory)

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
        self._links.send_snapshot_part(peer, [transfer.SKIPS, self.own.encoded()])

    def allows(self, peer: str, messages: Sequence[Message], core: RaftCore) -> bool:
        """Return whether the Raft core may get these messages of a peer. Raises FatalError by K2."""
        theirs = self.of_peers[peer]
        differences = self.own.differences(theirs)
        if not differences:
            return True
        disputed = min((skip.entry for skip in differences if self._holds(core.log, skip)), default=0)
        for message in messages:
            if isinstance(message, PreVote | Vote) and 0 < disputed <= message.last_index:
                why = (
                    "it gets no vote, because `ironkv skip` has left it with a different version of entry "
                    f"{disputed}"
                )
                self._links.refuse(peer, why)
                return False
            if isinstance(message, Append) and message.term >= core.term:
                if disputed:
                    raise self._fault(peer, disputed)
                return self._adopt(peer, theirs)
        return True

    @staticmethod
    def _holds(entries: Log, skip: Skip) -> bool:
        """Return whether this node has the entry of a skip in any form."""
        if entries.knows(skip.entry):
            return entries.term(skip.entry) == skip.term
        return skip.entry < entries.first_index

    def _adopt(self, leader: str, theirs: SkipRecord) -> bool:
        """Store the leader's skips (K3). Return False if the disk refuses; the leader then calls again."""
        record = self.own.following(theirs)
        try:
            record.write(self._directory)
        except OSError as error:
            self._links.refuse(
                leader,
                f"its list of the entries that `ironkv skip` has skipped cannot be stored: {error.strerror}",
            )
            return False
        self.own = record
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
            "fail at that entry, run the same `ironkv skip` on all nodes (docs/guides/repair.md)"
        )
