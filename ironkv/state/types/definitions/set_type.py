"""Definition of sets, with their forms in RDB."""

from collections.abc import Iterable, Sequence

from ironkv.state.rdb.formats import intset, listpack, numbers
from ironkv.state.rdb.formats.reader import ByteSource
from ironkv.state.rdb.formats.writer import length, string, typed
from ironkv.state.tables import encoding_limits
from ironkv.state.types.definitions.collection_type import (
    CollectionType,
    check_distinct,
    elements_in_header,
    elements_in_listpack,
    not_empty,
)
from ironkv.state.types.definitions.value_type import (
    ConsoleForm,
    Paging,
    RdbDecoder,
)
from ironkv.state.types.sets import HASHTABLE, INTSET, LISTPACK, Set

# -- writing RDB


def _encode_set(value: Set, version: int) -> bytes:
    encoding = value.encoding()
    if encoding == INTSET:
        return typed(numbers.SET_INTSET, string(intset.write(value)))
    if encoding == LISTPACK and version >= numbers.VERSION_72:
        return typed(numbers.SET_LISTPACK, string(listpack.write(value)))
    return typed(numbers.SET, length(len(value)), *map(string, value))


# -- reading RDB. A value gets the encoding that Redis 7.2 would choose for it.


def _read_strings(source: ByteSource) -> Set:
    count = source.count()
    members = source.strings(count)
    check_distinct(members)
    if count > encoding_limits.active.set_integers:
        return Set.rebuilt(HASHTABLE, members)
    new = Set(INTSET)
    for member in members:
        new.add(member)
    return new


def _read_intset(source: ByteSource) -> Set:
    members = intset.read(source.string())
    return Set.rebuilt(INTSET if len(members) <= encoding_limits.active.set_integers else HASHTABLE, members)


def _read_listpack(source: ByteSource) -> Set:
    members = not_empty(listpack.read(source.string()))
    check_distinct(members)
    return Set.rebuilt(LISTPACK if len(members) <= encoding_limits.active.set_entries else HASHTABLE, members)


# -- the definition


class SetType(CollectionType):
    """Sets."""

    name = Set.type_name
    title = "Set"
    structures = frozendict({name: Set})
    category = "set"
    event_class = "s"
    events = "sadd srem spop sinterstore sunionstore sdiffstore"
    packed_encodings = (INTSET, LISTPACK, HASHTABLE)
    add_command = b"SADD"
    rdb_decoders = frozendict(
        {
            numbers.SET: RdbDecoder(_read_strings, elements_in_header(1)),
            numbers.SET_INTSET: RdbDecoder(_read_intset),
            numbers.SET_LISTPACK: RdbDecoder(_read_listpack, elements_in_listpack),
        }
    )
    console = ConsoleForm(Paging.CURSOR, read=b"SSCAN", length=b"SCARD", lookup=b"SISMEMBER")

    def arguments(self, value: Set) -> Iterable[Sequence[bytes]]:
        return zip(value)

    def exported_arguments(self, value: Set) -> Iterable[Sequence[bytes]]:
        return zip(value.members())

    def rdb_encode(self, value: Set, version: int) -> bytes:
        return _encode_set(value, version)

    def are_equal(self, one: Set, other: Set) -> bool:
        return set(one) == set(other)

    def listed(self, value: Set) -> list[bytes]:
        return value.members()
