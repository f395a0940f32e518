"""The registry of data types, for code that handles values of any type, such as snapshots and DUMP.

Each type is described by one `ValueType` object, its *entry* (see `definitions.value_type`). To add a core
type, add its entry to `_ENTRIES`. An optional module lists its types in `Module.value_types` instead. All
other lookup tables in this file are derived from those two lists.
"""

from collections.abc import Callable, Iterable
from typing import Final

from ironkv.hooks.registry import provided
from ironkv.resp.keyspace_events import GENERIC_EVENTS
from ironkv.state.types.definitions.hash_type import EXPIRING, HashType
from ironkv.state.types.definitions.list_type import ListType
from ironkv.state.types.definitions.set_type import SetType
from ironkv.state.types.definitions.stream_type import StreamType
from ironkv.state.types.definitions.string_type import StringType
from ironkv.state.types.definitions.value_type import ValueType
from ironkv.state.types.definitions.zset_type import SortedSetType
from ironkv.state.types.field_expiry import ExpiringHash
from ironkv.state.types.values import Value

STRING: Final = StringType()
_ENTRIES: Final[tuple[ValueType, ...]] = (
    STRING,
    ListType(),
    SetType(),
    HashType(),
    SortedSetType(),
    StreamType(),
    *(value_type() for value_type in provided(lambda module: module.value_types)),
)


def _index[K](keys_of: Callable[[ValueType], Iterable[K]]) -> dict[K, ValueType]:
    """Return the entries by each of their keys. Raises ValueError if two entries claim the same key."""
    found: dict[K, ValueType] = {}
    for entry in _ENTRIES:
        for key in keys_of(entry):
            if found.setdefault(key, entry) is not entry:
                raise ValueError(f"the value types {found[key].name!r} and {entry.name!r} both claim {key!r}")
    return found


VALUE_TYPES: Final = _index(lambda entry: [entry.name])
"""All types, by their names in the reply of TYPE."""
TYPES_BY_STORED_NAME: Final = _index(lambda entry: [entry.name, *entry.structures])
"""All types, by the names under which snapshots and moves store their values (see `stored_name`)."""
TYPES_BY_RDB_ID: Final = _index(lambda entry: entry.rdb_decoders)
"""All types, by their type numbers or module ids in RDB."""

CLASS_OF: Final[dict[bytes, str]] = {
    event.encode(): letter
    for letter, events in (*GENERIC_EVENTS.items(), *((each.event_class, each.events) for each in _ENTRIES))
    for event in events.split()
}
"""Letter in notify-keyspace-events, for every event that the keyspace reports."""


def type_of(value: Value) -> ValueType:
    """Return the entry for the type of a value, which may be packed."""
    return STRING if type(value) is bytes else VALUE_TYPES[value.type_name]


def stored_name(structure: Value) -> bytes:
    """Return the type name that is stored with a non-string value in snapshots and in moves between shards.

    This is the name that TYPE returns, except for a hash with field TTLs. Such a hash is serialized in a
    different format, so it has a name of its own.
    """
    if type(structure) is ExpiringHash and structure.has_deadlines():
        return EXPIRING
    name: bytes = structure.type_name
    return name


def copied(value: Value) -> Value:
    """Return an equal value that can be stored at a second key."""
    return type_of(value).copied(value)
