"""Cost model: what a command costs, and the sizes of keys from which that follows.

An estimate is an upper bound for a current processor, within a small factor. It must also hold after the
writes that are not applied yet. So it reads sizes through `Sizes`, which adds what those writes may add.
"""

from __future__ import annotations

from binascii import crc_hqx
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final, TypeAlias

from msgspec import Struct

from ironkv.errors import CommandError
from ironkv.state.commands.table import SHORT_REQUEST, Args, Command
from ironkv.state.slots import BRACE, slot_of
from ironkv.state.types.definitions.collection_type import CollectionType
from ironkv.state.types.packing import ELEMENTS_MAX, readable
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value

if TYPE_CHECKING:
    from ironkv.state.keyspace.keyspace import Database

UNKNOWN: Final = 1 << 60
"""Size of something about which nothing is known. Any estimate that depends on it exceeds every limit."""
BYTE_NS: Final = 4
"""Work for each byte of a request, which may be copied, hashed, or parsed as a number."""
WORD_BYTES: Final = 130
"""Memory for each argument of a write, or for each element of a new collection."""
UNPACKING_NS: Final = 300
"""Work for each element of a packed value, to unpack it and to pack it again."""
STRUCTURE_ELEMENTS: Final = 10
"""Number of elements that cost as much as an empty structure."""


class Cost(Struct, frozen=True, gc=False):
    """Cost of a command on one node."""

    work: int = 0
    """Processor time in nanoseconds. Copying a byte counts as one."""
    memory: int = 0
    """Bytes that it may add to the data."""
    scratch: int = 0
    """Further bytes that it needs while it runs."""

    def __add__(self, other: Cost) -> Cost:
        scratch = self.scratch if self.scratch > other.scratch else other.scratch
        return Cost(self.work + other.work, self.memory + other.memory, scratch)


FREE: Final = Cost()


class Growth(Struct, frozen=True, gc=False):
    """Upper bound of what writes add to the value of a key."""

    elements: int = 0
    bytes: int = 0
    reach: int = 0
    """Length to which a string may be padded."""

    def __add__(self, other: Growth) -> Growth:
        reach = self.reach if self.reach > other.reach else other.reach
        return Growth(self.elements + other.elements, self.bytes + other.bytes, reach)


UNCHANGED: Final = Growth()
REPLACED: Final = Growth(UNKNOWN, UNKNOWN)

Estimate: TypeAlias = Callable[["Sizes", Args], Cost]
"""Returns what a request costs in addition to `cost_of_request`. Raises CommandError if it is invalid."""
Grows: TypeAlias = Callable[[Args], Growth | None]
"""Returns what a write may add to each of its keys. None means that it may change any key."""


class Growths:
    """Upper bounds of what some writes add, by key. The same name counts for all databases."""

    __slots__ = ("by_key", "is_unknown")

    def __init__(self) -> None:
        self.by_key: dict[bytes, Growth] = {}
        self.is_unknown = False
        """Whether any key may get any value."""

    def add(self, command: Command, args: Args) -> None:
        """Add a write. A malformed one adds nothing."""
        if command.runs_lua:
            self.is_unknown = True
        elif command.grows is not None or command.adds_data:
            try:
                growth = command.grows(args) if command.grows else Growth(len(args), sum(map(len, args)))
                keys = (args[1],) if command.has_one_key else command.key_args(args)[command.grown_keys]
            except CommandError:
                return
            if growth is None:
                self.is_unknown = True
                return
            by_key = self.by_key
            for key in keys:
                by_key[key] = by_key[key] + growth if key in by_key else growth


class Sizes:
    """Upper bounds of the sizes of keys, after the writes in `earlier`. Reading them changes nothing."""

    __slots__ = ("_earlier", "db", "is_exact", "work_max")

    def __init__(self, db: Database, work_max: int, earlier: Sequence[Growths] = ()) -> None:
        self.db = db
        self.work_max = work_max
        """Nanoseconds above which an estimate may stop counting, because the command is refused anyway."""
        self._earlier = earlier
        self.is_exact = True
        """Whether no size so far has depended on the earlier writes."""

    def value(self, key: bytes) -> Value | None:
        """Return the present value of a key, also an expired one."""
        return readable(self.stored(key))

    def stored(self, key: bytes) -> Value | None:
        """Return the same as it is stored, which may be packed."""
        return self.db.values[slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF].get(key)

    def growth(self, key: bytes) -> Growth:
        """Return what the earlier writes may add to a key."""
        total = UNCHANGED
        for growths in self._earlier:
            growth = REPLACED if growths.is_unknown else growths.by_key.get(key)
            if growth is not None:
                total = growth if total is UNCHANGED else total + growth
                self.is_exact = False
        return total

    def length(self, key: bytes) -> int:
        """Return the bytes of a string."""
        return self.string(key)[1]

    def string(self, key: bytes) -> tuple[bytes, int, Growth]:
        """Return the present string of a key, which is empty for another type, its `length` and `growth`."""
        value = self.stored(key)
        if type(value) is not bytes:
            value = b""
        growth = self.growth(key)
        length = len(value)
        if growth.reach > length:
            length = growth.reach
        return value, length + growth.bytes, growth

    def count(self, key: bytes) -> int:
        """Return the number of elements of a collection."""
        value = self.stored(key)
        return (0 if value is None or type(value) is bytes else len(value)) + self.growth(key).elements

    def unpacking(self, keys: Iterable[bytes]) -> Cost:
        """Return the cost of unpacking collections. Any small one counts: a replica may have packed it."""
        counts = [count for count in map(self.count, keys) if count]
        elements = sum(min(count, ELEMENTS_MAX) for count in counts) + STRUCTURE_ELEMENTS * len(counts)
        return Cost(UNPACKING_NS * elements, 0, WORD_BYTES * elements)

    def weight(self, key: bytes) -> int:
        """Return the bytes of all elements of a collection. This takes some 30 ns for each."""
        value = self.value(key)
        size = 0 if value is None or type(value) is bytes else type_of(value).weight(value)
        return size + self.growth(key).bytes


def words_of(value: Value) -> Iterable[bytes]:
    """Return the elements of a list or of either kind of set, or the fields and values of a hash."""
    value_type = type_of(value)
    return value_type.words(value) if isinstance(value_type, CollectionType) else ()


def cost_of_request(command: Command, args: Args) -> Cost:
    """Return the cost that follows from the size of a write that adds data. It is FREE for other commands."""
    if not command.adds_data:
        return FREE
    size = sum(map(len, args))
    words = len(args)
    work = BYTE_NS * size + command.word_ns * words
    return Cost(work, size + WORD_BYTES * words + command.key_bytes, 3 * size)


def cost_of_state(command: Command, sizes: Sizes, args: Args) -> Cost:
    """Return what a request that `has_estimate` costs in addition to `cost_of_request`."""
    try:
        cost = FREE if command.cost is None else command.cost(sizes, args)
    except CommandError:  # the handler fails in the same way
        cost = FREE
    if len(args) > SHORT_REQUEST and not command.adds_data:
        return cost + Cost(BYTE_NS * sum(map(len, args)) + command.word_ns * len(args))
    return cost
