"""Marks the SCAN cursors of Redis, so that a scan that spans the end of a migration restarts safely.

During a migration, the proxy relays requests to Redis, and later sends them to IronKV. IronKV iterates in a
different order, so continuing from a Redis cursor would skip elements. A scan may continue on any connection
and through any proxy, so the cursor itself must show where it came from. The proxy therefore sets some high
bits in each cursor from Redis. Redis and Valkey ignore those bits, which are beyond the size of any hash
table, while IronKV recognizes them and starts the scan again.
"""

from __future__ import annotations

import re
from typing import Final

from ironkv.state.commands.arguments import FOREIGN_CURSORS
from ironkv.state.commands.table import TABLE, Args
from ironkv.state.commands.traits import OwnTrait

RETURNS_CURSOR: Final = OwnTrait("returns_cursor")
"""Whether a command replies as SCAN does."""
_NAMES: Final = frozenset(name for name, command in TABLE.items() if RETURNS_CURSOR in command.own_traits)
_unfinished = re.compile(rb"\*2\r\n\$\d+\r\n([1-9]\d*)\r\n").match


def is_scan(args: Args) -> bool:
    return args[0].upper() in _NAMES


def with_foreign_cursor(wire: bytes) -> bytes:
    """Return the source's reply to a scan with its cursor marked. An error or the cursor 0 stays as it is."""
    found = _unfinished(wire)
    if found is None:
        return wire
    cursor = b"%d" % (int(found[1]) | FOREIGN_CURSORS.start)
    return b"*2\r\n$%d\r\n%b\r\n%b" % (len(cursor), cursor, wire[found.end() :])
