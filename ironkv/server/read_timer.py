"""Read timer: aborts reads that block a node's event loop for too long.

While a slow read such as KEYS runs, the node serves no other client, and a leader commits nothing. So a read
is aborted after `limits.max_read_work_ms`. Only CPU time counts, so an overloaded machine aborts no more
reads than an idle one. Reads are not timed one by one, so fast reads pay nothing. Instead, a periodic signal
interrupts the event loop while it is blocked, and the time since the last signal is charged to the read that
is running (`node.busy_signal`). The signal's handler also sends heartbeats, which prevents an election.

The limit applies to the total time of all reads since the last run of the *Raft timer*, the event loop's
periodic timer for heartbeats. When that timer is overdue, new reads wait until it has run, so each slow read
normally gets the full limit. Two kinds of reads cannot wait for the timer, and must share one limit. One kind
is the reads of one transaction. The other is reads that follow a write in a pipeline, as in SET k v, KEYS *,
because they run while the write's log entry is being applied.

The reads of a logged transaction are *exempt*, because its writes can no longer be taken back. The leader has
checked these reads before it logged the transaction (`features.transactions.parts`).
"""

import math
from collections.abc import Callable
from typing import Final

from ironkv.errors import LimitExceeded
from ironkv.replication.group import Group
from ironkv.resp.replies import Reply
from ironkv.state.commands.table import Command

BLAMED_SHARE: Final = 0.01
"""Fraction of the time limit from which a client's calls of one command count as a cause of the delay."""


class ReadInterrupted(BaseException):
    """Aborts a read that has timed out. It is a BaseException, so that no handler catches it by accident."""


class ReadOutOfMemory(ReadInterrupted):
    """Aborts a read that has taken the free memory of the machine."""


class ReadEnded(LimitExceeded):
    """Reply to a read that has exceeded a limit of time or memory."""


class ReadTimer:
    """Time that reads have taken since the last turn of the Raft timer, or in one transaction."""

    __slots__ = ("_group", "_spent_by", "_spent_s", "is_exempt", "is_up")

    def __init__(self, group: Group) -> None:
        self._group = group
        self._spent_s = 0.0
        self._spent_by: dict[tuple[int, str], float] = {}
        """Seconds by client id and command name."""
        self.is_up = False
        """Whether the reads have reached the limit."""
        self.is_exempt = False
        """Whether the running read must be neither refused nor aborted."""

    @property
    def is_replaceable(self) -> bool:
        """Whether this node leads, and another voter could replace it."""
        return self._group.leading and bool(self._group.driver.core.other_voters)

    @property
    def limit_s(self) -> float:
        """Seconds that reads may take; infinite if there is no limit."""
        return self._group.settings.limits.max_read_work_ms / 1000 or math.inf

    @property
    def is_overrun(self) -> bool:
        """Whether the reads have gone on for twice the limit, although the slow ones were aborted."""
        return self._spent_s >= 2 * self.limit_s

    def count(self, client_id: int, command: Command, seconds: float) -> None:
        """Count the time of a running read. A signal handler may call this."""
        key = client_id, command.name
        self._spent_by[key] = self._spent_by.get(key, 0.0) + seconds
        self._spent_s += seconds
        self.is_up = self._spent_s >= self.limit_s

    def refuses(self, client_id: int, command: Command) -> bool:
        """Return whether to reject a read without starting it. Call this only once the limit is reached.

        Several clients can share one time limit, and a cheap GET should not fail because of another client's
        slow KEYS. So a read is only rejected if the same client has already spent at least 1 % of the limit
        on the same command. Once the reads have taken twice the limit, all of them are rejected.
        """
        if self.is_exempt:
            return False
        spent_s = self._spent_by.get((client_id, command.name), 0.0)
        return spent_s >= BLAMED_SHARE * self.limit_s or self.is_overrun

    def exempt(self, read: Callable[[], Reply]) -> Reply:
        """Run a read that must be neither refused nor aborted, and return its reply."""
        self.is_exempt = True
        try:
            return read()
        finally:
            self.is_exempt = False

    def restart(self) -> None:
        """Reset the time to 0, because the Raft timer has run."""
        self._spent_s = 0.0
        self._spent_by.clear()
        self.is_up = False

    def error(self, end: ReadInterrupted | None = None) -> ReadEnded:
        """Return the reply to a read that was refused, or aborted by `end`."""
        if end is not None:
            # A further signal may look at the reader's variables, which leaves a copy of `end` in its frame.
            # With the traceback, that would be a reference cycle, which holds the whole partial reply.
            end.__traceback__ = None
            end.__context__ = None
        if isinstance(end, ReadOutOfMemory):
            return ReadEnded(
                "OOM the node has too little free memory for this read: ask for fewer or smaller values"
            )
        return ReadEnded(
            f"ERR read aborted after {self.limit_s:g} s, the limit set by limits.max_read_work_ms: ask for "
            "less at a time, for example with SCAN or a range, or raise the setting"
        )
