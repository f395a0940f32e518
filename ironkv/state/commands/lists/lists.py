"""Lists: push, pop and move elements. Other commands for elements are in `list_elements`."""

from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError, WrongType
from ironkv.resp.replies import NULL_ARRAY, Reply
from ironkv.state.commands import fills
from ironkv.state.commands.arguments import INT64_MAX, integer_between
from ironkv.state.commands.deletion import remove_empty
from ironkv.state.commands.numkeys import amount, numbered_keys, parse_mpop
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.lists import List

FROM_TO: Final = (1, 2, 1)
ENDS: Final = (b"LEFT", b"RIGHT")


def list_at(db: Database, key: bytes) -> List | None:
    """Return the live list at `key`, or None. Raises WrongType, ExpiryNotLogged."""
    value = db.find(key)
    if value is None or type(value) is List:
        return value
    raise WrongType


# -- pushing


@command(
    "LPUSH",
    -3,
    Route.WRITE,
    "write denyoom fast @list +plain",
    keys=ONE_KEY,
    key_flags="RW insert",
    fills=fills.pushed,
)
def lpush(db: Database, args: Args, now_ms: int) -> Reply:
    """Add elements at the head and return the new length: LPUSH key element [element ...]."""
    items = list_at(db, args[1])
    return _push(db, args, new_list(db, args[1]) if items is None else items, left=True)


@command(
    "RPUSH",
    -3,
    Route.WRITE,
    "write denyoom fast @list +plain",
    keys=ONE_KEY,
    key_flags="RW insert",
    fills=fills.pushed,
)
def rpush(db: Database, args: Args, now_ms: int) -> Reply:
    """Add elements at the tail and return the new length: RPUSH key element [element ...]."""
    items = list_at(db, args[1])
    return _push(db, args, new_list(db, args[1]) if items is None else items, left=False)


@command(
    "LPUSHX",
    -3,
    Route.WRITE,
    "write denyoom fast @list +counts_changes +plain",
    keys=ONE_KEY,
    key_flags="RW insert",
)
def lpushx(db: Database, args: Args, now_ms: int) -> Reply:
    """Add elements at the head if the list exists: LPUSHX key element [element ...]."""
    items = list_at(db, args[1])
    return 0 if items is None else _push(db, args, items, left=True)


@command(
    "RPUSHX",
    -3,
    Route.WRITE,
    "write denyoom fast @list +counts_changes +plain",
    keys=ONE_KEY,
    key_flags="RW insert",
)
def rpushx(db: Database, args: Args, now_ms: int) -> Reply:
    """Add elements at the tail if the list exists: RPUSHX key element [element ...]."""
    items = list_at(db, args[1])
    return 0 if items is None else _push(db, args, items, left=False)


def _push(db: Database, args: Args, items: List, *, left: bool) -> int:
    if left:
        items.push_left(args[2:])
    else:
        items.push_right(args[2:])
    if db.keyspace.observers.want_keys:
        db.notify(b"lpush" if left else b"rpush", args[1])
    else:
        db.keyspace.counters.changes += 1
    return len(items)


def new_list(db: Database, key: bytes) -> List:
    items = List()
    db.set(key, items)
    return items


# -- popping


def parse_pop(args: Args) -> int | None:
    """Parse LPOP key [count] -> count."""
    if len(args) > 3:
        name = args[0].decode().lower()
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    return amount(args[2]) if len(args) == 3 else None


