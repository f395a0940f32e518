"""Mergeable counters of the requests that sharding would reject or split (see `growth_check`).

There is one counter, or *row*, for each combination of node, user, command and error. Only the node in
question increments a row, and counts never decrease. So two copies can be merged by taking the larger count
of each row, in any order and any number of times. When an operator resets the counters, a new numbered
*round* begins, and counts from earlier rounds are ignored.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec import Struct

from ironkv.state.slots import slot_of

ROWS_MAX: Final = 200
"""Number of rows beyond which all further refused requests share one row, and all split ones another."""
NAME_BYTES: Final = 128
"""Bytes that are kept of a sample key, and of the name of a user."""
OTHER_ERRORS: Final = "ERR further kinds of requests, which are not listed"


class RequestKind(NamedTuple):
    """What the requests of one row have in common."""

    node: str
    user: bytes
    command: str
    error: str
    """The reply that a shard or the proxy would give; empty if the proxy would split the request."""


class RequestCount(Struct, frozen=True, array_like=True):
    """One row. The order of its fields is part of a message between nodes."""

    kind: RequestKind
    count: int
    last_ms: int
    """Unix time of the last such request."""
    keys: tuple[bytes, ...]
    """Up to two keys of the first such request, in different slots."""


class RequestCounts:
    """The rows of one round. Their number is bounded, whatever clients send."""

    def __init__(self, round_number: int = 0) -> None:
        self.round = round_number
        self.rows: dict[RequestKind, RequestCount] = {}

    def add(self, kind: RequestKind, keys: Iterable[bytes], now_ms: int) -> None:
        """Count one request."""
        kind = self._row_for(kind._replace(user=kind.user[:NAME_BYTES]))
        row = self.rows.get(kind)
        if row is None:
            self.rows[kind] = RequestCount(kind, 1, now_ms, _samples(keys))
        else:
            self.rows[kind] = RequestCount(kind, row.count + 1, now_ms, row.keys)

    def merge(self, rows: Iterable[RequestCount]) -> bool:
        """Take over the rows of another copy of this round. Return whether any count has risen."""
        has_risen = False
        for row in rows:
            kind = self._row_for(row.kind)
            if kind not in self.rows or row.count > self.rows[kind].count:
                self.rows[kind] = RequestCount(kind, row.count, row.last_ms, row.keys)
                has_risen = True
        return has_risen

    def _row_for(self, kind: RequestKind) -> RequestKind:
        """Return the row in which to count a request: its own, or a catch-all row if the table is full."""
        if kind in self.rows or len(self.rows) < ROWS_MAX:
            return kind
        return RequestKind("", b"", "", OTHER_ERRORS if kind.error else "")


def _samples(keys: Iterable[bytes]) -> tuple[bytes, ...]:
    """Return the first key, and the first one in another slot."""
    by_slot: dict[int, bytes] = {}
    for key in keys:
        by_slot.setdefault(slot_of(key), key[:NAME_BYTES])
        if len(by_slot) == 2:
            break
    return tuple(by_slot.values())
