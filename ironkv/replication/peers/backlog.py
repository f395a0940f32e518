"""Backlog: decides whether PUBLISH waits for a node that is behind, or that node misses the messages.

A node sends each pub/sub message to all other nodes, and never sends it again. A *link*, the connection to
one node, has a *backlog* while 2 MiB of these messages are unsent. Publishers then wait
(`features.pubsub.throttle`), so that no message of a burst is lost. But they stop waiting for two kinds of
nodes:

- A node that has stalled, so that its backlog has not shrunk for 3 s.
- A node whose link is slower than those of the majority. If one of three nodes had a link of 4 Mbit/s, all
  subscribers of the cluster would otherwise get only 0.5 MB/s. So each link has an *allowance* of 3 s for
  which it may delay the publishers, and which refills while the link is idle. A delay only uses up the
  allowance if a majority of the nodes has already received everything. If all links are equally slow, that
  never happens, and the publishers keep waiting.

The messages for such a node are dropped until its link has caught up. The node then notices the gap, and
disconnects its subscribers (`features.pubsub.exchange`).

A node that is merely busy with many subscribers must not be mistaken for a slow link. TCP tells the two
apart: a busy node does not read its socket, so its receive window closes, whereas a node behind a slow link
keeps its window open. So a delay does not use up the allowance while the window is closed.

Unsent Raft messages on the same link never count as a backlog. A follower that catches up over a slow network
may have megabytes of these for minutes.
"""

import asyncio
from collections.abc import Collection
from typing import Final

from ironkv.system import clock
from ironkv.system.hangup import in_send_buffer, is_window_closed

BACKLOG_BYTES: Final = 2 << 20
"""Unsent bytes of published messages from which a link has a backlog. Raft messages wait behind them."""
CAUGHT_UP_BYTES: Final = 128 << 10
"""Unsent bytes of published messages below which a link has caught up."""
STALLED_S: Final = 3.0
"""Seconds for which a backlog may fail to shrink before the other node counts as stalled."""
DELAY_MAX_S: Final = 3.0
"""Seconds for which one link may delay the publishers while a majority keeps up."""
REFILL_S: Final = 60.0
"""Seconds for which a link must be idle to regain all of `DELAY_MAX_S`."""
WINDOW_S: Final = 1.0
"""Seconds for which a receive window still counts as closed. It opens briefly whenever the node reads."""
STEP_MAX_S: Final = 0.1
"""Maximum seconds that count between two checks. During a pause of this node, nothing can be sent."""


def must_publishers_wait(
    backlogs: Collection[LinkBacklog], peers: int, learners: Collection[LinkBacklog] = ()
) -> bool:
    """Update the state of all links, and return whether publishers must wait for any of them.

    `backlogs` has the links to the connected voters, and `peers` is the number of all other voters, including
    those that are down. `learners` has the links to non-voting members. Publishers wait for a learner's link
    too, but learners do not count when deciding whether a majority has received everything.
    """
    keeping_up = 1 + sum(backlog.keeps_up() for backlog in backlogs)  # this node has all messages
    majority_keeps_up = 2 * keeping_up > 1 + peers
    # Ask every link, so that the time is counted for all of them at once.
    answers = [backlog.blocks_publishers(majority_keeps_up) for backlog in (*backlogs, *learners)]
    return any(answers)


class LinkBacklog:
    """Unsent bytes of one connection, and the time for which they have blocked the publishers."""

    def __init__(self, transport: asyncio.WriteTransport) -> None:
        self._transport = transport
        self._unsent = 0
        """Unsent bytes at the last measurement."""
        self._published = 0
        """Estimated bytes of published messages among those."""
        self._asked_s = 0.0
        self._stuck_s = 0.0
        """Seconds for which the backlog has not shrunk."""
        self._is_delaying = False
        """Whether the last check has found a backlog that uses up the allowance."""
        self._delayed_s = 0.0
        """Used part of the allowance, in seconds."""
        self._measured_s = 0.0
        self._window_closed_until_s = 0.0
        self._is_dropping = False
        """Whether messages are dropped until the link has caught up."""

    def write(self, frame: bytes) -> bool:
        """Send a frame of published messages. Return False if it is dropped."""
        self._measure()
        if self._is_dropping:
            return False
        self._transport.write(frame)
        self._unsent = self._transport.get_write_buffer_size()
        self._published = min(self._published + len(frame), self._unsent)
        return True

    def keeps_up(self) -> bool:
        """Return whether the link has sent nearly all messages, and still has at least half of its allowance.

        Bytes in the kernel's send buffer count as unsent. Suppose that links A and B are equally slow,
        because they share a saturated network card, and only A has handed all its bytes to the kernel. If
        these bytes counted as sent, A would seem to keep up, and B alone would lose its allowance.
        """
        self._measure()
        is_idle = self._published + in_send_buffer(self._transport) < CAUGHT_UP_BYTES
        return is_idle and not self._was_left_behind

    def blocks_publishers(self, majority_keeps_up: bool) -> bool:
        """Return whether publishers must wait for this link. After too long, start dropping messages.

        `majority_keeps_up` says that a majority of the nodes has received nearly everything. Only then does
        the waiting use up this link's allowance.

        The waiting time is measured between calls of this method, because the event loop has had a chance to
        send between two calls. Measuring it whenever a message is queued would blame the link for a long
        iteration of this node's own event loop.
        """
        now_s = clock.boot_s()
        step_s = min(now_s - self._asked_s, STEP_MAX_S)
        self._asked_s = now_s
        self._stuck_s += step_s
        if self._is_delaying:
            self._delayed_s = min(self._delayed_s + step_s, DELAY_MAX_S)
        self._measure()
        has_backlog = self._published >= BACKLOG_BYTES
        if has_backlog and is_window_closed(self._transport):
            self._window_closed_until_s = now_s + WINDOW_S
        is_node_busy = now_s < self._window_closed_until_s and not self._was_left_behind
        self._is_delaying = has_backlog and majority_keeps_up and not is_node_busy
        if self._is_delaying and self._delayed_s >= DELAY_MAX_S:
            self._is_dropping = True
        if has_backlog and self._stuck_s >= STALLED_S:
            self._is_dropping = True
            # A frozen node has a closed window, too. It must not get another `STALLED_S` at each freeze.
            self._delayed_s = DELAY_MAX_S
        return has_backlog and not self._is_dropping

    @property
    def _was_left_behind(self) -> bool:
        """Whether most of the allowance is used up. A short idle time after a drop does not change that."""
        return self._delayed_s > DELAY_MAX_S / 2

    def _measure(self) -> None:
        now_s = clock.boot_s()
        unsent = self._transport.get_write_buffer_size()
        if self._unsent < BACKLOG_BYTES or unsent < self._unsent:
            self._stuck_s = 0.0
        if unsent < self._unsent:  # assume that published messages had their share of what was sent
            self._published = self._published * unsent // self._unsent
        self._unsent = unsent
        if self._published < CAUGHT_UP_BYTES:
            self._is_dropping = False
            refilled_s = (now_s - self._measured_s) * DELAY_MAX_S / REFILL_S
            self._delayed_s = max(self._delayed_s - refilled_s, 0.0)
        self._measured_s = now_s
