"""Status of a node's persistence, for INFO and the HTTP port."""

from dataclasses import dataclass
from typing import NamedTuple


@dataclass(slots=True)
class LoadProgress:
    """Progress of `replication.disk.recovery`."""

    share: float = 0.0
    """Completed share, from 0 to 1."""
    took_s: float = 0.0

    @property
    def left_s(self) -> int:
        """Expected seconds until the state is loaded, at least 1."""
        return max(1, round(self.took_s * (1 - self.share) / self.share)) if self.share else 1


class PersistenceStatus(NamedTuple):
    """State of the snapshots and of the disk."""

    bytes_used: int
    """Size of the snapshots' file. `bytes_free` of it can be reused."""
    bytes_free: int
    bytes_mapped: int
    newest_index: int
    """Index of the newest snapshot's last entry; 0 without a snapshot."""
    last_took_ms: int
    last_bytes_written: int
    in_progress: bool
    progress: float
    """Completed share of the snapshot in progress, from 0 to 1."""
    steps: int
    """Count that rises as long as a snapshot makes progress."""
    longest_slice_ms: float
    saved_s: int
    """Unix time of the newest snapshot; 0 without one."""
    last_save_s: int
    """Reply of LASTSAVE: `saved_s`, or the time of the node's start if there is no snapshot."""
    error: str | None
    """Reason why the last snapshot has failed."""
    changes_since: int
    """Changes of keys since the newest snapshot began."""
    lacking: str | None
    """Reason why the disk is too full for commands that add data, or None."""
    journal_waits: bool
    """Whether a write to the journal waits for space on the disk."""
    is_damaged: bool
    """Whether the journal or the snapshot has known damage that is not repaired yet."""
    damage_count: int
    """Number of times that damage was found since the start of the node."""
    scrubbed_s: int
    """Unix time at which the last check of all files finished; 0 before the first one."""
