"""Detects a leader whose heartbeats reach a majority, but whose entries do not, so that it can step down.

Raft's CheckQuorum only asks whether the followers respond. Heartbeats are small, so they still get through a
tunnel with a wrong MTU, while an entry of 3 kB never does. The leader would stay forever, and all writes
would hang, although the other nodes could serve them. So the leader also watches whether each follower stores
new entries. The table says which followers *count* as working. The leader steps down if it and these
followers together are not a majority.

    the follower                                    does it count?
    has all entries, or is storing more of them     yes
    needs a snapshot                                yes: a new leader would only restart the snapshot transfer
    is alive, but has not stored the next entry     yes: it is busy, or its link or its disk is slow
      the same, but the entry keeps getting lost    only for `STORE_MS`
    shows no sign of life                           only for `AWAY_TIMEOUTS` election timeouts
    has a connection that carries no data           no, until `DEAD_LINK_MS` after that was detected

An entry is lost if the connection breaks, or if the follower rejects a later heartbeat. A follower that has
received the entry may take any time to store it, because its disk would be just as slow under another leader.

Stepping down is always safe, so no safety guarantee depends on these rules.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from ironkv.raft.log import Log
from ironkv.raft.progress import Progress
from ironkv.raft.reads import Rounds

STORE_MS: Final = 8_000.0
"""Time in ms for which a follower may store nothing while its entries keep getting lost."""
WRITTEN_PER_MS: Final = 16 << 10
"""Bytes per ms that a slow but healthy disk writes. A large write gets extra time at this throughput."""
DEAD_LINK_MS: Final = 6_000.0
"""Time in ms for which a follower counts as unreachable after its connection was found to carry no data.

The node then reconnects. With a wrong MTU, the new connection works until the next large message, and
detecting that takes about five seconds. This time is longer, so that the few entries that get through in
between do not make the follower look healthy.
"""
AWAY_TIMEOUTS: Final = 4
"""Election timeouts of silence after which a follower counts as unreachable, even if it is connected."""
LOSSES_MAX: Final = 2
"""Losses of entries that are tolerated while the leader waits for a follower to store the next entry."""


@dataclass(slots=True)
class _Wait:
    """The leader's wait for one follower to store an entry after `match`."""

    match: int
    round: int
    """Newest heartbeat number when the wait began.

    Once the follower has answered a later heartbeat, the entry cannot be merely queued on a slow link.
    """
    waited_ms: float = 0.0
    losses: int = 0


class DeliveryWatch:
    """One leader's record of how long each follower has stored nothing."""

    def __init__(
        self, log: Log, rounds: Rounds, followers: Mapping[str, Progress], timeout_ms: float, now: float
    ) -> None:
        self._log = log
        self._rounds = rounds
        self._followers = followers
        self._timeout_ms = timeout_ms
        self._waits: dict[str, _Wait] = {}
        """Waits for the followers that are missing entries."""
        self._last_waits: dict[str, tuple[int, float]] = {}
        """The leader's last index during its latest wait for each follower, and that wait's length in ms."""
        self._dead_until: dict[str, float] = {}
        self._checked = now
        self._listening_since = now
        """End of this node's last pause, during which it could hear no follower."""

    def on_loss(self, peer: str) -> None:
        """Count a broken connection or a rejection, after which a follower's entries must be sent again."""
        if peer in self._waits:
            self._waits[peer].losses += 1

    def on_dead_link(self, peer: str, now: float) -> None:
        """Record that a link to or from a follower has carried no data, although the follower is alive."""
        self._dead_until[peer] = now + DEAD_LINK_MS

    def restart(self) -> None:
        """Give all followers the full time again."""
        self._waits.clear()

    def store_ms(self, peer: str) -> float:
        """Return the ms that a follower needed to store its newest entry; 0 if it was too fast to tell."""
        index, waited_ms = self._last_waits.get(peer, (0, 0.0))
        return waited_ms if self._followers[peer].match <= index else 0.0

    def unreached(self, entry_bytes: int, now: float) -> list[str]:
        """Return the followers that no longer count toward the majority, according to the table above.

        Call this at least once per election timeout. `entry_bytes` is the size of the oldest uncommitted
        entry, because followers get more time to store a large one.
        """
        passed_ms = now - self._checked
        self._checked = now
        if passed_ms > self._timeout_ms:  # a pause of this node does not count
            passed_ms = self._timeout_ms
            self._listening_since = now
        limit_ms = STORE_MS + self._timeout_ms + entry_bytes / WRITTEN_PER_MS
        found = []
        for peer, progress in self._followers.items():
            waited_ms = self._extend_wait(peer, progress, passed_ms, now)
            silent_ms = now - max(progress.heard, progress.alive, self._listening_since)
            is_away = silent_ms > AWAY_TIMEOUTS * self._timeout_ms
            if waited_ms > limit_ms or is_away or now < self._dead_until.get(peer, -inf):
                found.append(peer)
        return found

    def _extend_wait(self, peer: str, progress: Progress, passed_ms: float, now: float) -> float:
        """Add `passed_ms` to the wait for a follower, and return the ms that slowness does not explain."""
        if progress.match == self._log.last_index or progress.next < self._log.first_index:
            self._waits.pop(peer, None)
            return 0.0
        wait = self._waits.get(peer)
        if wait is None or wait.match != progress.match:
            wait = self._waits[peer] = _Wait(progress.match, self._rounds.number)
        recently = now - self._timeout_ms
        is_alive = max(progress.heard, progress.alive) > recently
        owes_replies = progress.round <= wait.round or progress.heard < recently
        if not (is_alive and owes_replies) or wait.losses > LOSSES_MAX:
            wait.waited_ms += passed_ms
        self._last_waits[peer] = self._log.last_index, wait.waited_ms
        return wait.waited_ms if wait.losses > LOSSES_MAX else 0.0
