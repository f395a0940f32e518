"""State hasher: computes the digest that replicas compare (`replication.comparison`).

A *check* encodes the whole state as a snapshot would, and keeps only the digest. It has a capture of its own,
so a check and a snapshot never wait for each other. A busy node is taking a snapshot much of the time, and
would otherwise miss many comparisons.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from ironkv.state.keyspace import slot_codec
from ironkv.storage.snapshots.capture import Capture
from ironkv.storage.snapshots.encoder import AppliedState, CaptureEncoder, EncoderEnv

log = logging.getLogger(__name__)

WORK_PER_INTERVAL_MS: Final = 3_000.0
"""Processor time in ms that checks may take in each `cluster.compare_every_s`: by default, 1 % of a core."""


class StateHasher:
    """Runs one check at a time. It calls `hashed(index, digest)` on the loop."""

    def __init__(self, env: EncoderEnv, machine: AppliedState, hashed: Callable[[int, bytes], None]) -> None:
        self._env = env
        self._machine = machine
        self._hashed = hashed
        self.encoder: CaptureEncoder | None = None
        """Encoder of the check in progress, if there is one."""
        self._index = 0
        self._work_ms = 0.0
        """Processor time in ms of the last complete check."""
        self.failures = 0
        """Number of checks that have failed since then."""
        self.has_room: Callable[[int], bool] = lambda size: True
        """Function that tells whether the machine can spare some bytes for a copy."""

    @property
    def active(self) -> bool:
        return self.encoder is not None

    @property
    def index(self) -> int | None:
        """Entry of the check in progress, if there is one."""
        return self._index if self.active else None

    @property
    def intervals(self) -> int:
        """Number of intervals from one check to the next.

        It is a power of two, so replicas need not agree on it: one that checks every fourth interval meets
        all those that check more often.
        """
        count = 1
        while count * WORK_PER_INTERVAL_MS < self._work_ms:
            count *= 2
        return count

    def begin(self) -> None:
        """Begin to hash the current state, unless a check is in progress."""
        if self.encoder is None:
            self._index = self._machine.applied
            capture = Capture(self._machine.keyspace, self.has_room, for_check=True)
            self.encoder = CaptureEncoder(self._env, capture)

    def abandon(self) -> None:
        """Abort the check in progress, if there is one."""
        if self.encoder is not None:
            self.encoder.stop()
            self.encoder = None

    def give_up(self) -> None:
        """Let the check fail for lack of memory, unless it has encoded everything."""
        if self.encoder is not None:
            self.encoder.give_up()

    def step(self, slice_ms: float) -> None:
        """Do one slice of the check in progress, if there is one."""
        encoder = self.encoder
        if encoder is None:
            return
        encoder.step(slice_ms)
        if encoder.error is not None:
            log.error("the state at entry %d could not be hashed: %s", self._index, encoder.error)
            self.failures += 1
            self.abandon()
        elif encoder.is_complete:
            self.encoder = None
            self._work_ms = encoder.work_ms
            self.failures = 0
            capture = encoder.capture
            digest = slot_codec.digest_of_state(encoder.digests.by_group, capture.extras, capture.stamp_ms)
            self._hashed(self._index, digest)
