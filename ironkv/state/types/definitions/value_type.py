"""ValueType: everything that code outside a type's commands must know about the type.

A fact has a default only if that default is correct for every type, although it may be slow. All other facts
must be given, or creating the entry raises TypeError when the package is imported. The tests in
tests/state/types/test_value_types.py check the facts of each entry against the real behaviour.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum, auto
from inspect import get_annotations
from typing import Any, Final, NamedTuple, TypeAlias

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

Commands: TypeAlias = Iterator[list[bytes]]
"""Commands, each as the list of its name and its arguments."""


def elements_by_size(source: ByteSource, size: int) -> int:
    """Return the most elements that `size` bytes can hold: no encoding needs less than two bytes for one."""
    return size // 2


class RdbDecoder(NamedTuple):
    """How to read one of the forms that a type has in RDB. The source stands after the type's number or id.

    Both functions must expect hostile data, and may raise only Corrupt.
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
    """Encodings in which small values are packed while unused (`packing`). All items must be bytes."""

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
        """Return the work of freeing a value, as a number of elements with a few small objects each.

        A value with many is freed in slices (`keyspace.garbage`), whatever lists and dicts it consists of.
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
        """Return a function that yields the pieces of a value as it is now, whatever changes later.

        A snapshot in progress calls this just before a write changes a mutable value, so the write waits.
        It should therefore copy only references, and leave all other work to the function.
        """
        return list(value.pieces(maximum)).__iter__

    @abstractmethod
    def extended(self, value: Value, items: list[Any]) -> Value:
        """Return the value with the next whole elements of its pieces added, and with the same encoding.

        The result must equal that of `from_pieces` for all items so far. So a large value can be loaded and
        moved in short steps, and the time of a step must not depend on the earlier ones. A mutable value is
        changed and returned. An immutable one must stay as it is, because a snapshot may still refer to it.
        """

    def move_batches(self, value: Value, maximum: int) -> tuple[int, Iterable[list[Any]]]:
        """Return the number of items in an element, and the items to move in lists of `maximum` elements."""
        return self.items_each, value.pieces(maximum)

    def move_sizes(self, value: Value, maximum: int) -> Iterable[int]:
        """Yield numbers whose sum is about the `moved_size` of all items. The caller may stop early."""
        _, batches = self.move_batches(value, maximum)
        return map(moved_size, batches)

    def with_moved(self, value: Value | None, stored_name: bytes, encoding: bytes, items: list[Any]) -> Value:
        """Return what has arrived of a moving value, given the next items. `value` is None for the first."""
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
        """Raise LimitExceeded if a client may not RESTORE a value, before that value is decoded.

        The source stands where `RdbDecoder.read` begins, and `old` is what the key holds now. Only the leader
        asks, on a draft. This is for a type whose decoding alone can exhaust the memory. Raises Corrupt.
        """

    def check_restored(self, value: Value, old: Value | None, limits: WriteLimits) -> None:  # noqa: B027
        """Do the same for the decoded value. Otherwise RESTORE would be a way around the type's limits."""

    def are_equal(self, one: Value, other: Value) -> bool:
        """Return whether two values have the same contents, so that an import need not write one again."""
        return self.rdb_encode(one, VERSION) == self.rdb_encode(other, VERSION)

    # -- change feeds

    def record_fields(self, value: Value, limit: int) -> list[bytes]:
        """Return the whole value for the record of a change feed, as name, value, name, value, and so on.

        Return nothing if it has more than `limit` bytes; readers then fetch the key. The result is state, so
        it must not depend on the value's layout in memory. A huge value must be rejected quickly.
        """
        return []

    # -- listings, export and import

    @abstractmethod
    def listed(self, value: Value) -> bytes | list[bytes] | dict[bytes, Any]:
        """Return the contents for `ironkv dump`: one text, a list of strings, or a dict.

        A value of the dict is a string, a number or a list of strings.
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
        """Return commands of about these sizes that build a large value, or None to use one RESTORE.

        The key does not exist before the first command. A single RESTORE keeps every replica busy until the
        whole value is loaded, and admission refuses it if that would take too long.
        """
        return None
