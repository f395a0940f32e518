"""Computes the size of a database that counts against `maxmemory` (decision 69).

The size of a key is the length of its strings, plus fixed amounts for the key, its TTL and each element. For
example, `SET user:1 hello` counts `KEY_BYTES` + 6 + 5 bytes. The fixed amounts are averages of what Python
needs. So the count does not jump when a hash table doubles, and it does not grow when clients overwrite
values with others of the same length.

Storing or removing a string adjusts the count immediately. But a command changes a *structure* (a mutable
value, such as a list) in place, without telling the database. So the database *opens* the key before it hands
the structure to a write: it remembers how many bytes it has counted for the value so far. Later, `settle`
measures each opened value again and adds the difference, once for any number of writes.

A small collection is normally *packed* into one bytes object. It is unpacked for a write, and packed again
shortly afterwards (`types.packing`). In that time it takes up to 14 times the memory, but counts as if it
were packed. If the unpacked size counted, writes to many small hashes would briefly push a nearly full cache
over `maxmemory`, and cause needless evictions.

The count is not part of the replicated state. It differs a little between nodes, so it must never affect the
result of applying a log entry.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Container
from typing import Final

from ironkv.state.slots import BRACE, slot_of
from ironkv.state.types.long_strings import EditedString
from ironkv.state.types.packing import ELEMENTS_MAX, PackedValue, packed_bytes
from ironkv.state.types.values import Value

EMPTY_BYTES: Final = 1_024
"""Size of a keyspace without keys. It is not 0, so that `maxmemory 1` refuses every write, as in Redis."""
KEY_BYTES: Final = 140
"""Bytes of a key without its name and its value: two object headers, and an entry in the slot's dict."""
DEADLINE_BYTES: Final = 100
"""Bytes of a key's deadline, in the slot's dict of deadlines and in the expiry index."""
ACCESS_BYTES: Final = 60
"""Bytes of the record that an LRU or LFU policy keeps for a key."""
OPENED_MAX: Final = 2_048
"""Number of opened keys above which they are settled before the next command. That takes about 2 ms."""


def value_bytes(value: Value) -> int:
    """Return the size of a value in its present form. The time does not grow with the number of elements."""
    kind = type(value)
    if kind is bytes or kind is EditedString:
        return len(value)
    if kind is PackedValue:
        return bytes.__len__(value)
    size: int = value.size_bytes()
    return size


class SizeCount:
    """The running size of one database. On a draft, it counts only the draft's changes."""

    __slots__ = ("bytes", "keys", "opened", "unpacked")

    def __init__(self) -> None:
        self.keys = 0
        """Number of keys, including expired keys that are not purged yet."""
        self.bytes = 0
        """Bytes of all names, values and deadlines, without the fixed amount for each key."""
        self.opened: dict[bytes, int] = {}
        """For each structure that a write may have changed: the amount that `bytes` includes for it."""
        self.unpacked: dict[bytes, int] = {}
        """For each settled structure that counts as if it were packed: the amount in `bytes`."""

    def close(self, key: bytes, value: Value) -> int:
        """Return the amount that `bytes` includes for a key's value, which the caller is about to replace."""
        if key in self.opened:
            return self.opened.pop(key)
        if key in self.unpacked:
            return self.unpacked.pop(key)
        return value_bytes(value)

    def settle(
        self, by_slot: list[dict[bytes, Value]], index: int, waiting: Container[object]
    ) -> list[bytes]:
        """Measure all opened structures again, and update the count. No command handler may be running.

        `by_slot` holds the database's values, as one dict per hash slot, and `index` is the database's
        number. `waiting` contains (database number, key) for each structure that is already queued for
        packing.

        Return the keys of structures that are not queued for packing, but have shrunk enough to be packed.
        Structures with more than `ELEMENTS_MAX` elements are never returned. Some of those could be packed
        too, but the only way to find out is to try.
        """
        shrunk = []
        for key, counted in self.opened.items():
            value = by_slot[slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF][key]
            if (index, key) in waiting and (size := packed_bytes(value)) is not None:
                self.unpacked[key] = size
            else:
                size = value.size_bytes()
                if len(value) <= ELEMENTS_MAX and packed_bytes(value) is not None:
                    shrunk.append(key)
            self.bytes += size - counted
        self.opened.clear()
        return shrunk
