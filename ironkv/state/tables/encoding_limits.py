"""The sizes at which a value changes its encoding, such as `hash-max-listpack-entries`.

The encoding affects more than OBJECT ENCODING: the order of HGETALL and the member that SPOP chooses depend
on it. So all replicas must use the same limits. They are therefore replicated state, which log entries change
and snapshots store, and not settings of a node.

Data structures such as `Hash` read the limits from the global variable `active`, which the state machine sets
before it applies a log entry. A global is used because a value has no reference to its keyspace, and the
limits would otherwise have to be passed with every change of an element.
"""

from dataclasses import dataclass, field, fields
from typing import Final

from ironkv.state.tables.table import Table, TableFields

NO_BOUND: Final = 1 << 62
LIST_NODE_BYTES: Final = (4096, 8192, 16_384, 32_768, 65_536)
"""Bytes of a list node for list-max-listpack-size -1 to -5."""
SAFE_NODE_BYTES: Final = 8192
"""Maximum bytes of a list node if the number of elements is limited (SIZE_SAFETY_LIMIT)."""
STREAM_NODE_BYTES: Final = 1 << 30
"""Maximum bytes of a node of a stream if there is no limit (STREAM_LISTPACK_MAX_SIZE)."""


@dataclass(frozen=True, slots=True)
class EncodingLimits:
    """Maximum sizes for the compact encodings. The defaults are those of Redis 7.2."""

    hash_entries: int = 512
    hash_value: int = 64
    """Maximum bytes of a field or value."""
    set_integers: int = 512
    set_entries: int = 128
    set_value: int = 64
    zset_entries: int = 128
    zset_value: int = 64
    list_size: int = -2
    """Maximum elements of a list node. If negative, the position in LIST_NODE_BYTES, counted from -1."""
    list_depth: int = 0
    """Nodes at both ends that Redis does not compress. IronKV compresses none."""
    hyperloglog_bytes: int = 3000
    stream_bytes: int = 4096
    """Maximum bytes of a node, or 0 for no limit."""
    stream_entries: int = 100
    """Maximum entries of a node, deleted ones included, or 0 for no limit."""

    stream_bounds: tuple[int, int] = field(init=False, compare=False)
    """Maximum (bytes, entries) of a node, as numbers also without a limit."""
    list_bounds: tuple[int, int] = field(init=False, compare=False)
    """Maximum (bytes, elements) of a listpack (quicklistNodeLimit)."""
    list_bounds_again: tuple[int, int] = field(init=False, compare=False)
    """Maximum (bytes, elements) at which a quicklist becomes a listpack again."""

    def __post_init__(self) -> None:
        if self.list_size >= 0:
            count = max(self.list_size, 1)
            bounds = (SAFE_NODE_BYTES, count)
            again = (NO_BOUND, count // 2)
        else:
            size = LIST_NODE_BYTES[min(-self.list_size, len(LIST_NODE_BYTES)) - 1]
            bounds = (size, NO_BOUND)
            again = (size // 2, NO_BOUND)
        node = min(self.stream_bytes or STREAM_NODE_BYTES, STREAM_NODE_BYTES), self.stream_entries or NO_BOUND
        object.__setattr__(self, "stream_bounds", node)
        object.__setattr__(self, "list_bounds", bounds)
        object.__setattr__(self, "list_bounds_again", again)

    def chosen(self) -> dict[str, int]:
        """Return the limits that differ from Redis's defaults, by name."""
        return {
            each.name: value
            for each in fields(self)
            if each.init and (value := getattr(self, each.name)) != each.default
        }


DEFAULT: Final = EncodingLimits()

active = DEFAULT
"""Limits of the keyspace to which an entry is being applied."""


class EncodingLimitsTable(Table[EncodingLimits]):
    """The encoding limits. A snapshot has only those that differ from the defaults."""

    for_all_shards = True

    def empty(self) -> EncodingLimits:
        return DEFAULT

    def to_fields(self, contents: EncodingLimits) -> TableFields:
        chosen = {name.encode(): value for name, value in contents.chosen().items()}
        return {b"thresholds": chosen} if chosen else {}

    def from_fields(self, fields: TableFields) -> EncodingLimits:
        chosen = fields.pop(b"thresholds", {})
        return EncodingLimits(**{name.decode(): value for name, value in chosen.items()})
