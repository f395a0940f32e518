"""ValueType: the base class that describes a data type to generic code, such as snapshots and DUMP.

Several methods use the serialized form of a value (`types.values.Structure`). That is a flat sequence of
strings and numbers, called *items*, which is produced in lists called *pieces*. Each *element* gives a fixed
number of items: for example, a hash field gives two. A *move* transfers keys to another shard in this form.

An attribute or method has a default only if that default is correct for every type, although it may be slow.
A subclass must define all others, or importing the package raises TypeError.
tests/state/types/test_value_types.py checks each definition against the type's real behaviour.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum, auto
from inspect import get_annotations
from typing import Any, Final, NamedTuple

from ironkv.resp import keyspace_events
from ironkv.state.rdb.formats.modules import ModuleId
from ironkv.state.rdb.formats.numbers import VERSION
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.types.values import Structure, Value, unshared
from ironkv.state.types.write_limits import WriteLimits

PIECE_ELEMENTS: Final = 4_096
"""Elements that a pass over a whole value takes at once."""
MOVED_ITEM_BYTES: Final = 24
"""Bytes that each item adds to the size of a move's piece, so that the size also bounds the work."""

type Commands = Iterator[list[bytes]]
"""Commands, each as the list of its name and its arguments."""


def elements_by_size(source: ByteSource, size: int) -> int:
    """Return the most elements that `size` bytes can hold: no encoding needs less than two bytes for one."""
    return size // 2


class RdbDecoder(NamedTuple):
    """The functions that read one of a type's RDB formats, such as a hash that is stored as a listpack.

    Both functions get a `ByteSource` that is positioned just after the RDB type number or module id. They
    must expect malicious input, and may raise only Corrupt.
    """

    read: Callable[[ByteSource], Value]
    """Reads and validates a value. That of a module's type also reads the opcode that ends the data."""
    count_elements: Callable[[ByteSource, int], int] = elements_by_size
    """Returns an upper bound of the objects that `read` would create, at a small part of its cost.

    The second argument bounds the bytes of all strings after decompression. The estimate of RESTORE charges
    about a microsecond for each object, so the default refuses large payloads earlier than necessary.
    """


class Paging(Enum):
    """How the console divides a value into pages, and the arguments that it passes after the key."""

    BYTES = auto()
    """By offsets in a string: `first last`."""
    INDEXES = auto()
    """By positions of elements: `first last`."""
    CURSOR = auto()
    """By a scan: `cursor [MATCH pattern] COUNT count`."""
    IDS = auto()
    """By ids of entries, the newest first by default: `start end COUNT count`."""
    NONE = auto()
    """Not at all: the reply is one text, of which the console shows the first megabyte."""
    SUMMARY = auto()
    """Not at all: the contents cannot be listed, and the reply has names and numbers that describe them."""


class ConsoleForm(NamedTuple):
    """The commands with which the console reads a value. It runs them as a client, so ACL rules apply."""

    paging: Paging
    read: bytes
    """Command that returns one page."""
    length: bytes | None
    """Command that returns `ValueType.length`. It is None with `Paging.NONE`, where the text shows that."""
    read_reversed: bytes | None = None
    """Command that returns one page in the opposite order, if there is one."""
    options: tuple[bytes, ...] = ()
    """Further arguments of `read` and `read_reversed`, with `Paging.INDEXES`."""
    scan: bytes | None = None
    """Command that replaces `read` while the user filters by a pattern, if `read` cannot filter."""
    lookup: bytes | None = None
    """Command that returns the value of one name, or 1 if the name exists. A type with a scan needs it."""
    cells: int = 1
    """Strings of a reply that form one row."""
    write: tuple[bytes, ...] = ()
    """Command that stores a whole text, with its arguments between key and text. It needs `Paging.NONE`."""
    has_field_ttls: bool = False
    has_groups: bool = False


def moved_size(items: list[Any]) -> int:
    """Return the bytes that items count as in a move between shards."""
    return MOVED_ITEM_BYTES * len(items) + sum([len(item) for item in items if type(item) is bytes])


