"""Packing: saves memory by storing a small hash, set, sorted set or list as one bytes object.

The unpacked form of a value, its *structure*, needs a Python object for each element and several tables: up
to 14 times the memory that Redis needs. So a small value is packed while it is not in use. Command handlers
never see the packed form, because `Database.find` unpacks it (decision 21). It does so differently for writes
and reads:

    a write  gets the structure, which has replaced the packed value in the database. So the handler changes
             the stored value directly. The key is queued to be packed again later (`Keyspace.pack_later`).
    a read   gets an unpacked copy from a cache. Other reads share that copy, so it must not be changed.

Invariants
    P1  whether a value is packed has no visible effect: replies, snapshots and digests are the same for both
        forms, and replicas need not agree on the form
    P2  a value is packed only between two commands, when no handler holds its structure

A packed value is the MessagePack array [form, [item, …]]. `form` is a number for the type and encoding. The
items are the strings and numbers that a snapshot stores for the value (`Structure.pieces`), except that the
members of an intset are numbers.

A hash or set with more than `ELEMENTS_MAX` elements would take too long to unpack for each command. If Redis
would still store it as a listpack or an intset, it is packed in a *flat* form instead: five bytes of header,
followed by a string that can be searched and changed without unpacking it (`flat`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from struct import Struct
from typing import Any, ClassVar, Final, NamedTuple

from ironkv.message_pack import Packed, pack_fast, unpack_trusted
from ironkv.state.types import flat
from ironkv.state.types.hashes import Hash
from ironkv.state.types.sets import INTSET, LISTPACK, Set
from ironkv.state.types.value_types import VALUE_TYPES
from ironkv.state.types.values import Structure, Value
from ironkv.state.types.zsets import SortedSet

ELEMENTS_MAX: Final = 128
"""Maximum elements of a hash, set or list in MessagePack. The time to unpack a value grows with them."""
FLAT_ELEMENTS_MAX: Final = 512
"""Maximum elements of a hash or set in a flat form. By default, Redis keeps as many in a compact encoding."""
SCORED_MAX: Final = 64
"""Maximum members of a packed sorted set, which must be sorted when it is unpacked."""
BYTES_MAX: Final = 8192
"""Maximum bytes of the strings in a packed value."""
UNPACKED_MAX: Final = 1024
"""Maximum keys that stay unpacked after a write, so that further writes find their structures."""
UNPACKED_FLAT_MAX: Final = 256
"""Lower limit than `UNPACKED_MAX` for flat values, which can take four times the memory when unpacked."""
UNPACKED_NAME_MAX: Final = 4096
"""Maximum bytes in the name of a key that stays unpacked."""
PACKED_AT_ONCE: Final = 64
"""Keys that are packed without a pause, which takes less than a millisecond."""
COPIES_MAX: Final = 256
"""Maximum copies that are kept for reads."""


class _PackedForm(NamedTuple):
    """A type with one of its encodings."""

    number: int
    structure: type[Structure]
    encoding: bytes
    items_each: int
    """Items of one element."""
    from_flat: Callable[[bytes, bytes, int], Structure] | None = None
    """(encoding, flat string, number of elements) -> the structure. None for a form in MessagePack."""


def _all_forms() -> list[_PackedForm]:
    forms: list[_PackedForm] = []
    for value_type in VALUE_TYPES.values():
        for encoding in value_type.packed_encodings:
            structure = value_type.structures[value_type.name]
            forms.append(_PackedForm(len(forms), structure, encoding, value_type.items_each))
    for flat_structure, encoding in (Hash, LISTPACK), (Set, INTSET), (Set, LISTPACK):
        items_each = VALUE_TYPES[flat_structure.type_name].items_each
        forms.append(_PackedForm(len(forms), flat_structure, encoding, items_each, flat_structure.from_flat))
    return forms


_FORMS: Final = _all_forms()
"""All forms, by number. The numbers may change between versions, because no packed value leaves memory."""
_BY_NAMES: Final = {(form.structure.type_name, form.encoding): form for form in _FORMS if not form.from_flat}
_FLAT_BY_NAMES: Final = {(form.structure.type_name, form.encoding): form for form in _FORMS if form.from_flat}
_PACKABLE: Final = frozenset(form.structure for form in _FORMS)
_HEADS: Final = [pack_fast((form.number, None))[:-1] for form in _FORMS]
"""Bytes in front of the array of items, by number of the form."""
_IMAGE_HEADS: Final = {
    form.number: pack_fast((form.structure.type_name, form.encoding, None))[:-1]
    for form in _BY_NAMES.values()
    if form.encoding is not INTSET and form.structure is not SortedSet
}
"""Bytes in front of the array of items in a snapshot, for the forms whose items are all strings."""
_SHORT_STRING: Final = 255
"""Maximum bytes of a MessagePack string whose header has two bytes."""
_ARRAY_16: Final = 0xDC
"""First byte of a MessagePack array of 16 to 65,535 items. A shorter array has its length in that byte."""
_array_head: Final = Struct(">BH").pack
_FLAT_START: Final = 5
"""Position of the string in a flat value: behind the form, `_ARRAY_16` and the number of items."""


class PackedValue(bytes):
    """A packed value. It tells its type, its encoding and its length without being unpacked."""

    __slots__ = ()

    # Code that mistakes a packed value for a structure must fail, instead of iterating over its bytes.
    __iter__: ClassVar[None] = None  # type: ignore[assignment]
    __contains__: ClassVar[None] = None  # type: ignore[assignment]

    @property
    def type_name(self) -> bytes:
        return _FORMS[self[1]].structure.type_name

    def encoding(self) -> bytes:
        return _FORMS[self[1]].encoding

    @property
    def is_flat(self) -> bool:
        return _FORMS[self[1]].from_flat is not None

    def __len__(self) -> int:
        """Return the number of elements."""
        # Byte 0 begins the outer array, byte 1 is the form, and byte 2 begins the array of items.
        if self[2] == _ARRAY_16:
            items = self[3] << 8 | self[4]
        else:
            items = self[2] & 0x0F
        return items // _FORMS[self[1]].items_each

    def items(self) -> list[Any]:
        """Return the concatenated pieces of the structure."""
        if _FORMS[self[1]].from_flat is not None:
            return flat.words_of(self[_FLAT_START:])
        items: list[Any]
        number, items = unpack_trusted(self)
        if _FORMS[number].encoding is INTSET:
            return (b"%d " * len(items) % tuple(items)).split()
        return items

    def unpacked(self) -> Structure:
        """Return the value as a new structure."""
        _, structure, encoding, items_each, from_flat = _FORMS[self[1]]
        if from_flat is not None:
            return from_flat(encoding, self[_FLAT_START:], (self[3] << 8 | self[4]) // items_each)
        return structure.from_pieces(encoding, self.items())


IMMUTABLE: Final[frozenset[type]] = frozenset(
    [bytes, PackedValue]
    + [
        structure
        for each in VALUE_TYPES.values()
        if each.is_immutable
        for structure in each.structures.values()
    ]
)
"""Classes of the stored values that never change. To keep such a value as it is, a reference suffices."""

shared_copy: Final = lru_cache(COPIES_MAX)(PackedValue.unpacked)
"""Returns a structure for reads. The cache is keyed by the packed bytes, so no write outdates a copy."""


def readable(value: Value) -> Value:
    """Return a stored value as a string or a structure, which the caller must not change."""
    return shared_copy(value) if type(value) is PackedValue else value


def packed(value: Value) -> Value:
    """Return a value as it is stored while it is not in use: packed if it is a small collection."""
    kind = type(value)
    if kind not in _PACKABLE:
        return value
    length = len(value)
    maximum = SCORED_MAX if kind is SortedSet else ELEMENTS_MAX
    if (kind is Hash or kind is Set) and maximum < length <= FLAT_ELEMENTS_MAX:
        return _flat_value(value, length)
    if not 0 < length <= maximum or value.string_bytes > BYTES_MAX:
        return value
    (items,) = value.pieces(maximum)
    form = _BY_NAMES[kind.type_name, value.encoding()]
    if form.encoding is INTSET:
        items = [*map(int, items)]
    return PackedValue(pack_fast((form.number, items)))


def packed_bytes(value: Structure) -> int | None:
    """Estimate the bytes of a value once it is packed; None if its type or size rules out packing.

    An unpacked value counts against `maxmemory` with this estimate until it is packed again. The estimate
    errs on the low side, so that merely unpacking a value never causes evictions.
    """
    kind = type(value)
    if kind not in _PACKABLE:
        return None
    collection: Any = value
    length = len(collection)
    string_bytes: int = collection.string_bytes
    if kind is SortedSet:
        maximum = SCORED_MAX
    else:
        maximum = FLAT_ELEMENTS_MAX if kind is Hash or kind is Set else ELEMENTS_MAX
    if length > maximum or string_bytes > BYTES_MAX:
        return None
    if kind is Set and collection.encoding() == INTSET:
        return string_bytes // 2  # MessagePack stores numbers in binary
    return string_bytes + length


def _flat_value(value: Hash | Set, length: int) -> Value:
    """Return a hash or set in its flat form, or unchanged if it has none."""
    data = value.flattened(BYTES_MAX)
    if data is None:
        return value
    form = _FLAT_BY_NAMES[value.type_name, value.encoding()]
    return PackedValue(_HEADS[form.number] + _array_head(_ARRAY_16, form.items_each * length) + data)


def to_encoded(value: PackedValue) -> tuple[Packed, int, int] | None:
    """Convert a packed value to the form that a snapshot stores, without unpacking it into a structure.

    Both forms contain the same MessagePack array of items, so only the header is replaced. Return (the
    encoded value, its number of items, the total length of the items). Return None for a flat value, an
    intset or a sorted set, for which this shortcut does not work. `from_encoded` is the reverse.
    """
    head = _IMAGE_HEADS.get(value[1])
    if head is None:
        return None
    array = value[2:]
    if array[0] != _ARRAY_16 and len(array) <= _SHORT_STRING:
        count = array[0] & 0x0F
        return Packed(head + array), count, len(array) - 1 - 2 * count
    items = unpack_trusted(array)
    return Packed(head + array), len(items), sum(map(len, items))


def from_encoded(
    values: list[bytes | tuple[bytes, bytes, Packed]], decoded: Callable[[bytes, bytes, Packed], Structure]
) -> list[Value]:
    """Convert values from a snapshot to the form in which a database stores them.

    Each of `values` is a string, which is returned as it is, or a collection as (type, encoding, items as a
    MessagePack array). A packed value contains the same array, so a small collection only needs a new header.
    That makes loading much faster than building each structure and packing it. For any other collection, the
    callback `decoded` builds the structure.
    """
    found: list[Value] = []
    # Neighbouring values mostly have the same type and encoding, so the facts about the last pair are kept.
    type_name = encoding = b""
    head = b""  # what precedes the items in a packed value; empty if the items cannot be taken over
    maximum = 0  # elements
    certain = 0  # encoded bytes up to which a value cannot have more than `maximum` elements
    for each in values:
        if type(each) is not tuple:
            found.append(each)
            continue
        if each[0] != type_name or each[1] != encoding:
            type_name, encoding, _ = each
            form = _BY_NAMES.get((type_name, encoding))
            head = b""
            maximum = 0
            certain = 0
            if form is not None and form.encoding is not INTSET:
                head = _HEADS[form.number]
                maximum = SCORED_MAX if form.structure is SortedSet else ELEMENTS_MAX
                # An encoded item takes at least two bytes.
                certain = min(2 * form.items_each * maximum, BYTES_MAX)
        items = each[2]
        if len(items) <= certain:
            found.append(PackedValue(head + items))
        elif head and len(items) <= BYTES_MAX and len(value := PackedValue(head + items)) <= maximum:
            found.append(value)
        else:
            found.append(packed(decoded(*each)))
    return found
