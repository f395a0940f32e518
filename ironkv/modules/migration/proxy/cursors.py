"""Marks the SCAN cursors of Redis, so that a scan that spans the end of a migration restarts safely.

During a migration, the proxy relays requests to Redis, and later sends them to IronKV. IronKV iterates in a
different order, so continuing from a Redis cursor would skip elements. A scan may continue on any connection
and through any proxy, so the cursor itself must show where it came from. The proxy therefore sets some high
bits in each cursor from Redis. Redis and Valkey ignore those bits, which are beyond the size of any hash
table, while IronKV recognizes them and starts the scan again.
"""

import re
from typing import Final

from ironkv.proxy.client.connection_state import OpenTransaction
from ironkv.proxy.replies import ARRAY
from ironkv.resp.spans import items_of
from ironkv.state.commands.arguments import FOREIGN_CURSORS
from ironkv.state.commands.table import TABLE, Args
from ironkv.state.commands.traits import OwnTrait

RETURNS_CURSOR: Final = OwnTrait("returns_cursor")
"""Whether a command replies as SCAN does."""
_NAMES: Final = frozenset(name for name, command in TABLE.items() if RETURNS_CURSOR in command.own_traits)
_unfinished = re.compile(rb"\*2\r\n\$\d+\r\n([1-9]\d*)\r\n").match


def is_scan(args: Args) -> bool:
    return args[0].upper() in _NAMES


def returns_cursors(args: Args, transaction: OpenTransaction | None) -> bool:
    """Return whether a request is a scan, or the EXEC of a transaction that has one."""
    if transaction is None:
        return is_scan(args)
    return args[0].upper() == b"EXEC" and any(map(is_scan, transaction.requests))


def with_foreign_cursors(wire: bytes, transaction: OpenTransaction | None) -> bytes:
    """Return the source's reply to a request that `returns_cursors`, with these cursors marked."""
    if transaction is None:
        return _with_foreign_cursor(wire)
    if wire[0] != ARRAY or not (items := items_of(wire)):
        return wire
    pairs = zip(transaction.requests, items, strict=False)
    marked = (_with_foreign_cursor(item) if is_scan(args) else item for args, item in pairs)
    return b"*%d\r\n%b" % (len(items), b"".join(marked))


def _with_foreign_cursor(wire: bytes) -> bytes:
    """Return the source's reply to a scan with its cursor marked. An error or the cursor 0 stays as it is."""
    found = _unfinished(wire)
    if found is None:
        return wire
    cursor = b"%d" % (int(found[1]) | FOREIGN_CURSORS.start)
    return b"*2\r\n$%d\r\n%b\r\n%b" % (len(cursor), cursor, wire[found.end() :])
