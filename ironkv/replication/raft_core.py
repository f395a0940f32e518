"""Raft core of this node, built from the recovered state."""

import random
from typing import TYPE_CHECKING, Final

from ironkv.raft.config import HardState, RaftConfig
from ironkv.raft.core import RaftCore
from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.config.settings import Settings
    from ironkv.replication.disk.persistence import Persistence

FOUNDING_WAIT_MS: Final = 800.0
"""Time in ms in which an empty node founds no cluster.

The members of an existing cluster dial it every 500 ms.
"""
APPLY_BYTES: Final = 512 << 10
BASELINE_COMMITS: Final = 200


def build_core(settings: Settings, persistence: Persistence, applied: int, lease_reads: bool) -> RaftCore:
    """Return the core for a state that has the entries up to `applied`."""
    journal = persistence.journal
    clustered = settings.cluster.enabled
    return RaftCore(
        RaftConfig(
            settings.node.id,
            frozenset({settings.node.id}),
            heartbeat_ms=settings.raft.heartbeat_ms,
            election_timeout_ms=settings.raft.election_timeout_ms,
            lease_reads=lease_reads,
            uncommitted_bytes=4 * settings.limits.max_proposal_bytes,
            apply_bytes=APPLY_BYTES,
            incarnation=persistence.directory.incarnation if clustered else 0,
            founding_wait_ms=FOUNDING_WAIT_MS,
            baseline_commits=BASELINE_COMMITS,
        ),
        HardState(journal.term_at_open, journal.voted_for, journal.commit, persistence.recovering),
        journal,
        random.Random(),
        clock.boot_ms(),
        applied,
        persistence.members if clustered else (),
        persistence.locked_ms,
    )
