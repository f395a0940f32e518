"""A node's record of what its cluster has uploaded to an archive (a continuous backup).

Two clusters must never append to the same archived log. That could happen if somebody clones the nodes'
disks: the clone has the same cluster ID, but soon has different entries at the same indexes. So the
*uploader*, the process that copies the Raft log to the archive, continues only if the last archived entry is
also in this cluster's log. But the nodes may already have trimmed that entry from their logs, and can then no
longer compare it. So each node also stores the log positions that this cluster's uploaders have reported to
it. These positions are the *evidence* that the archived entry came from this cluster. See
ironkv/modules/archive/DESIGN.md.
"""

from typing import Annotated, Final

import msgspec

FILE: Final = "archive-evidence"
"""File in a data directory with the evidence for each archive, as JSON."""

type LogPoint = tuple[int, int, int]
"""Index and term of an entry, and the timestamp in ms of the last batch up to that entry."""


class Evidence(msgspec.Struct, frozen=True):
    """The latest positions that this cluster's uploaders have reported for one archive."""

    branch: Annotated[str, msgspec.Meta(pattern=r"^([0-9a-f]{16})?\Z")] = ""
    """ID of the separate folder (branch) in the archive that the cluster writes to; empty for the default."""
    reached: LogPoint | None = None
    """A position up to which the archive is known to contain this cluster's log."""
    offered: LogPoint | None = None
    """Last position of the object that was about to be uploaded. The upload may have succeeded or not."""
    lacks: LogPoint | None = None
    """The archive's last entry, if it was found not to be in this cluster's log. Uploads are then refused."""
    cluster_id: str = ""
    noted_us: int = 0
    """Unix time in µs at which a node received this evidence. If nodes disagree, the newest one wins."""

    def proves(self, end: LogPoint) -> bool:
        """Return whether `end`, the last entry in the archive, is known to come from this cluster.

        The evidence has two positions: the last one known to be uploaded (`reached`), and the end of an
        upload that may or may not have succeeded (`offered`). `end` must equal one of the two in index, term
        and timestamp. A lower index proves nothing: a clone of the cluster may have written that entry, after
        the archive was emptied or while this cluster could not reach it.
        """
        return self.lacks is None and end in (self.reached, self.offered)
