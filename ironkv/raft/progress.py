"""Replication progress: what a leader knows about one follower, and how much it may send to it.

PROBE       The last common entry is unknown. The leader sends one empty Append at a time.
REPLICATE   The logs agree up to `next - 1` unless a message is lost. The leader sends entries without waiting
            for replies, as many as the window allows.

The leader stores only numbers per follower, never entries, so a slow or dead follower costs no memory.
"""

from __future__ import annotations

from collections import deque
from enum import IntEnum
from typing import Final


class Flow(IntEnum):
    PROBE = 0
    REPLICATE = 1


PROBE: Final = Flow.PROBE
REPLICATE: Final = Flow.REPLICATE


class Progress:
    __slots__ = (
        "_flight",
        "alive",
        "commit_sent",
        "flight_bytes",
        "flow",
        "goal",
        "goal_set",
        "heard",
        "is_rolled_back",
        "lost",
        "match",
        "match_round",
        "next",
        "question",
        "recovering_since",
        "round",
    )

    def __init__(self, next_index: int, now: float) -> None:
        self.match = 0
        """Highest entry that agrees and is on the follower's disk. It decreases only if that disk is lost."""
        self.match_round = 0
        """Newest round that had been sent when the acknowledgement of `match` arrived."""
        self.is_rolled_back = False
        """Whether the follower has lost entries that it had acknowledged, and is not recovering yet."""
        self.next = next_index
        """Next entry to send; always above `match`."""
        self.flow: Flow = PROBE
        self.round = 0
        """Newest round that the follower has answered."""
        self.heard = now
        """Time of its last reply, in ms."""
        self.alive = now
        """Time in ms when its process was last known to run without a reply (`RaftCore.alive`)."""
        self.commit_sent = 0
        """Highest commit index sent to it."""
        self.question = False
        """Whether a probe is due immediately, not with the next heartbeat."""
        self.recovering_since = 0
        """First round that began after the follower was found to be recovering; 0 if it is not."""
        self.lost = False
        """Whether its connection is down. Sending entries would then only fill the window."""
        self.goal = 0
        """Index that a learner must reach next (thesis §4.2.1), set at `goal_set`; 0 if none is set yet."""
        self.goal_set = now
        self._flight: deque[tuple[int, int]] = deque()
        self.flight_bytes = 0

    def reset(self) -> None:
        """Discard all acknowledgements: the follower lost its disk."""
        self.match = self.round = self.commit_sent = self.recovering_since = 0
        self.goal = 0
        self.probe(self.next)
        self.question = True

    @property
    def flight_messages(self) -> int:
        return len(self._flight)

    def window_open(self, max_messages: int, max_bytes: int) -> bool:
        return (
            self.flow is REPLICATE
            and not self.lost
            and len(self._flight) < max_messages
            and self.flight_bytes < max_bytes
        )

    def sent(self, last_index: int, size: int) -> None:
        """Record that entries up to `last_index` were sent. The next ones follow without waiting."""
        self._flight.append((last_index, size))
        self.flight_bytes += size
        self.next = last_index + 1

    def accepted(self, match: int, newest_round: int) -> bool:
        """Record that the logs agree up to `match` on disk. Return whether `match` is higher than before."""
        while self._flight and self._flight[0][0] <= match:
            self.flight_bytes -= self._flight.popleft()[1]
        news = match > self.match
        if news:
            self.match = match
            self.match_round = newest_round
        if self.next <= match:
            self.next = match + 1
        self.flow = REPLICATE
        return news

    def rejected(self, agreed: int, round_number: int) -> None:
        """Record a rejection in a round: the logs may agree up to `agreed`, but not further.

        A valid rejection always leads further back. Any other one is the late reply to an earlier probe. Up
        to `match`, the logs cannot disagree, so a rejection below `match` is usually late as well. But it
        cannot be late if its round was sent after the acknowledgement had arrived. The follower has then lost
        entries.
        """
        if agreed < self.match and round_number > self.match_round:
            self.reset()
            self.is_rolled_back = True
            return
        back = max(agreed, self.match) + 1
        if back < self.next:
            self.probe(back)
            self.question = True

    def probe(self, next_index: int) -> None:
        """Forget the entries in flight, and look for the last common entry from `next_index` on.

        It is better to start too far ahead than too far back. The follower's hint leads back exactly as far
        as needed. A probe at `match` would succeed immediately, and every later entry would be sent again.
        `match` is 0 for a follower that has not answered in this term.
        """
        self.flow = PROBE
        self.next = next_index
        self._flight.clear()
        self.flight_bytes = 0
