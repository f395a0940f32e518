"""Packing: saves memory by storing an idle hash, set, sorted set or list as one bytes object.

The unpacked form of a value, its *structure*, needs a Python object for each element and several tables: up
to 14 times the memory that Redis needs. So a collection of up to `ELEMENTS_MAX` elements is packed while it
is not in use. `Database.find` unpacks it, unless a command handler asks for the stored form
(design/costs-and-memory.md).

A *small* value, of up to `SMALL_ITEMS` items and `SMALL_BYTES` bytes, is unpacked in a few microseconds:

    a write  gets the structure, which has replaced the packed value in the database. So the handler changes
             the stored value directly. The key is queued to be packed again soon (`Keyspace.pack_later`).
    a read   gets an unpacked copy from a cache. Other reads share that copy, so it must not be changed.

A larger value is also *compressed*, and unpacking it takes up to a millisecond. So both reads and writes
replace a compressed value by its structure, and the structure stays until the node needs the memory
(`Keyspace.compress_down_to`).

Invariants
    P1  whether a value is packed has no visible effect: replies, snapshots and digests are the same for both
        forms, and replicas need not agree on the form
    P2  a value is packed only between two commands, when no handler can still change its structure

A packed value is the MessagePack array [form, [item, …]]. `form` is a number for the type and encoding. The
items are the strings and numbers that a snapshot stores for the value (`Structure.pieces`), except that the
members of a small intset are numbers. A compressed value is `_COMPRESSED_HEAD`, followed by the compressed
array of the items.
"""

from collections.abc import Callable
from functools import lru_cache
from struct import Struct
from typing import Any, ClassVar, Final, NamedTuple

import zstandard

from ironkv.message_pack import Packed, pack_fast, unpack_trusted
from ironkv.state.types.lists import List
from ironkv.state.types.sets import INTSET, Set
from ironkv.state.types.value_types import VALUE_TYPES
from ironkv.state.types.values import Structure, Value
from ironkv.state.types.zsets import SortedSet

ELEMENTS_MAX: Final = 1024
"""Maximum elements of a packed value. This bounds the time that one command may need to unpack a value."""
BYTES_MAX: Final = 160 << 10
"""Maximum bytes of the strings in a packed value."""
SMALL_ITEMS: Final = 128
"""Items above which a packed value is compressed. A hash field is two items, as is a member with a score."""
SMALL_BYTES: Final = 2048
"""Bytes above which a packed value is compressed."""
UNPACKED_MAX: Final = 1024
"""Maximum keys that stay unpacked after a write, so that further writes find their structures."""
UNPACKED_BUDGET_MIN: Final = 8 << 20
"""Bytes of structures that may stay unpacked even on a full node, so that its busiest keys remain fast."""
UNPACKED_NAME_MAX: Final = 4096
"""Maximum bytes in the name of a key that stays unpacked."""
PACKED_AT_ONCE: Final = 64
"""Keys that are packed without a pause. That takes under 1 ms, or up to 30 ms if all must be compressed."""
COPIES_MAX: Final = 256
"""Maximum copies that are kept for reads."""


class _PackedForm(NamedTuple):
    """A type with one of its encodings."""

    number: int
    structure: type[Structure]
    encoding: bytes
    items_each: int
    """Items of one element."""


def _all_forms() -> list[_PackedForm]:
    forms: list[_PackedForm] = []
    for value_type in VALUE_TYPES.values():
        for encoding in value_type.packed_encodings:
            structure = value_type.structures[value_type.name]
            forms.append(_PackedForm(len(forms), structure, encoding, value_type.items_each))
    return forms


