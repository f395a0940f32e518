"""Limits and parsers that the libraries share."""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime
from typing import Final, NamedTuple

from ironkv.modules.queues.state.table import End
from ironkv.modules.queues.state.view import EDGE_BYTES, View

WORKERS_MAX: Final = 200
"""Maximum workers or running jobs that one sample examines. With more, their number is not shown."""
SIZES_MAX: Final = 4
"""Jobs at each end of a queue from which the size of the others is estimated."""
COLONS_MAX: Final = 8
"""Maximum colons in the prefix of an application's keys."""
ALIVE_MS: Final = 60_000
"""Age of a worker's heartbeat up to which the worker counts as alive."""
MIXED_MAX: Final = 200
"""Maximum jobs that are examined to find the queues of the jobs in keys that mix several queues."""


def as_number(text: bytes | None) -> float | None:
    return float(text) if text and re.fullmatch(rb"\d{1,15}(\.\d{1,12})?", text) else None


def json_number(name: bytes, job: bytes) -> float | None:
    """Return a field that the library has put behind the arguments of a job."""
    _, found, rest = job[-EDGE_BYTES:].rpartition(b'"%b":' % name)
    return as_number(re.split(rb"[,}]", rest)[0]) if found else None


def iso_ms(text: bytes | None) -> float | None:
    with suppress(ValueError, OverflowError):
        if text and text.endswith(b"Z"):
            return datetime.fromisoformat(text.decode()).timestamp() * 1000
    return None


def prefixes_of(key: bytes) -> Iterator[bytes]:
    """Yield the beginnings of a key that end in a colon, the shortest first."""
    end = 0
    for _ in range(COLONS_MAX):
        if not (end := key.find(b":", end) + 1):
            return
        yield key[:end]


def bytes_behind(view: View, key: bytes, end: End, job_prefix: bytes) -> int:
    """Estimate the memory of a list or sorted set of ids, together with the key that each of its jobs has."""
    length, first = view.next_jobs(key, end, SIZES_MAX)
    if not length:
        return 0
    _, last = view.next_jobs(key, "max" if end == "min" else "right", SIZES_MAX)
    sizes = sorted(view.bytes_of(job_prefix + each) for each in {*first, *last})
    # One huge job must not make a short queue look long, so it counts only once.
    largest = sizes.pop()
    return view.bytes_of(key) + largest + sum(sizes) * (length - 1) // max(len(sizes), 1)


class Shares(NamedTuple):
    """How the jobs of a sorted set that mixes several queues divide among them."""

    jobs: Counter[bytes]
    """By queue."""
    is_exact: bool = True
    """False if `jobs` is extrapolated from a sample that has several queues, or jobs that cannot be read."""


def shares_of(
    view: View, key: bytes, queue_of: Callable[[bytes], bytes | None], maximum: int, part: slice = slice(None)
) -> Shares:
    """Divide a part of a sorted set among the queues, by up to `maximum` members, which are evenly spaced."""
    members = view.structure(key, b"zset")
    if not (every_rank := range(len(members or ()))[part]):
        return Shares(Counter())
    length = len(every_rank)
    count = min(length, maximum)
    ranks = (every_rank[at * (length - 1) // max(count - 1, 1)] for at in range(count))
    seen = Counter(queue_of(members.members(rank, rank + 1)[0]) for rank in ranks)
    jobs = Counter({queue: each * length // count for queue, each in seen.items() if queue is not None})
    return Shares(jobs, None not in seen and (count == length or len(seen) == 1))
