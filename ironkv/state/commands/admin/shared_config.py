"""IRONKV CONFIG: the log entry with which CONFIG SET changes notify-keyspace-events.

The entry also carries the encoding limits of the same CONFIG SET, so that all parameters change or none.
Limits alone are logged as IRONKV THRESHOLDS.
"""

from __future__ import annotations

from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.keyspace_events import LETTERS
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.admin.encoding_limits import parse_encoding_limits, set_encoding_limits
from ironkv.state.commands.table import Args, Route, command
from ironkv.state.keyspace.keyspace import Database

EVENTS: Final = b"notify-keyspace-events"


def parse_shared_config(args: Args) -> tuple[str | None, Args]:
    """Parse IRONKV CONFIG. Raises CommandError.

    Returns the letters of the event classes, or None, and the pairs of encoding limits and their values.
    """
    if len(args) % 2:
        raise CommandError("ERR wrong number of arguments for 'ironkv|config' command")
    letters = None
    limits: Args = []
    for name, value in zip(args[2::2], args[3::2], strict=True):
        if name != EVENTS:
            limits += name, value
        elif value.translate(None, LETTERS.encode()):
            raise CommandError("ERR Invalid event class character")
        else:  # each letter once, which bounds the size of the table
            letters = "".join(letter for letter in LETTERS if ord(letter) in value)
    parse_encoding_limits([*args[:2], *limits])
    return letters, limits


@command(
    "IRONKV|CONFIG",
    -4,
    Route.WRITE,
    "write admin noscript no_multi +heavy +audited +for_all_shards",
    check=parse_shared_config,
    counterparts="config config|set",
)
def set_shared_config(db: Database, args: Args, now_ms: int) -> Reply:
    """Apply a logged CONFIG SET: IRONKV CONFIG parameter value [parameter value ...]."""
    letters, limits = parse_shared_config(args)
    if limits:
        set_encoding_limits(db, [*args[:2], *limits], now_ms)
    if letters is not None:
        db.keyspace.tables.keyspace_events = letters
    return OK
