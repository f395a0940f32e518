"""Planned close: the rule by which a node or a proxy that stops closes a connection between two pipelines.

If a connection closes before the last reply of a pipeline, redis-py sends the whole pipeline again, and its
first writes happen twice. So it is not enough to answer the requests that have been read: the rest of their
pipeline may still be on its way. The protocol does not mark where a pipeline ends, and a busy client begins
the next one as soon as it has its replies. A planned close therefore has three steps:

    gather    Read the client's input, but run none of it. Without replies, the client stops sending at the
              end of its pipeline. A client that keeps sending does not wait for replies, as ioredis does not.
              Such a client repeats only unanswered requests, so its input may end anywhere.
    finish    Run all that was gathered, and drop later input.
    close     Close the connection once each request has its reply.

A blocking command may never get a reply. If it is the first request of its pipeline, the connection closes in
place of that reply (`refusals`), and the client can safely send it again. Behind another request, it
times out after `BLOCKED_MAX_S`. Applications do not expect that of `BLPOP jobs 0`, so it is the exception.

**An outage** needs the same care. Libraries wait for a server that closes its connections, but take an error
such as CLUSTERDOWN for a bug in the application, and their workers exit. So a request that has found no
leader within the failover timeout gets a close in place of that error. The library then sends the pipeline
again, which is safe only if no write of the pipeline has been answered. `RecentWriters` knows the clients
for which that is in doubt, and these get the error.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

LOOK_EVERY_S: Final = 0.05
"""Seconds between two looks at a client's input.

Looks are counted instead of seconds, so that a stall of this process is not taken for the client's silence.
"""
SILENT_LOOKS: Final = 4
"""Number of looks in a row without new input, after which the client's pipeline counts as complete."""
LOOKS_MAX: Final = 12
"""Number of looks after which gathering stops although the client keeps sending."""
GATHERED_BYTES: Final = 8 << 20
"""Bytes after which no more input is gathered. More requests could hardly run before the process exits."""
BLOCKED_MAX_S: Final = 1.0
"""Seconds after the gathering for which the blocking commands within a pipeline may still wait."""
SILENT_S: Final = SILENT_LOOKS * LOOK_EVERY_S
"""Seconds between two calls of `RecentWriters.look`."""
PIECE_BYTES: Final = 1024
"""Bytes from which a chunk may be only a piece of its pipeline, although it ends with a whole request.

redis-py divides a pipeline after 6,000 bytes, and TCP delivers those in segments of at least this size.
"""


class PipelineEnd:
    """Waits, from its creation on, for the end of the pipeline that a client may be sending."""

    def __init__(
        self,
        call_later: Callable[[float, Callable[[], None]], object],
        gathered: Callable[[], int],
        done: Callable[[], None],
    ) -> None:
        """Call `done` when the pipeline is complete.

        `gathered` returns the bytes of the client's input that wait to be run.
        """
        self._call_later = call_later
        self._gathered = gathered
        self._done = done
        self._size = gathered()
        self._looks = 0
        self._silent_looks = 0
        call_later(LOOK_EVERY_S, self._look)

    def _look(self) -> None:
        before = self._size
        self._size = self._gathered()
        self._looks += 1
        if self._size == before:
            self._silent_looks += 1
        else:
            self._silent_looks = 0
        if self._silent_looks >= SILENT_LOOKS or self._looks >= LOOKS_MAX:
            self._done()
        else:
            self._call_later(LOOK_EVERY_S, self._look)


class PipelineSender(Protocol):
    """What `RecentWriters` needs to know of a client."""

    def idle_mark(self) -> float | None:
        """Return a number that changes with each further request, or None while requests are in progress.

        A blocking command that is first in its pipeline does not count as in progress. A worker often sends
        its BLPOP right after the reply to a write, and must survive an outage that begins hours later.
        Right after a chunk of `PIECE_BYTES`, however, the BLPOP may be the rest of a pipeline.
        """


class RecentWriters(dict[PipelineSender, float | None]):
    """Clients that have got the reply to a write, and may still be in the pipeline of that write.

    For example, redis-py sends a pipeline of 1,000 INCRs in several pieces. The first piece may be answered
    before the second one arrives, which then looks like a new pipeline. So a client stays here until it has
    been idle from one look to the next. The value is the client's `idle_mark` at the last look, and whoever
    delivers the reply to a write sets it to None.
    """

    def look(self) -> None:
        """Remove the clients that have been idle since the last call."""
        for client, before in [*self.items()]:
            mark = client.idle_mark()
            if mark is not None and mark == before:
                del self[client]
            else:
                self[client] = mark
