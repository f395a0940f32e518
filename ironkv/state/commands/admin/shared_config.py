"""IRONKV CONFIG: the internal command that is logged when CONFIG SET changes notify-keyspace-events.

That parameter is replicated to all nodes. If the same CONFIG SET also changes encoding limits, such as
hash-max-listpack-entries, this command includes them, so that the change is atomic. A CONFIG SET that changes
only encoding limits is logged as IRONKV THRESHOLDS instead.
"""

from typing import Final

from ironkv.errors import CommandError
from ironkv.resp.keyspace_events import LETTERS
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.admin.encoding_limits import parse_encoding_limits, set_encoding_limits
from ironkv.state.commands.table import Args, Route, command
from ironkv.state.keyspace.keyspace import Database

EVENTS: Final = b"notify-keyspace-events"


def parse_shared_config(args: Args) -> tuple[str | None, Args]:
    """Parse the arguments of IRONKV CONFIG. Raises CommandError.

    Return (the new value of notify-keyspace-events or None, the encoding limits as a flat list of names and
    values).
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
