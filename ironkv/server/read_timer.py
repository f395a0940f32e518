"""Read timer: limits the time for which reads hold the event loop of a node.

A node that is caught in reads serves nobody else, and a leader commits nothing. So every node aborts reads
after `limits.max_read_work_ms`. Only CPU time counts, so a busy machine refuses no more than an idle one. The
time is measured at no cost for a read: the signal of the busy heartbeat shows which read is running
(`node.busy_signal`). Those heartbeats also prevent an election during the read.

The time counts from one turn of the Raft timer to the next, for all clients together. Reads that can wait do
so as soon as the event loop is late (`Budget.hold`), and each of them then has the whole time for itself. The
reads of one entry or one transaction cannot wait, and so they share the time.
"""

from __future__ import annotations

import math
from typing import Final

from ironkv.errors import CommandError
from ironkv.replication.group import Group
from ironkv.state.commands.table import Command

BLAMED_SHARE: Final = 0.01
"""Share of that time from which a client's calls of one command count as a cause of the delay."""


class ReadInterrupted(BaseException):
    """Aborts a read that has timed out. It is a BaseException, so that no handler catches it by accident."""


class ReadOutOfMemory(ReadInterrupted):
    """Aborts a read that has taken the free memory of the machine."""


class ReadEnded(CommandError):
    """Reply to a read that has exceeded a limit of time or memory."""


class ReadTimer:
    """Time that reads have taken since the last turn of the Raft timer, or in one transaction."""

    __slots__ = ("_group", "_spent_by", "_spent_s", "is_up")

    def __init__(self, group: Group) -> None:
        self._group = group
        self._spent_s = 0.0
        self._spent_by: dict[tuple[int, str], float] = {}
        """Seconds by client id and command name."""
        self.is_up = False
        """Whether the reads have reached the limit."""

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
        """Return whether a read must not begin once the time `is_up`.

        A cheap read should not fail for a slow one in the same entry. So at first, only a client's repetition
        of a command that has used the time is refused.
        """
        spent_s = self._spent_by.get((client_id, command.name), 0.0)
        return spent_s >= BLAMED_SHARE * self.limit_s or self.is_overrun

    def restart(self) -> None:
        """Begin again, because the Raft timer has had its turn."""
        self._spent_s = 0.0
        self._spent_by.clear()
        self.is_up = False

    def error(self, end: ReadInterrupted | None = None) -> ReadEnded:
        """Return the reply to a read that was refused, or aborted by `end`."""
        if isinstance(end, ReadOutOfMemory):
            return ReadEnded(
                "OOM the node has too little free memory for this read: ask for fewer or smaller values"
            )
        return ReadEnded(
            f"ERR read aborted after {self.limit_s:g} s, the limit set by limits.max_read_work_ms: ask for "
            "less at a time, for example with SCAN or a range, or raise the setting"
        )
