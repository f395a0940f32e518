"""Snapshot requests: the leader's list of members that want a snapshot to replace their wrong data."""

from typing import Final

from ironkv.storage.snapshots.store import SnapshotStore

REPEAT_MS: Final = 1_000.0
"""Interval in ms at which a member repeats its request."""
EXPIRES_MS: Final = 5_000.0
"""Time in ms after which a request expires."""


class SnapshotRequests:
    """Requests that other members have sent to this node. Times are monotonic, in ms."""

    def __init__(self, snapshots: SnapshotStore) -> None:
        self._snapshots = snapshots
        self._requests: dict[str, tuple[int, float]] = {}
        """Minimum index of the snapshot, and the time of the request, by member."""

    def add(self, peer: str, index: int, now_ms: float) -> None:
        self._requests[peer] = index, now_ms

    def expire(self, now_ms: float) -> None:
        self._requests = {
            peer: request for peer, request in self._requests.items() if now_ms - request[1] <= EXPIRES_MS
        }

    @property
    def satisfiable(self) -> list[str]:
        """Members for which the newest snapshot is recent enough."""
        newest = self._snapshots.newest
        return [
            peer for peer, (index, _) in self._requests.items() if index <= (newest.index if newest else 0)
        ]

    @property
    def waiting(self) -> frozenset[str]:
        """Members that have requested a newer snapshot than this node has."""
        return frozenset(self._requests).difference(self.satisfiable)
