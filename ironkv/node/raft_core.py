"""Raft core of this node, built from the recovered state."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Final

from ironkv.raft.config import HardState, RaftConfig
from ironkv.raft.core import RaftCore
from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.node.peer_events import PeerEvents
    from ironkv.node.replica import LocalReplica

FOUNDING_WAIT_MS: Final = 800.0
"""Time in ms in which an empty node founds no cluster.

The members of an existing cluster dial it every 500 ms.
"""
APPLY_BYTES: Final = 512 << 10


def build_core(replica: LocalReplica, peer_events: PeerEvents) -> RaftCore:
    """Return the core. `peer_events` knows the peers that were met during the recovery."""
    settings, persistence = replica.settings, replica.persistence
    journal, clustered = persistence.journal, settings.cluster.enabled
    core = RaftCore(
        RaftConfig(
            settings.node.id,
            frozenset({settings.node.id}),
            heartbeat_ms=settings.raft.heartbeat_ms,
            election_timeout_ms=settings.raft.election_timeout_ms,
            lease_reads=replica.read_mode != "read_index",
            uncommitted_bytes=4 * settings.limits.max_proposal_bytes,
            apply_bytes=APPLY_BYTES,
            incarnation=persistence.directory.incarnation if clustered else 0,
            founding_wait_ms=FOUNDING_WAIT_MS,
        ),
        HardState(journal.term_now, journal.voted_for, journal.commit, persistence.recovering),
        journal,
        random.Random(),
        clock.boot_ms(),
        replica.state_machine.applied,
        persistence.members if clustered else (),
        persistence.locked_ms,
    )
    for peer, incarnation in peer_events.incarnations.items():
        core.peer_met(peer, incarnation, clock.boot_ms())
    if peer_events.cluster_exists or replica.membership_record.others:
        core.cluster_exists()
    if not (core.last_index or core.configuration.addresses):
        replica.membership_record.warn_if_lost()
    return core
