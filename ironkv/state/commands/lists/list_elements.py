"""Elements of lists: find, count, change and remove them by index or value."""

from itertools import islice
from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.keyspace_events import UNANNOUNCED
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.arguments import INT64_MAX, integer, integer_between, signed_count
from ironkv.state.commands.deletion import remove_empty
from ironkv.state.commands.lists.lists import list_at
from ironkv.state.commands.numkeys import amount
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database

# -- reading


@command("LLEN", 2, Route.READ, "readonly fast @list", keys=ONE_KEY, key_flags="RO")
def llen(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the length of a list: LLEN key."""
    items = list_at(db, args[1])
    return 0 if items is None else len(items)


@command("LINDEX", 3, Route.READ, "readonly @list", keys=ONE_KEY)
def lindex(db: Database, args: Args, now_ms: int) -> Reply:
    """Return an element: LINDEX key index."""
    items = list_at(db, args[1])
    if items is None:
        return None
    index = _from_start(integer(args[2]), len(items))
    return None if index is None else items[index]


def _from_start(index: int, size: int) -> int | None:
    """Return an index counted from 0, or None if it is out of range. A negative index counts from the end."""
    if index < 0:
        index += size
    return index if 0 <= index < size else None


def span(start: int, end: int, size: int) -> tuple[int, int]:
    """Convert an inclusive range, as in LRANGE, to slice bounds (start, stop) within `size` elements.

    A negative index counts from the end. An empty range gives (0, 0).
    """
    if start < 0:
        start = max(0, start + size)
    if end < 0:
        end += size
    stop = min(end + 1, size)
    return (start, stop) if start < stop else (0, 0)


@command("LRANGE", 4, Route.READ, "readonly @list", keys=ONE_KEY)
def lrange(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a range of elements: LRANGE key start stop."""
    start = integer(args[2])
    end = integer(args[3])
    items = list_at(db, args[1])
    return [] if items is None else items.range(*span(start, end, len(items)))


class PositionOptions(NamedTuple):
    """The options of LPOS."""

    rank: int = 1
    wanted: int | None = None
    """Number of matches; 0 for all, None for one that is not in an array."""
    maximum: int = 0
    """Maximum number of elements to compare; 0 for all."""


RANK_IS_ZERO: Final = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to "
    "start from the end of the list"
)


def parse_lpos(args: Args) -> PositionOptions:
    """Parse LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]."""
    rank, count, maximum = PositionOptions()
    words = iter(args[3:])
    for word in words:
        option = word.upper()
        argument = next(words, None)
        if argument is None:
            raise CommandSyntaxError
        if option == b"RANK":
            rank = integer_between(argument, -INT64_MAX, INT64_MAX)
            if rank == 0:
                raise CommandError(RANK_IS_ZERO)
        elif option == b"COUNT":
            count = amount(argument, "ERR COUNT can't be negative")
        elif option == b"MAXLEN":
            maximum = amount(argument, "ERR MAXLEN can't be negative")
        else:
            raise CommandSyntaxError
    return PositionOptions(rank, count, maximum)


@command("LPOS", -3, Route.READ, "readonly @list", keys=ONE_KEY)
def lpos(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the index of an element: LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]."""
    rank, count, maximum = parse_lpos(args)
    items = list_at(db, args[1])
    found: list[int] = []
    if items is not None:
        size = len(items)
        maximum = min(maximum or size, size)
        if rank > 0:
            within = (index for index in items.indexes_of(args[2], maximum) if index < maximum)
        else:
            matches = items.indexes_of_from_tail(args[2], maximum)
            within = (index for index in matches if index >= size - maximum)
        skip = min(abs(rank) - 1, size)
        wanted = 1 if count is None else min(count or size, size)
        found = list(islice(within, skip, skip + wanted))
    if count is not None:
        return found
    return found[0] if found else None


# -- changing


@command(
    "LSET", 4, Route.WRITE, "write denyoom @list +heavy +plain +chooses", keys=ONE_KEY, key_flags="RW update"
)
def lset(db: Database, args: Args, now_ms: int) -> Reply:
    """Replace an element: LSET key index element."""
    items = list_at(db, args[1])
    if items is None:
        raise CommandError("ERR no such key")
    index = _from_start(integer(args[2]), len(items))
    if index is None:
        if items.expect(args[3]):
            db.publish_event(UNANNOUNCED, args[1])
        raise CommandError("ERR index out of range")
    items.replace(index, args[3])
    db.notify(b"lset", args[1])
    return OK


def parse_linsert(args: Args) -> bool:
    """Parse LINSERT key BEFORE | AFTER pivot element -> after."""
    where = args[2].upper()
    if where not in (b"BEFORE", b"AFTER"):
        raise CommandSyntaxError
    return where == b"AFTER"


@command(
    "LINSERT",
    5,
    Route.WRITE,
    "write denyoom @list +heavy",
    keys=ONE_KEY,
    key_flags="RW insert",
    check=parse_linsert,
)
def linsert(db: Database, args: Args, now_ms: int) -> Reply:
    """Insert an element next to another: LINSERT key (BEFORE | AFTER) pivot element."""
    after = parse_linsert(args)
    items = list_at(db, args[1])
    if items is None:
        return 0
    if items.expect(args[4]):
        db.publish_event(UNANNOUNCED, args[1])  # the pivot may be missing
    if not items.insert(args[3], args[4], after=after):
        return -1
    db.notify(b"linsert", args[1])
    return len(items)


def parse_lrem(args: Args) -> int:
    """Parse LREM key count element -> count."""
    return integer(args[2])


@command(
    "LREM",
    4,
    Route.WRITE,
    "write @list +deletes +heavy +counts_changes +checks_first +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW delete",
    check=parse_lrem,
)
def lrem(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove equal elements and return their number: LREM key count element."""
    count = parse_lrem(args)
    if count < 0:
        signed_count(args[2])
    items = list_at(db, args[1])
    if items is None:
        return 0
    removed = items.remove(args[3], count)
    if removed:
        db.notify(b"lrem", args[1])
        remove_empty(db, args[1], items)
    return removed


def parse_ltrim(args: Args) -> tuple[int, int]:
    """Parse LTRIM key start stop -> (start, stop)."""
    return integer(args[2]), integer(args[3])


@command(
    "LTRIM",
    4,
    Route.WRITE,
    "write @list +deletes +heavy +counts_changes +plain +chooses",
    keys=ONE_KEY,
    key_flags="RW delete",
    check=parse_ltrim,
)
def ltrim(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove all elements outside a range: LTRIM key start stop."""
    start, end = parse_ltrim(args)
    items = list_at(db, args[1])
    if items is not None:
        start, stop = span(start, end, len(items))
        if start == stop:
            db.remove(args[1])
        else:
            items.trim(start, stop)
        db.notify(b"ltrim", args[1])
        if start == stop:
            db.publish_event(b"del", args[1])
    return OK
