"""Evidence: what a cluster remembers about its own part in an archive (ironkv/modules/archive/DESIGN.md).

A copy of the nodes' disks has the cluster's id, and soon has other entries at the same indexes. So an
uploader continues an archive only if the archive's last entry is in the nodes' log. Once the nodes have
trimmed that entry, only the evidence can prove this.
"""

from __future__ import annotations

from typing import Annotated, Final, TypeAlias

import msgspec

FILE: Final = "archive-evidence"
"""File in a data directory with the evidence for each archive, as JSON."""

LogPoint: TypeAlias = tuple[int, int, int]
"""Index and term of an entry, and the timestamp in ms of the last batch up to that entry."""


class Evidence(msgspec.Struct, frozen=True):
    """What the uploaders of one log have last noted about one archive."""

    branch: Annotated[str, msgspec.Meta(pattern=r"^([0-9a-f]{16})?\Z")] = ""
    """Id of the branch to which the cluster writes; empty for the folder of its log itself."""
    reached: LogPoint | None = None
    """A point up to which that folder was known to hold this log."""
    offered: LogPoint | None = None
    """End of the object that an uploader was about to write next. The store may or may not have it."""
    lacks: LogPoint | None = None
    """Last entry of the folder, if the log was found not to have it. The cluster is then refused."""
    cluster_id: str = ""
    noted_us: int = 0
    """Unix time at which a node took the evidence from an uploader. The newest evidence counts."""

    def proves(self, end: LogPoint) -> bool:
        """Return whether the end of the folder is a point of this log.

        Only a point that was noted counts, with its term and its timestamp. That another end comes before or
        between these proves nothing: the folder may have been emptied and restarted by a copy, or a copy may
        have continued it while this cluster could not reach the store.
        """
        return self.lacks is None and end in (self.reached, self.offered)
