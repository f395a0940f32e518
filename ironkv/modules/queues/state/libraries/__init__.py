"""The table of job queue libraries: all that IronKV knows about each one's keys and requests.

To add a library, write a file with these functions, and add a line to `LIBRARIES`:

    find     gets a key that contains one of the `markers`, and yields the queues that this key reveals.
             It may also yield None, where the search can pause
    sample   returns the figures of one queue, or None if the queue no longer exists. `waiting`, `running`
             and `delayed` add up to the library's own count of unfinished jobs, unless one of them is None
    claim    gets a write while the node is nearly full, and says what it means, or returns None for one
             that is not the library's
    backlog  estimates the bytes of a queue's waiting and delayed jobs

Any application may own these keys, so the functions must bear any content. They leave out what they are not
sure of, and their time must not grow with the backlog. tests/modules/queues/test_libraries.py and the table
of applications run the real libraries.
"""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from ironkv.modules.queues.state.claims import JobClaim, QueueWrite
from ironkv.modules.queues.state.libraries import (
    arq,
    bullmq,
    celery,
    celery_workers,
    dramatiq,
    plain,
    rq,
    saq,
    sidekiq,
    taskiq,
)
from ironkv.modules.queues.state.view import Place, Sample, View


class QueueLibrary(NamedTuple):
    """One kind of queue."""

    sample: Callable[[View, Place], Sample | None]
    find: Callable[[View, bytes], Iterator[Place | None]] | None = None
    markers: tuple[bytes, ...] = ()
    """Parts of the names of the keys for `find`. A line break stands for the end of the name."""
    usual_prefix: bytes = b""
    """Prefix that is left out of a queue's name."""
    claim: Callable[[View, QueueWrite], JobClaim | None] | None = None
    backlog: Callable[[View, Place], int] | None = None
    results: str = ""
    """The option by which the library keeps fewer finished jobs or results."""
    add_abandoned: Callable[[View, Place, Sample, int], int] | None = None
    """Completes a sample if one look cannot prove that workers are dead. It gets its last result, or 0."""


LIBRARIES: Final = {
    "Celery": QueueLibrary(
        celery.sample, celery.find, (celery.BINDING,), b"", celery.claim, celery.backlog,
        "task_ignore_result", celery_workers.add_abandoned,
    ),
    "RQ": QueueLibrary(rq.sample, rq.find, (b"queues\n",), b"rq:", rq.claim, rq.backlog, "result_ttl"),
    "Dramatiq": QueueLibrary(
        dramatiq.sample, dramatiq.find, (b".msgs\n",), b"dramatiq:", dramatiq.claim, dramatiq.backlog,
        "result_ttl",
    ),
    "BullMQ": QueueLibrary(
        bullmq.sample, bullmq.find, (b":meta\n",), b"bull:", bullmq.claim, bullmq.backlog, "removeOnComplete"
    ),
    "Sidekiq": QueueLibrary(
        sidekiq.sample, sidekiq.find, (b"queues\n", b"schedule\n"), b"", sidekiq.claim, sidekiq.backlog,
        "dead_max_jobs",
    ),
    "arq": QueueLibrary(
        arq.sample, arq.find, (b"arq:queue", b":health-check\n"), b"", arq.claim, arq.backlog, "keep_result"
    ),
    "SAQ": QueueLibrary(
        saq.sample, saq.find, (b":incomplete\n", b":sweep\n"), saq.PREFIX, saq.claim, saq.backlog, "ttl"
    ),
    "Taskiq": QueueLibrary(taskiq.sample, taskiq.find, (taskiq.NAME + b"\n",)),
    "stream": QueueLibrary(plain.sample_stream),
    "list": QueueLibrary(plain.sample_collection),
    "sorted set": QueueLibrary(plain.sample_collection),
}  # fmt: skip
