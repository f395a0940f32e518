"""Sparse tables: shrinks the hash table of a dict from which most items were deleted.

A Python dict keeps its hash table when items leave. After nine tenths of a set were removed, the table would
take more memory than the remaining members, and `maxmemory` would not count that memory
(`keyspace.size_count`). Redis shrinks its tables, too.
"""

from __future__ import annotations

from array import array
from collections.abc import Sized
from typing import Any, Final

ITEM_BYTES: Final = 50
"""Bytes of the table for each item, on average."""
ITEM_BYTES_MAX: Final = 150
"""Bytes of the table for each item above which a dict is sparse. A dict that has just grown has up to 120."""
NUMBER_BYTES_MAX: Final = 24
"""Bytes for each item above which an array of floats is sparse. An item needs 8."""
SMALL_BYTES: Final = 400
"""Bytes of a table that is too small to be worth shrinking."""


def table_bytes(*tables: Sized) -> int:
    """Return the size that dicts count without their items. The real size also depends on their history."""
    return ITEM_BYTES * sum(map(len, tables))


def shrink_if_sparse(table: dict[bytes, Any]) -> None:
    """Rebuild a sparse dict with a table that fits its items. An overlay or a flat table is never sparse.

    The dict keeps its identity, because a snapshot finds a slot by that, and it keeps its order. The rebuilt
    table is at most half as large, so all rebuilds together take less time than the deletes.
    """
    if table.__sizeof__() > ITEM_BYTES_MAX * len(table) + SMALL_BYTES:
        items = dict(table)
        # The methods of `dict` itself leave the sorted keys of a `SortedDict` as they are.
        dict.clear(table)
        dict.update(table, items)


def compacted(numbers: array[float]) -> array[float]:
    """Return an array, or a copy if the array is mostly unused. Removing single items never shrinks one."""
    return numbers[:] if numbers.__sizeof__() > NUMBER_BYTES_MAX * len(numbers) + SMALL_BYTES else numbers