_FORMS: Final = _all_forms()
"""All forms, by number. The numbers may change between versions, because no packed value leaves memory."""
_BY_NAMES: Final = {(form.structure.type_name, form.encoding): form for form in _FORMS}
_PACKABLE: Final = {
    form.structure: (form.items_each, 11 if form.structure is SortedSet else 2 * form.items_each)
    for form in _FORMS
}
"""By class: the items of an element, and the bytes that MessagePack adds (2 for a string, 9 for a score)."""
_HEADS: Final = [pack_fast((form.number, None))[:-1] for form in _FORMS]
"""Bytes in front of the array of items, by number of the form."""
_IMAGE_HEADS: Final = {
    form.number: pack_fast((form.structure.type_name, form.encoding, None))[:-1] for form in _FORMS
}
"""Bytes in front of the array of items in a snapshot."""
_SHORT_STRING: Final = 255
"""Maximum bytes of a MessagePack string whose header has two bytes."""
_ARRAY_16: Final = 0xDC
"""First byte of a MessagePack array of 16 to 65,535 items. A shorter array has its length in that byte."""
COMPRESSED: Final = 0xC1
"""First byte of a compressed value. MessagePack never uses it."""
_COMPRESSED_HEAD: Final = Struct(">BB3sII")
"""`COMPRESSED`, the form, the first bytes of the array, the size without compression, and `List.known_size`.

The form and the number of items are at the same positions as in a small value.
"""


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
    def is_compressed(self) -> bool:
        return self[0] == COMPRESSED

    def size_bytes(self) -> int:
        """Return the size without compression, so that it depends only on the lengths of the elements."""
        size: int = _COMPRESSED_HEAD.unpack_from(self)[3] if self[0] == COMPRESSED else bytes.__len__(self)
        return size

    def array(self) -> bytes:
        """Return the MessagePack array of the items."""
        return zstandard.decompress(self[_COMPRESSED_HEAD.size :]) if self[0] == COMPRESSED else self[2:]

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
        items: list[Any]
        if self[0] == COMPRESSED:
            items = unpack_trusted(self.array())
            return items  # type: ignore[no-any-return]
        number, items = unpack_trusted(self)
        if _FORMS[number].encoding is INTSET:
            return (b"%d " * len(items) % tuple(items)).split()
        return items  # type: ignore[no-any-return]

    def unpacked(self) -> Structure:
        """Return the value as a new structure."""
        _, structure, encoding, _ = _FORMS[self[1]]
        new = structure.from_pieces(encoding, self.items())
        if self[0] == COMPRESSED and type(new) is List:
            new.known_size = _COMPRESSED_HEAD.unpack_from(self)[4]
        return new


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
"""Returns a small value's structure for reads. The key is the packed bytes, so no write outdates a copy."""


def readable(value: Value) -> Value:
    """Return a stored value as a string or a structure, which the caller must not change."""
    if type(value) is not PackedValue:
        return value
    return value.unpacked() if value.is_compressed else shared_copy(value)


def is_packable(value: Value) -> bool:
    """Return whether a value is a structure whose type and size allow packing."""
    return type(value) in _PACKABLE and 0 < len(value) <= ELEMENTS_MAX and value.string_bytes <= BYTES_MAX


def compressible_bytes(value: Value) -> int:
    """Return the uncompressed bytes of a structure once it is compressed, or 0 if it would not be compressed.

    The result is `PackedValue.size_bytes`, except that it lacks a byte for each string of 256 bytes or more.
    """
    shape = _PACKABLE.get(type(value))
    if shape is None or (length := len(value)) > ELEMENTS_MAX or value.string_bytes > BYTES_MAX:
        return 0
    items = shape[0] * length
    size: int = (3 if items < 16 else 5) + value.string_bytes + shape[1] * length
    return size if length and (items > SMALL_ITEMS or size > SMALL_BYTES) else 0


def small_bytes(value: Structure) -> int:
    """Estimate the bytes of a small structure once it is packed.

    An unpacked value counts against `maxmemory` with this estimate until it is packed again. The estimate
    errs on the low side, so that merely unpacking a value never causes evictions.
    """
    collection: Any = value
    string_bytes: int = collection.string_bytes
    if type(value) is Set and collection.encoding() == INTSET:
        return string_bytes // 2  # MessagePack stores numbers in binary
    return string_bytes + len(collection)


