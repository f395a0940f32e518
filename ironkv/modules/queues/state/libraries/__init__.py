"""The table of job queue libraries: by which keys each one is recognized, and what its keys tell.

To add a library, write a file with two functions, and add a line to `LIBRARIES`:

    find     gets a key that contains the library's `marker`, and yields the queues that this key reveals.
             It may also yield None, where the search can pause
    sample   returns the figures of one queue, or None if the queue no longer exists

Any application may own these keys, so both functions must bear any content. They leave out what they are not
sure of, and their time must not grow with the backlog. tests/modules/queues/test_libraries.py runs the real
libraries.
"""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from ironkv.modules.queues.state.libraries import bullmq, celery, dramatiq, plain, rq, sidekiq
from ironkv.modules.queues.state.view import Place, Sample, View


class QueueLibrary(NamedTuple):
    """One kind of queue."""

    sample: Callable[[View, Place], Sample | None]
    find: Callable[[View, bytes], Iterator[Place | None]] | None = None
    marker: bytes = b""
    """Part of the names of the keys for `find`. A line break stands for the end of the name."""
    usual_prefix: bytes = b""
    """Prefix that is left out of a queue's name."""


LIBRARIES: Final = {
    "Celery": QueueLibrary(celery.sample, celery.find, celery.BINDING),
    "RQ": QueueLibrary(rq.sample, rq.find, b"queues\n", b"rq:"),
    "Dramatiq": QueueLibrary(dramatiq.sample, dramatiq.find, b".msgs\n", b"dramatiq:"),
    "BullMQ": QueueLibrary(bullmq.sample, bullmq.find, b":meta\n", b"bull:"),
    "Sidekiq": QueueLibrary(sidekiq.sample, sidekiq.find, b"queues\n"),
    "stream": QueueLibrary(plain.sample_stream),
    "list": QueueLibrary(plain.sample_collection),
    "sorted set": QueueLibrary(plain.sample_collection),
}