class ValueType(ABC):
    """Facts about one type of value. Its methods take values of that type that are not packed."""

    # -- names

    name: bytes
    """Name in the reply of TYPE, and in SCAN TYPE. It equals `type_name` of the structure."""
    title: str
    """Name for people, as the console's filter shows it."""
    structures: Mapping[bytes, type[Structure]]
    """Class of the values, by the name under which snapshots store them. Most types have `{name: class}`."""
    level = 0
    """Feature level that has added the type; 0 if every supported version has it.

    Below this level, RESTORE and migrations refuse such a value, and a shard does not receive one.
    """
    category: str
    """ACL category of the type's commands. A blocked command waits for the type of its category."""
    event_class: str
    """Letter in notify-keyspace-events that selects the type's events. Types of Redis modules have `d`."""
    events: str
    """Names of the keyspace events that the type's commands report, separated by blanks."""
    silent_in_redis: tuple[str, ...] = ()
    """Commands, in lower case, with which Redis changes such a value without any keyspace event.

    A migration by scan learns of changes from events. If the source has run one of these commands, the
    migration copies all values of the type once more at the switch.
    """

    # -- form in memory

    is_immutable: bool
    """Whether a write replaces the value instead of changing it.

    A snapshot then keeps a mere reference to the value, and a move sends many values together.
    """
    items_each: int = 1
    """Items of one element in the value's pieces. A piece is never divided within an element."""
    packed_encodings: tuple[bytes, ...] = ()
    """Encodings in which values are packed while unused (`packing`). All items must be bytes."""

    # -- costs

    key_bytes: int = 900
    """Memory of a new key with a minimal value, which admission charges for each write of the category."""

    # -- change feeds

    record_fields_max: int = 0
    """Most fields that `record_fields` returns. With 0, records never contain a value of this type."""

    # -- RDB and tools

    rdb_decoders: Mapping[int | ModuleId, RdbDecoder]
    """Decoders by type number, or by module id for a type that Redis has in a module."""
    console: ConsoleForm
    length_unit: str = "elements"
    """What `length` counts, for listings."""

    def __init__(self) -> None:
        """Check that the definition is complete. Raises TypeError."""
        own_class = type(self)
        facts = [name for each in own_class.__mro__ for name in get_annotations(each)]
        missing = [name for name in facts if not hasattr(self, name)]
        if missing:
            raise TypeError(f"{own_class.__name__} must define {', '.join(missing)}")
        if self.event_class not in set(keyspace_events.ALL):
            raise TypeError(f"{own_class.__name__}.event_class must be a letter of {keyspace_events.ALL}")

    # -- sizes

    def elements_to_free(self, value: Value) -> int:
        """Estimate the work of freeing a value, as a number of small elements, such as hash fields.

        If the result is large, a deleted value is freed incrementally, so that the event loop is not blocked
        (`keyspace.garbage`).
        """
        return len(value)

    def length(self, value: Value) -> int:
        """Return the length that listings show, in `length_unit`."""
        return len(value)

    # -- copies, snapshots, and moves between shards

    def copied(self, value: Value) -> Value:
        """Return an equal value for COPY. It must not share its strings with the original (`unshared`)."""
        items = [item for piece in value.pieces(PIECE_ELEMENTS) for item in unshared(piece)]
        return self.structures[self.name].from_pieces(value.encoding(), items)

    def frozen_pieces(self, value: Value, maximum: int) -> Callable[[], Iterator[Iterable[Any]]]:
        """Capture a value for a snapshot, and return a function that yields its pieces later.

        The pieces must show the value as it is now, even if it changes in between. A running snapshot calls
        this method just before a write changes the value, and the write has to wait. So an override should
        make only a shallow copy, and leave the serializing to the returned function.
        """
        return list(value.pieces(maximum)).__iter__

    @abstractmethod
    def extended(self, value: Value, items: list[Any]) -> Value:
        """Add more serialized elements to a partly loaded value, and return the result.

        A large value is loaded in short steps: `Structure.from_pieces` gets the first items, and this method
        gets the following ones, always as whole elements. The result must equal what `from_pieces` would
        return for all items so far, including the encoding. The time of a call must not grow with the size of
        `value`.

        A mutable value is changed in place. An immutable value must not be changed, because a snapshot may
        still refer to it.
        """

    def move_batches(self, value: Value, maximum: int) -> tuple[int, Iterable[list[Any]]]:
        """Return the number of items in an element, and the items to move in lists of `maximum` elements."""
        return self.items_each, value.pieces(maximum)

    def move_sizes(self, value: Value, maximum: int) -> Iterable[int]:
        """Yield numbers whose sum is about the `moved_size` of all items. The caller may stop early."""
        _, batches = self.move_batches(value, maximum)
        return map(moved_size, batches)

    def with_moved(self, value: Value | None, stored_name: bytes, encoding: bytes, items: list[Any]) -> Value:
        """Add the next items to a value that is arriving from another shard. `value` is None at first."""
        if value is None:
            return self.structures[stored_name].from_pieces(encoding, items)
        return self.extended(value, items)

    # -- RDB: DUMP, RESTORE, files and migrations

    @abstractmethod
    def rdb_encode(self, value: Value, version: int) -> bytes:
        """Return the type number and the value, in a form that RDB `version` has (10 to 12, or 80)."""

    def rdb_version(self, value: Value) -> int:
        """Return the lowest RDB version that can hold the value."""
        return VERSION

    def check_payload(self, source: ByteSource, old: Value | None, limits: WriteLimits) -> None:  # noqa: B027
        """Raise LimitExceeded if a RESTORE payload is too large, without decoding the value.

        Override this for a type whose decoding alone could exhaust the memory. Only the leader calls it,
        before it logs the RESTORE. `source` is positioned just after the RDB type number or module id, and
        `old` is the key's current value, or None. Raises Corrupt if the payload is malformed.
        """

    def check_restored(self, value: Value, old: Value | None, limits: WriteLimits) -> None:  # noqa: B027
        """Raise LimitExceeded if a value that RESTORE has decoded exceeds the limits of its type."""

    def are_equal(self, one: Value, other: Value) -> bool:
        """Return whether two values have the same contents, so that an import need not write one again."""
        return self.rdb_encode(one, VERSION) == self.rdb_encode(other, VERSION)

    # -- change feeds

    def record_fields(self, value: Value, limit: int) -> list[bytes]:
        """Return the whole value as a flat list of names and values, for a record in a change feed.

        A change feed is a stream that gets an entry, or *record*, for each change of a key.

        Return an empty list if the value has more than `limit` bytes, and do so quickly even for a huge
        value. Readers of the feed then fetch the key themselves. Every replica stores the result, so it must
        not depend on how the value is laid out in memory.
        """
        return []

    # -- listings, export and import

    @abstractmethod
    def listed(self, value: Value) -> bytes | list[bytes] | dict[bytes, Any]:
        """Return the value's contents in the form that the tool `ironkv dump` prints.

        The result is one string, a list of strings, or a dict whose values are strings, numbers or lists of
        strings.
        """

    def field_deadlines(self, value: Value) -> dict[bytes, int]:
        """Return the deadlines in ms of those elements that have their own, by name."""
        return {}

    def change_times(self, value: Value, change: Callable[[int], int]) -> None:  # noqa: B027
        """Replace each cluster time in ms within a stored value, which may be packed (`--reset-time`)."""

    def export_commands(self, key: bytes, value: Value) -> Commands | None:
        """Return readable commands that create the value in any Redis, or None to use RESTORE."""
        return None

    def import_commands(self, key: bytes, value: Value, items_max: int, bytes_max: int) -> Commands | None:
        """Return commands that build a large value in steps during an import, or None to use one RESTORE.

        A single RESTORE blocks every replica until the whole value is loaded, so the leader rejects it if the
        value is too large. Each returned command should have at most about `items_max` arguments and
        `bytes_max` bytes. The commands may assume that the key does not exist yet.
        """
        return None