def packed(value: Value) -> Value:
    """Return a value as it is stored while it is not in use: packed, if its type and size allow that."""
    if not is_packable(value):
        return value
    (items,) = value.pieces(ELEMENTS_MAX)
    form = _BY_NAMES[value.type_name, value.encoding()]
    if compressible_bytes(value):
        return _compressed_value(form, pack_fast(items), value.known_size if type(value) is List else 0)
    if form.encoding is INTSET:
        items = [*map(int, items)]
    return PackedValue(pack_fast((form.number, items)))


def _compressed_value(form: _PackedForm, array: bytes, known_size: int = 0) -> PackedValue:
    """Return a compressed value with this MessagePack array of items. Raises MemoryError."""
    size = len(_HEADS[form.number]) + len(array)
    try:
        compressed = zstandard.compress(array, level=1)
    except zstandard.ZstdError as error:
        # Only an allocation can fail here. Under any other name, a replica would take the error for one that
        # all replicas get, and would skip the rest of a transaction (`errors.LOCAL_FAILURES`).
        raise MemoryError(str(error)) from error
    return PackedValue(_COMPRESSED_HEAD.pack(COMPRESSED, form.number, array, size, known_size) + compressed)


def to_encoded(value: PackedValue) -> tuple[Packed, int, int] | None:
    """Convert a packed value to the form that a snapshot stores, without unpacking it into a structure.

    Both forms contain the same MessagePack array of items, so only the header is replaced. Return (the
    encoded value, its number of items, the total length of the items). Return None for a small intset, for
    which this shortcut does not work. `from_encoded` is the reverse.
    """
    number, structure, encoding, _ = _FORMS[value[1]]
    if encoding is INTSET and value[0] != COMPRESSED:
        return None
    head = _IMAGE_HEADS[number]
    array = value.array()
    if array[0] != _ARRAY_16 and len(array) <= _SHORT_STRING and structure is not SortedSet:
        count = array[0] & 0x0F
        return Packed(head + array), count, len(array) - 1 - 2 * count
    items = unpack_trusted(array)
    return Packed(head + array), len(items), sum(map(len, items[::2] if structure is SortedSet else items))


def from_encoded(
    values: list[bytes | tuple[bytes, bytes, Packed]], decoded: Callable[[bytes, bytes, Packed], Structure]
) -> list[Value]:
    """Convert values from a snapshot to the form in which a database stores them.

    Each of `values` is a string, which is returned as it is, or a collection as (type, encoding, items as a
    MessagePack array). A packed value contains the same array, so a collection only needs a new header, and
    compression if it is large enough. That makes loading much faster than building each structure and packing
    it. For any other collection, the callback `decoded` builds the structure.
    """
    found: list[Value] = []
    # Neighbouring values mostly have the same type and encoding, so the facts about the last pair are kept.
    type_name = encoding = b""
    head = b""  # what precedes the items in a packed value; empty if the items cannot be taken over
    form: _PackedForm | None = None
    surely_small = min(2 * SMALL_ITEMS, SMALL_BYTES)  # an encoded item takes at least two bytes
    for each in values:
        if type(each) is not tuple:
            found.append(each)
            continue
        if each[0] != type_name or each[1] != encoding:
            type_name, encoding, _ = each
            form = _BY_NAMES.get((type_name, encoding))
            head = b"" if form is None or form.encoding is INTSET else _HEADS[form.number]
        items = each[2]
        if head and len(items) <= surely_small:
            found.append(PackedValue(head + items))
            continue
        value = None if form is None else _taken_over(form, bytes(items))
        found.append(packed(decoded(*each)) if value is None else value)
    return found


def _taken_over(form: _PackedForm, array: bytes) -> PackedValue | None:
    """Return the packed value with this array of items, or None if that takes the value's structure."""
    if len(array) > BYTES_MAX or array[0] > _ARRAY_16:
        return None
    value = PackedValue(_HEADS[form.number] + array)
    length = len(value)
    if length > ELEMENTS_MAX:
        return None
    if length * form.items_each > SMALL_ITEMS or value.size_bytes() > SMALL_BYTES:
        return _compressed_value(form, array)
    return None if form.encoding is INTSET else value
