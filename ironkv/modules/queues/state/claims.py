"""What a request means for a job queue. Each library recognizes its own, and returns a `JobClaim`."""

from collections.abc import Sequence
from enum import IntEnum, auto
from typing import Final, NamedTuple

from ironkv.modules.queues.state.view import Place
from ironkv.resp.replies import Reply

SCRIPT: Final = b"EVAL"
"""The `QueueWrite.name` of both EVAL and EVALSHA."""
PUSHES: Final = (b"LPUSH", b"RPUSH")


class QueueWrite(NamedTuple):
    """One write command of a client, which has not run yet. It has a key, unless it is a script."""

    name: bytes
    """In upper case."""
    args: Sequence[bytes]
    """The whole request, with the command's name at index 0."""
    keys: Sequence[bytes]
    previous: Sequence[bytes] = ()
    """The command in front of this one in the same transaction."""

    @property
    def key(self) -> bytes:
        return self.keys[0] if self.keys else b""

    @property
    def argv(self) -> Sequence[bytes]:
        """The arguments of a script that follow its keys."""
        return self.args[3 + len(self.keys) :]


class JobRole(IntEnum):
    """The part that a write plays in a job's life. In a transaction, the highest one counts for all."""

    OWN = auto()
    """Any other write of the library. It need not come from a worker: producers declare queues, too."""
    ADDED = auto()
    """A job that a running job adds."""
    NEW_OR_ADDED = auto()
    """A job that does not show whether a running job adds it."""
    NEW = auto()
    """A job from a producer."""
    WORK = auto()
    """A write that only a worker sends, such as a heartbeat. The jobs from its sender count as `ADDED`."""
    FINISH = auto()
    """The end of a job's run, also by a retry. The worker may then begin a job that it has prefetched."""
    FETCH = auto()
    """A request for a job, while the queue has one."""


class JobClaim(NamedTuple):
    """A library's statement that a write is one of its own."""

    role: JobRole
    place: Place | None = None
    """The queue. It is needed to refuse a job early, and for a fetch."""
    nothing: Reply = None
    """The reply to a fetch that finds no job."""
    fetch_flag: int = 0
    """Index of an argument that turns the fetch off if it is `0`. The rest of the request must still run."""
    process: bytes = b""
    """The id of the sender's process, if the request shows it."""
    shares_connection: bool = False
    """Whether producers commonly use a worker's connection, so that the sender says nothing about a job."""
    job_bytes: int = 0
    """Size of the job that a fetch takes, if the worker then stores it again."""


OWN: Final = JobClaim(JobRole.OWN)
WORK: Final = JobClaim(JobRole.WORK)
FINISH: Final = JobClaim(JobRole.FINISH)
