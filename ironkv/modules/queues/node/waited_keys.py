"""Recognizes a list or a sorted set as a queue because workers keep waiting for it, as those of Huey do.

Clients also block on replies and locks. These keys come and go by the thousand, so a key only counts if
clients have waited for it for a while, and if its name neither has an id nor resembles that of many others.
"""

import re
from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import Final

from ironkv.features.blocking.blocking import Blocking
from ironkv.features.blocking.waiter import Waiter
from ironkv.features.blocking.waiter_queue import Interest
from ironkv.modules.queues.state.search import NAME_MAX, queues_of
from ironkv.modules.queues.state.view import Place

SIGHTINGS_MIN: Final = 7
"""Number of samples that must find a blocked client. Seven in a row take 30 s."""
GAP_MS: Final = 300_000
"""Maximum time between two of these samples. A worker is not blocked while it runs a job."""
ALIKE_MAX: Final = 16
"""Maximum keys whose names differ only in their numbers, such as `jobs:1` to `jobs:16`."""
CROWDS_MAX: Final = 1_000
KEYS_MAX: Final = 20_000
"""Maximum keys with blocked clients that one round examines."""
_ONE_OFF: Final = re.compile(rb"[0-9a-f]{8}-[0-9a-f]{4}-|[0-9a-f]{16}|pidbox|celeryev", re.IGNORECASE)
"""Matches the names of lists for one reply or one process."""
_NO_QUEUE: Final = re.compile(
    rb"\d{6}|(?<![a-z])(?:lock|mutex|semaphore|tokens|pool|reply|signal)(?![a-z])", re.IGNORECASE
)
_NUMBER: Final = re.compile(rb"[0-9a-f]*[0-9][0-9a-f]*", re.IGNORECASE)


class WaitedKeys:
    """The keys on which clients of this node are blocked."""

    def __init__(self, blocking: Blocking) -> None:
        self._blocking = blocking
        self._sightings: dict[Place, tuple[int, int]] = {}
        """Number of samples that have found a client blocked on a key, and the time of the last one."""
        self._crowds: dict[bytes, None] = {}
        """Patterns such as `inbox:#` that too many keys have had, oldest first."""

    def is_in_crowd(self, place: Place) -> bool:
        """Return whether too many keys resemble this one, now or earlier."""
        return _NUMBER.sub(b"#", place.name) in self._crowds

    def count(self, database: int, key: bytes, group: bytes | None) -> int:
        """Return the number of clients that wait to take a job from a key."""
        queues = self._blocking.queues.get((database, key))
        if queues is None:
            return 0
        if group is not None:
            readers = queues.get(Interest(b"stream", group))
            return 0 if readers is None else len(readers.waiters)
        return sum(len(each.waiters) for each in islice(queues.values(), 2))

    def search(self, now_ms: int, listed: list[Place]) -> Iterator[Place | None]:
        """Yield the queues that blocked clients reveal, and None between steps.

        `listed` has the queues that were found in this way before.
        """
        waited: list[Place] = []
        for index, key in [*islice(self._blocking.queues, KEYS_MAX)]:
            yield None
            queues = self._blocking.queues.get((index, key))
            if not queues or len(key) > NAME_MAX:
                continue
            database = self._blocking.keyspace.database(index)
            waiter = next(iter(queues.values())).waiters[0]
            if waiter.type_name == b"stream":
                yield from queues_of(database, key)
            elif key.endswith(b":marker"):  # BullMQ's workers wait there, and not for the list of jobs
                yield from queues_of(database, key.removesuffix(b"marker") + b"meta")
            elif not (_ONE_OFF.search(key) or _NO_QUEUE.search(key)):
                kind = "list" if waiter.type_name == b"list" else "sorted set"
                waited.append(Place(kind, index, key, detail=_end_of(waiter)))
        alike: Counter[bytes] = Counter()
        for place in dict.fromkeys((*waited, *listed)):
            pattern = _NUMBER.sub(b"#", place.name)
            alike[pattern] += 1
            if alike[pattern] > ALIKE_MAX:
                self._crowds[pattern] = None
                if len(self._crowds) > CROWDS_MAX:
                    del self._crowds[next(iter(self._crowds))]
            yield None
        sightings = {}
        for place in waited:
            if self.is_in_crowd(place):
                yield None
                continue
            count = self._sightings.get(place, (0, 0))[0] + 1
            sightings[place] = count, now_ms
            yield place if count >= SIGHTINGS_MIN else None
        for place, (count, last_ms) in self._sightings.items():
            if now_ms - last_ms <= GAP_MS and len(sightings) < KEYS_MAX:
                sightings.setdefault(place, (count, last_ms))
            yield None
        self._sightings = sightings


def _end_of(waiter: Waiter) -> bytes:
    """Return the end from which a blocked command takes its element."""
    name = waiter.command.wire_name.lower()
    if name.endswith(b"mpop"):  # BLMPOP timeout numkeys key … LEFT
        return waiter.args[3 + len(waiter.keys)].lower()
    if name.endswith(b"move"):  # BLMOVE source destination LEFT …
        return waiter.args[3].lower()
    if waiter.type_name == b"zset":  # BZPOPMIN
        return name[-3:]
    return b"left" if name.startswith(b"bl") else b"right"
