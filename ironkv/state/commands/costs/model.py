"""Cost model: what a command costs, and the sizes of keys from which that follows.

An estimate is an upper bound for a current processor, within a small factor. Reads are estimated from the
present values of their keys (`Sizes`). Writes are estimated only from their requests (`cost_of_request`), and
the leader measures the rest (`write_meter`).
"""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final, TypeAlias

from msgspec import Struct

from ironkv.errors import CommandError
from ironkv.state.commands.key_specs import keys_and_uses
from ironkv.state.commands.table import SHORT_REQUEST, Args, Command
from ironkv.state.slots import BRACE, slot_of
from ironkv.state.types.definitions.collection_type import CollectionType
from ironkv.state.types.packing import ELEMENTS_MAX, readable
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value

if TYPE_CHECKING:
    from ironkv.state.keyspace.keyspace import Database

UNKNOWN: Final = 1 << 60
"""A number above every size and every estimate. As a limit, it means that there is none."""
BYTE_NS: Final = 4
"""Work for each byte of a request, which may be copied, hashed, or parsed as a number."""
WORD_BYTES: Final = 130
"""Memory for each argument of a write, or for each element of a new collection."""
UNPACKING_NS: Final = 300
"""Work for each element of a packed value, to unpack it and to pack it again."""
STRUCTURE_ELEMENTS: Final = 10
"""Number of elements that cost as much as an empty structure."""
UNPACKED_BYTES: Final = WORD_BYTES * (ELEMENTS_MAX + STRUCTURE_ELEMENTS)
"""Most memory that a plain write may take beyond its estimate, if it `enlarges` a packed value.

For example, a packed hash of 128 short fields takes 1 kB. One more field makes it a structure of 17 kB.
"""
PLACE_BYTES: Final = 20
"""Memory for each place of a large hash table."""
TABLE_ELEMENTS_MIN: Final = 1 << 16
"""Number of elements below which the reserve of a node covers the next hash table of a collection."""
_WITH_TABLES: Final = frozenset({b"hash", b"set", b"zset"})


class Cost(Struct, frozen=True, gc=False):
    """Cost of a command on one node."""

    work: int = 0
    """Processor time in nanoseconds. Copying a byte counts as one."""
    memory: int = 0
    """Bytes that it may add to the data."""
    scratch: int = 0
    """Further bytes that it needs while it runs."""
    needs_trial: bool = False
    """Whether the rest of the cost is known only once the leader has run it on a draft (`server.trials`)."""
    enlarging: int = 0
    """Number of its writes that no trial measures, although each may take `UNPACKED_BYTES` more."""

    def __add__(self, other: Cost) -> Cost:
        scratch = self.scratch if self.scratch > other.scratch else other.scratch
        needs_trial = self.needs_trial or other.needs_trial
        enlarging = self.enlarging + other.enlarging
        return Cost(self.work + other.work, self.memory + other.memory, scratch, needs_trial, enlarging)


FREE: Final = Cost()


Estimate: TypeAlias = Callable[["Sizes", Args], Cost]
"""Returns what a read costs in addition to its arguments. Raises CommandError if it is invalid."""
Allocation: TypeAlias = Callable[["Database", Args], Cost]
"""Returns the memory that a write is about to take on a draft. Raises CommandError if it is invalid."""


class Sizes:
    """Sizes of the values of keys. Reading them changes nothing."""

    __slots__ = ("db", "work_max")

    def __init__(self, db: Database, work_max: int) -> None:
        self.db = db
        self.work_max = work_max
        """Nanoseconds above which an estimate may stop counting, because the command is refused anyway."""

    def value(self, key: bytes) -> Value | None:
        """Return the present value of a key, also an expired one."""
        return readable(self.stored(key))

    def stored(self, key: bytes) -> Value | None:
        """Return the same as it is stored, which may be packed."""
        return self.db.values[slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF].get(key)

    def length(self, key: bytes) -> int:
        """Return the bytes of a string, 0 for another type."""
        value = self.stored(key)
        return len(value) if type(value) is bytes else 0

    def count(self, key: bytes) -> int:
        """Return the number of elements of a collection."""
        value = self.stored(key)
        return 0 if value is None or type(value) is bytes else len(value)

    def unpacking(self, keys: Iterable[bytes]) -> Cost:
        """Return the cost of unpacking collections. Any small one counts, because it may be packed."""
        counts = [count for count in map(self.count, keys) if count]
        elements = sum(min(count, ELEMENTS_MAX) for count in counts) + STRUCTURE_ELEMENTS * len(counts)
        return Cost(UNPACKING_NS * elements, 0, WORD_BYTES * elements)

    def weight(self, key: bytes) -> int:
        """Return the bytes of all elements of a collection. This takes some 30 ns for each."""
        value = self.value(key)
        return 0 if value is None or type(value) is bytes else type_of(value).weight(value)


def words_of(value: Value) -> Iterable[bytes]:
    """Return the elements of a list or of either kind of set, or the fields and values of a hash."""
    value_type = type_of(value)
    return value_type.words(value) if isinstance(value_type, CollectionType) else ()


def cost_of_request(command: Command, args: Args) -> Cost:
    """Return the cost that follows from the arguments of a write."""
    if not command.takes_memory:
        return Cost(command.word_ns * len(args))
    size = sum(map(len, args))
    words = len(args)
    work = BYTE_NS * size + command.word_ns * words
    return Cost(work, size + WORD_BYTES * words + command.key_bytes, 3 * size)


def next_table_bytes(elements: int) -> int:
    """Return the bytes of the hash table that replaces the full one of a collection.

    Python gives it at least three places for each element, and frees the old table only afterwards. Removed
    elements fill a table, too, so any addition can be the one. Each replica gets there at another write,
    because a snapshot does not record how full a table is. No trial sees that memory: a draft puts new
    elements beside the table.
    """
    return PLACE_BYTES << (3 * elements).bit_length()


def largest_enlarged(command: Command, db: Database, args: Args) -> int:
    """Return the length of the largest hash, set or sorted set that a write may add to; 0 if it is small."""
    largest = 0
    for key in args[1:2] if command.has_one_key else _keys_that_may_grow(command, args):
        value: Value = db.values[slot_of(key)].get(key)
        is_large = value is not None and type(value) is not bytes and len(value) >= TABLE_ELEMENTS_MIN
        if is_large and value.type_name in _WITH_TABLES:
            largest = max(largest, len(value))
    return largest


def _keys_that_may_grow(command: Command, args: Args) -> Iterator[bytes]:
    """Yield the keys to whose present values a write may add: the target of SMOVE, but not its source."""
    for key, flags in keys_and_uses(command, args):
        if "RW" in flags and ("insert" in flags or "update" in flags):
            yield key


def cost_of_state(command: Command, sizes: Sizes, args: Args) -> Cost:
    """Return the cost of a read or a LOCAL command that `has_estimate`."""
    try:
        cost = FREE if command.cost is None else command.cost(sizes, args)
    except CommandError:  # the handler fails in the same way
        cost = FREE
    if len(args) > SHORT_REQUEST:
        return cost + Cost(BYTE_NS * sum(map(len, args)) + command.word_ns * len(args))
    return cost