@command(
    "LPOP",
    -2,
    Route.WRITE,
    "write fast @list +deletes +heavy +counts_changes +plain +chooses",
    keys=ONE_KEY,
    key_flags="RW access delete",
    check=parse_pop,
    unchecked_size=2,
)
def lpop(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove elements from the head and return them: LPOP key [count]."""
    return _pop(db, args, left=True)


@command(
    "RPOP",
    -2,
    Route.WRITE,
    "write fast @list +deletes +heavy +counts_changes +plain +chooses",
    keys=ONE_KEY,
    key_flags="RW access delete",
    check=parse_pop,
    unchecked_size=2,
)
def rpop(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove elements from the tail and return them: RPOP key [count]."""
    return _pop(db, args, left=False)


def _pop(db: Database, args: Args, *, left: bool) -> Reply:
    count = None if len(args) == 2 else parse_pop(args)
    key = args[1]
    items = list_at(db, key)
    if items is None:
        return None if count is None else NULL_ARRAY
    taken = take(db, key, items, 1 if count is None else count, left=left)
    return taken[0] if count is None else taken


def take(db: Database, key: bytes, items: List, count: int, *, left: bool) -> list[bytes]:
    """Remove up to `count` elements and return them. An empty list is removed, too."""
    taken = items.take_left(count) if left else items.take_right(count)
    if taken:
        _notify_pop(db, key, items, left=left)
    return taken


def _notify_pop(db: Database, key: bytes, items: List, *, left: bool) -> None:
    if db.keyspace.observers.want_keys:
        db.notify(b"lpop" if left else b"rpop", key)
    else:
        db.keyspace.counters.changes += 1
    remove_empty(db, key, items)


def parse_lmpop(args: Args) -> tuple[list[bytes], bool, int]:
    """Parse LMPOP numkeys key [key ...] LEFT | RIGHT [COUNT count] -> (keys, left, count)."""
    return parse_mpop(args, ENDS)


@command(
    "LMPOP",
    -4,
    Route.WRITE,
    "write movablekeys @list +deletes +heavy +counts_changes +plain +chooses",
    key_specs="1 keynum 0 1 1: RW access delete",
    check=parse_lmpop,
    find_keys=numbered_keys(1),
)
def lmpop(db: Database, args: Args, now_ms: int) -> Reply:
    """Pop elements from the first list that exists.

    LMPOP numkeys key [key ...] (LEFT | RIGHT) [COUNT count]
    """
    keys, left, count = parse_lmpop(args)
    for key in keys:
        items = list_at(db, key)
        if items is not None:
            return [key, take(db, key, items, count, left=left)]
    return NULL_ARRAY


def parse_lmove(args: Args) -> tuple[bool, bool]:
    """Parse LMOVE source destination LEFT | RIGHT LEFT | RIGHT -> (from the left, to the left)."""
    ends = [word.upper() for word in args[3:]]
    if not all(end in ENDS for end in ends):
        raise CommandSyntaxError
    return ends[0] == b"LEFT", ends[1] == b"LEFT"


@command(
    "LMOVE",
    5,
    Route.WRITE,
    "write denyoom @list +counts_changes +plain +chooses",
    keys=FROM_TO,
    key_specs="1 range 0 1 0: RW access delete; 2 range 0 1 0: RW insert",
    check=parse_lmove,
    fills=fills.second_key,
)
def lmove(db: Database, args: Args, now_ms: int) -> Reply:
    """Move an element to another list: LMOVE source destination (LEFT | RIGHT) (LEFT | RIGHT)."""
    from_left, to_left = parse_lmove(args)
    return move(db, args[1], args[2], from_left, to_left)


class MoveRequest(NamedTuple):
    """The arguments of LMOVEM, without the keys."""

    from_left: bool
    to_left: bool
    maximum: int
    is_exact: bool
    """Whether to move nothing if there are fewer elements."""
    one_by_one: bool


def parse_lmovem(args: Args) -> MoveRequest:
    """Parse the arguments of LMOVEM: `lmovem` shows them. Raises CommandError."""
    ends = parse_lmove(args[:5])
    if len(args) == 5:
        return MoveRequest(*ends, 1, False, True)
    if len(args) != 8:
        raise CommandSyntaxError
    selector = args[5].upper()
    order = args[7].upper()
    if selector not in (b"COUNT", b"EXACTLY") or order not in (b"OBO", b"BULK"):
        raise CommandSyntaxError
    count = integer_between(args[6], 1, INT64_MAX, "ERR count should be greater than 0")
    return MoveRequest(*ends, count, selector == b"EXACTLY", order == b"OBO")


@command(
    "LMOVEM",
    -5,
    Route.WRITE,
    "write denyoom @list +heavy +chooses",
    keys=FROM_TO,
    key_specs="1 range 0 1 0: RW access delete; 2 range 0 1 0: RW insert",
    check=parse_lmovem,
    fills=fills.second_key,
)
def lmovem(db: Database, args: Args, now_ms: int) -> Reply:
    """Move several elements to another list, and return them in the order that they have there.

    LMOVEM source destination (LEFT | RIGHT) (LEFT | RIGHT) [(COUNT count | EXACTLY count) (OBO | BULK)]

    COUNT moves up to `count` elements, and EXACTLY moves nothing if there are fewer. OBO moves the elements
    one by one, like repeated calls of LMOVE. BULK keeps the order that they had in the source.
    """
    request = parse_lmovem(args)
    items = list_at(db, args[1])
    if items is None or (request.is_exact and len(items) < request.maximum):
        return None if request.is_exact else []
    target = list_at(db, args[2])
    taken = items.take_left(request.maximum) if request.from_left else items.take_right(request.maximum)
    if target is None:
        target = new_list(db, args[2])
    # Elements from the right are taken last first, and `push_left` puts the last one first.
    if request.from_left is request.to_left and not request.one_by_one:
        taken.reverse()
    if request.to_left:
        target.push_left(taken)
    else:
        target.push_right(taken)
    db.publish_event(b"lpush" if request.to_left else b"rpush", args[2])
    _notify_pop(db, args[1], items, left=request.from_left)
    return taken[::-1] if request.to_left else taken


@command(
    "RPOPLPUSH",
    3,
    Route.WRITE,
    "write denyoom @list +counts_changes +plain +chooses",
    keys=FROM_TO,
    key_specs="1 range 0 1 0: RW access delete; 2 range 0 1 0: RW insert",
    fills=fills.second_key,
)
def rpoplpush(db: Database, args: Args, now_ms: int) -> Reply:
    """Move the last element to the head of another list: RPOPLPUSH source destination."""
    return move(db, args[1], args[2], False, True)


def move(db: Database, source: bytes, destination: bytes, from_left: bool, to_left: bool) -> Reply:
    items = list_at(db, source)
    if items is None:
        return None
    target = list_at(db, destination)
    taken = items.take_left(1) if from_left else items.take_right(1)
    if target is None:
        target = new_list(db, destination)
    if to_left:
        target.push_left(taken)
    else:
        target.push_right(taken)
    db.publish_event(b"lpush" if to_left else b"rpush", destination)
    _notify_pop(db, source, items, left=from_left)
    return taken[0]
