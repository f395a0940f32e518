"""The table of queues, as the nodes report it and the tools show it."""

from typing import Final, Literal

from msgspec import Struct

STUCK_S: Final = 300
"""Seconds for which jobs must wait, with none taken and no busy worker, until the queue is stuck."""

type End = Literal["left", "right", "min", "max", "stream"]
type State = Literal["ok", "paused", "busy", "stuck"]


class JobQueue(Struct, gc=False):
    """One row of the table. A figure is None if the library's keys do not tell it."""

    name: str
    db: int
    kind: str
    """The library, such as `Celery`, or else `stream`, `list` or `sorted set`."""
    key: bytes
    """Key that holds the next job. It may be missing while the queue is empty."""
    next_end: End
    waiting: int | None
    """Includes the jobs that a dead worker has taken, and those behind a rate limit."""
    running: int | None = None
    delayed: int | None = None
    """Jobs that wait for their time or for other jobs."""
    failed: int | None = None
    workers: int | None = None
    idle: int | None = None
    """Connections that are blocked until a job arrives."""
    oldest_s: int | None = None
    """Time for which the next job has waited."""
    oldest_is_minimum: bool = False
    unmoved_s: int | None = None
    """Time for which jobs have waited while none was taken."""
    unmoved_is_minimum: bool = False
    """Whether jobs were already waiting at the first sample, as after a restart of all nodes."""
    state: State = "ok"
    recent_failures: int = 0
    """Jobs that have failed in the last five minutes, if that is much more than before; otherwise 0."""

    @property
    def title(self) -> str:
        """The name, with the database unless that is 0."""
        return f"{self.name} in database {self.db}" if self.db else self.name

    @property
    def unmoved(self) -> str:
        """`unmoved_s` in words, such as `at least 9 min`."""
        return f"{'at least ' * self.unmoved_is_minimum}{duration(self.unmoved_s or 0)}"

    @property
    def remark(self) -> str:
        """The state in words; empty if there is nothing to say."""
        if self.state == "paused":
            return "paused"
        if (self.unmoved_s or 0) < 60:
            return ""
        state = "" if self.state == "ok" else f"{self.state}: "
        return f"{state}none taken for {self.unmoved}"


class QueueTable(Struct):
    """All queues of one shard at one time."""

    sampled_ms: int
    is_complete: bool
    """Whether all keys have been searched for queues at least once."""
    rows: list[JobQueue]
    """In the order of `urgency`."""


def urgency(queue: JobQueue) -> tuple[bool, int, str]:
    """Return a sort key that puts stuck queues first, and then long ones."""
    return queue.state != "stuck", -(queue.waiting or 0), queue.name


def duration(seconds: int) -> str:
    """Format a time, rounded down: `40 s`, `9 min`, `3 h` or `2 days`."""
    for unit_s, name, from_s in ((86_400, "days", 172_800), (3_600, "h", 7_200), (60, "min", 60)):
        if seconds >= from_s:
            return f"{seconds // unit_s} {name}"
    return f"{seconds} s"
