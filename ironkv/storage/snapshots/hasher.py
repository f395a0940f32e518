"""Computes a digest of a node's whole data set, so that replicas can verify that they have the same data.

One such computation is called a *check*. A check encodes all data as a snapshot would, but keeps only the
digest (`divergence.comparison`). It has its own copy-on-write view of the keyspace, so it can run at the
same time as a snapshot. That matters because a busy node is taking a snapshot most of the time, and would
otherwise miss many comparisons.
"""

import logging
from collections.abc import Callable
from typing import Final

from ironkv.state.keyspace import slot_codec
from ironkv.storage.snapshots.capture import Capture
from ironkv.storage.snapshots.encoder import AppliedState, CaptureEncoder, EncoderEnv

log = logging.getLogger(__name__)

WORK_PER_INTERVAL_MS: Final = 3_000.0
"""CPU time in ms that checks may use per `cluster.compare_every_s`. By default, that is 1 % of a core."""


class StateHasher:
    """The runner of checks, one at a time. It calls `hashed(index, digest)` on the event loop after each."""

    def __init__(self, env: EncoderEnv, machine: AppliedState, hashed: Callable[[int, bytes], None]) -> None:
        self._env = env
        self._machine = machine
        self._hashed = hashed
        self.encoder: CaptureEncoder | None = None
        """Encoder of the check in progress, if there is one."""
        self._index = 0
        self._work_ms = 0.0
        """CPU time in ms of the last complete check."""
        self.failures = 0
        """Number of checks that have failed since the last complete one."""
        self.has_room: Callable[[int], bool] = lambda size: True
        """Function that returns whether the given number of bytes is free for a copy."""

    @property
    def active(self) -> bool:
        return self.encoder is not None

    @property
    def index(self) -> int | None:
        """Log index of the state that is being hashed, or None if no check is running."""
        return self._index if self.active else None

    @property
    def intervals(self) -> int:
        """Number of periods of `cluster.compare_every_s` between two checks, chosen to limit their CPU time.

        A node with a lot of data checks less often. Each replica chooses its own number, but digests can only
        be compared if they are from the same period. So the number is always a power of two: a replica that
        checks in the periods 4, 8 and 12 still has all of these in common with one that checks in the periods
        2, 4, 6 and so on.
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
        """Make the running check fail because memory is short, unless it has already encoded everything."""
        if self.encoder is not None:
            self.encoder.give_up()

    def step(self, slice_ms: float) -> None:
        """Continue the running check, if there is one, for about `slice_ms`."""
        encoder = self.encoder
        if encoder is None:
            return
        encoder.step(slice_ms)
        if encoder.error is not None:
            log.error(
                "the data at entry %d could not be hashed: %s. This node is left out of this comparison of "
                "the replicas' data",
                self._index,
                encoder.error,
            )
            self.failures += 1
            self.abandon()
        elif encoder.is_complete:
            self.encoder = None
            self._work_ms = encoder.work_ms
            self.failures = 0
            capture = encoder.capture
            digest = slot_codec.digest_of_state(encoder.digests.by_group, capture.extras, capture.stamp_ms)
            self._hashed(self._index, digest)
