"""Pages: the reply of FT.AGGREGATE, as a whole or in the parts that a cursor hands out."""

from collections import deque
from collections.abc import Collection
from typing import Any, Final

from msgspec import Struct

from ironkv.modules.search.state.indexes import IndexDefinition
from ironkv.modules.search.state.results import results_map
from ironkv.resp.replies import ByProtocol, Reply
from ironkv.state.commands.reply_future import PagedReply

PAGE_BYTES_MAX: Final = 16 << 20
"""Maximum memory of one page, whatever COUNT says. Nothing can interrupt the encoding of a page."""
REPLY_ROW_BYTES: Final = 700
"""Further memory of a row while it is part of a reply, in the forms for both protocols and encoded."""

type FinishedRow = tuple[Any, ...]
"""A row as alternating names and values. A value is a string, None, or a tuple of these."""

_OBJECT_BYTES: Final = 48


class CursorOptions(Struct, frozen=True):
    """Arguments of WITHCURSOR."""

    count: int = 1_000
    """Rows of a page."""
    max_idle_ms: int | None = None


def finished_size(row: FinishedRow) -> int:
    """Return a row's memory in bytes, assuming that it shares no strings with other rows or with keys."""
    size = _OBJECT_BYTES * (1 + len(row))
    for each in row:
        if type(each) is bytes:
            size += len(each)
        elif each is not None:
            size += finished_size(each)
    return size


def rows_reply(total: int, rows: Collection[FinishedRow]) -> Reply:
    """Return the reply that shows some rows."""
    results: list[dict[bytes, Reply]] = [
        {b"extra_attributes": dict(zip(row[::2], row[1::2], strict=True)), b"values": ()} for row in rows
    ]
    return ByProtocol([total, *rows], results_map(total, results))


class PagedResult(PagedReply):
    """The rows of an aggregation WITHCURSOR that its client has not got yet."""

    __slots__ = ("_count", "_rows", "definition", "max_idle_ms", "size_bytes")

    def __init__(
        self, definition: IndexDefinition, options: CursorOptions, rows: deque[FinishedRow], size_bytes: int
    ) -> None:
        self.definition = definition
        self.max_idle_ms = options.max_idle_ms
        self.size_bytes = size_bytes
        """Sum of `finished_size` for the remaining rows."""
        self._count = options.count
        self._rows = rows

    def __len__(self) -> int:
        return len(self._rows)

    def take_page(self, count: int = 0) -> Reply:
        """Remove the next page of rows, and return it as a reply.

        A nonzero `count` sets the page size. As in Redis, that size also applies to later pages.
        """
        self._count = count or self._count
        page: list[FinishedRow] = []
        size = 0
        while self._rows and len(page) < self._count and size + REPLY_ROW_BYTES * len(page) < PAGE_BYTES_MAX:
            page.append(self._rows.popleft())
            size += finished_size(page[-1])
        self.size_bytes -= size
        return rows_reply(len(page), page)
