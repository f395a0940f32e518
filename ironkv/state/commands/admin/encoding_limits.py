"""IRONKV THRESHOLDS: the internal command that is logged when CONFIG SET changes an encoding limit.

An encoding limit, such as hash-max-listpack-entries, is the size at which a value changes its encoding. All
replicas must choose the same encodings, so these parameters are replicated instead of being settings of one
node (`state.tables.encoding_limits`).
"""

from dataclasses import replace
from typing import Any, Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.resp.quoting import decode_text
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.admin import ironkv_container  # noqa: F401  (IRONKV itself must come first)
from ironkv.state.commands.arguments import INT64_MAX, integer
from ironkv.state.commands.table import Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.tables import encoding_limits

INT_MAX: Final = 2**31 - 1


class Size(NamedTuple):
    """An encoding limit: its field and its bounds."""

    field: str
    """Field of `EncodingLimits`."""
    in_bytes: bool = False
    """True if the value may have a unit."""
    low: int = 0
    high: int = INT64_MAX


SIZES: Final = {
    "hash-max-listpack-entries": Size("hash_entries"),
    "hash-max-listpack-value": Size("hash_value", in_bytes=True),
    "hll-sparse-max-bytes": Size("hyperloglog_bytes", in_bytes=True),
    "list-compress-depth": Size("list_depth", high=INT_MAX),
    "list-max-listpack-size": Size("list_size", low=-INT_MAX - 1, high=INT_MAX),
    "set-max-intset-entries": Size("set_integers"),
    "set-max-listpack-entries": Size("set_entries"),
    "set-max-listpack-value": Size("set_value", in_bytes=True),
    "stream-node-max-bytes": Size("stream_bytes", in_bytes=True),
    "stream-node-max-entries": Size("stream_entries"),
    "zset-max-listpack-entries": Size("zset_entries"),
    "zset-max-listpack-value": Size("zset_value", in_bytes=True),
}
"""Encoding limits by Redis's names, with Redis's bounds."""


def parse_encoding_limits(args: Args) -> dict[str, int]:
    """Parse IRONKV THRESHOLDS -> new values by field of `EncodingLimits`. Raises CommandError."""
    if len(args) % 2:
        raise CommandError("ERR wrong number of arguments for 'ironkv|thresholds' command")
    found: dict[str, int] = {}
    for name, text in zip(args[2::2], args[3::2], strict=True):
        size = SIZES.get(decode_text(name))
        if size is None:
            raise CommandError("ERR Unknown threshold")
        value = integer(text, "ERR a threshold is not an integer")
        if not size.low <= value <= size.high:
            raise CommandError("ERR a threshold is out of range")
        found[size.field] = value
    return found


@command(
    "IRONKV|THRESHOLDS",
    -4,
    Route.WRITE,
    "write admin noscript no_multi +heavy +audited +for_all_shards",
    check=parse_encoding_limits,
    counterparts="config config|set",
)
def set_encoding_limits(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply a logged CONFIG SET: IRONKV THRESHOLDS parameter value [parameter value ...]."""
    chosen: dict[str, Any] = parse_encoding_limits(args)
    tables = db.keyspace.tables
    tables.encoding_limits = replace(tables.encoding_limits, **chosen)
    encoding_limits.active = tables.encoding_limits
    return OK
