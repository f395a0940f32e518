"""Replication progress: the leader's record of one follower's log, and the flow control for that follower.

A follower is in one of two states, as in etcd:

    PROBE       The leader does not know where the two logs agree. It sends one empty Append at a time.
    REPLICATE   The logs agree up to `next - 1`, unless a message was lost. The leader sends entries without
                waiting for replies, up to a limit on unacknowledged messages and bytes (the *window*).

An *Append* is Raft's AppendEntries request, and `next` is the index of the next entry to send. A *round* is a
numbered heartbeat, whose number the follower repeats in its replies. The record holds only numbers and never
entries, so a slow or dead follower costs the leader no memory.
"""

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
        "awaits_first_reply",
        "commit_sent",
        "early_acks",
        "flight_bytes",
        "flow",
        "goal",
        "goal_set",
        "heard",
        "is_idle",
        "is_rolled_back",
        "is_spare",
        "lost",
        "match",
        "match_round",
        "next",
        "question",
        "recovering_since",
        "round",
    )

    def __init__(self, next_index: int, now: float, *, awaits_first_reply: bool = False) -> None:
        self.awaits_first_reply = awaits_first_reply
        """Whether the follower has not replied since the term began. Until then it gets only heartbeats."""
        self.match = 0
        """Raft's matchIndex: the last entry known to be on the follower's disk. Reset if the disk is lost."""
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
        self.is_idle = False
        """Whether it has reported that it serves no clients, so that nobody waits for what it applies."""
        self.is_spare = False
        """Whether it gets its entries only with the heartbeats (spares.py)."""
        self.early_acks = 0
        """Acknowledgements of entries that were not committed yet, since the spares were last chosen."""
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
        """Handle a rejected Append by going back to `agreed`, the last index where the logs may agree.

        If going back would not lower `next`, the index of the next entry to send, the rejection is a late
        reply to an earlier Append, and is ignored.

        Suppose that the follower has acknowledged entry 100 (`match`), and `agreed` is 80. Usually, the
        rejection is simply older than the acknowledgement. But it cannot be older if it repeats a round
        (`round_number`) that was sent after the acknowledgement arrived. The follower has then lost entries
        from its disk, and `is_rolled_back` is set.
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
        """Enter the state PROBE, to test whether the logs agree on the entry before `next_index`.

        The unacknowledged Appends are forgotten. When in doubt, pass a high index. If it is too high, the
        follower's rejection says how far to go back. If it is too low, the probe succeeds, and the leader
        needlessly sends all later entries again. So the follower's match index is a bad choice, because it is
        0 until the follower has answered in this term.
        """
        self.flow = PROBE
        self.next = next_index
        self._flight.clear()
        self.flight_bytes = 0
