"""The handlers of KEYS and SCAN.

SCAN visits the hash slots in ascending order. Each slot is a dict that keeps its keys in insertion order, and
SCAN walks through it from the newest key to the oldest. The cursor holds the slot, and the number of its keys
that remain to be visited (0 means all):

    cursor = remaining << 14 | slot

For example, a slot holds a, b, c and d, from oldest to newest. A call returns d and c, and leaves `remaining`
= 2. If a is now deleted, the two oldest keys are b and c, so the next call returns c again. A deletion can
thus make SCAN repeat a key, but never skip one. A new key is added at the end, which was already visited. So
SCAN returns every key that exists during the whole iteration, and the server keeps no state between calls.

A dict has no access by position, so each call must step through the slot up to its cursor. If a million keys
share one slot because of a hash tag, a full scan in small steps would take quadratic time. So within a large
slot, a call may return more keys than COUNT asks for, which reduces the number of calls.

In a sharded cluster, the proxy sends each call to the shard that owns the cursor's slot. That shard runs an
internal variant of SCAN (`ROUTED_SCAN`), which stops at the first slot of another shard. Moving a slot to
another shard can reorder its keys, which invalidates `remaining`. So in a sharded cluster, a cursor also has
a *mark*: a number that changes when slots are assigned to other shards. If a cursor arrives with an outdated
mark, the scan of its slot starts again:

    cursor = mark << 40 | remaining << 14 | slot

Such a cursor has at most 53 bits, so clients can hold it in a double. If sharding is disabled during a scan,
the ordinary SCAN receives a cursor with a mark. It reads the mark as the high bits of `remaining`, which is
then larger than the slot, so the scan of that slot starts again too.
"""

from collections.abc import Callable
from copy import copy
from itertools import chain, islice
from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.replies import Reply
from ironkv.state.commands.arguments import cursor, integer
from ironkv.state.commands.patterns import matcher
from ironkv.state.commands.table import TABLE, Args, Route, command
from ironkv.state.keyspace.database import Database, keys_between
from ironkv.state.slots import SLOTS
from ironkv.state.types.values import type_name

SLOT_BITS: Final = 14
MARK_SHIFT: Final = 40
MARKS: Final = 8_191
"""Number of different marks. They have 13 bits, and none is 0."""
COUNT_DEFAULT: Final = 10
SMALL_SLOT: Final = 4_096
"""Keys of a slot through which a call can count in about the time that any request takes."""
SLOT_PAGES: Final = 128
"""Number of calls among which the further keys of a larger slot are divided."""
ENLARGED_MAX: Final = 5_000
"""Most keys that a call returns for that reason. Scripts pass them to `unpack`, which takes 8,000."""


@command("KEYS", 2, Route.READ, "readonly @keyspace @dangerous +on_every_shard +joins_lists")
def keys(db: Database, args: Args, now_ms: int) -> Reply:
    """Return all keys that match a pattern: KEYS pattern."""
    names = chain.from_iterable(map(db.live, db.filled_slots()))
    return [*(names if args[1] == b"*" else filter(matcher(args[1]), names))]


class ScanOptions(NamedTuple):
    """The options of SCAN, SSCAN, HSCAN and ZSCAN."""

    maximum: int = COUNT_DEFAULT
    matches: Callable[[bytes], object] | None = None
    type_name: bytes | None = None


def parse_scan(words: list[bytes], *, types: bool = False) -> ScanOptions:
    """Parse [MATCH pattern] [COUNT count] [TYPE type]. `types` allows TYPE. Raises CommandError."""
    maximum = COUNT_DEFAULT
    matches = None
    wanted_type = None
    if len(words) % 2:
        # Only the last option lacks its argument, and an error in an earlier option comes first.
        parse_scan(words[:-1], types=types)
        raise CommandSyntaxError
    for option, argument in zip(words[::2], words[1::2], strict=True):
        name = option.upper()
        if name == b"COUNT":
            maximum = integer(argument)
            if maximum < 1:
                raise CommandSyntaxError
        elif name == b"MATCH":
            matches = None if argument == b"*" else matcher(argument)
        elif name == b"TYPE" and types:
            wanted_type = argument.lower()
        else:
            raise CommandSyntaxError
    return ScanOptions(maximum, matches, wanted_type)


def split_flag(words: list[bytes], flag: bytes) -> tuple[list[bytes], bool]:
    """Return the options without `flag`, which has no argument, and whether it was there."""
    others: list[bytes] = []
    rest = iter(words)
    for word in rest:
        if word.upper() != flag:
            others += word, *islice(rest, 1)
    return others, len(others) < len(words)


@command("SCAN", -2, Route.READ, "readonly @keyspace +on_every_shard +returns_cursor")
def scan(db: Database, args: Args, now_ms: int) -> Reply:
    """Return some keys and the next cursor: SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]."""
    start = cursor(args[1])
    options = parse_scan(args[2:], types=True)
    following, found = walk(db, start, options.maximum)
    return _scan_reply(db, options, following, found)


def routed_scan(db: Database, args: Args, now_ms: int) -> Reply:
    """Run a SCAN that comes from the proxy. Stop before the first slot that this shard does not serve."""
    sharding = db.keyspace.slot_ownership
    if sharding is None:
        return scan(db, args, now_ms)
    mark = sharding.version % MARKS + 1
    given_mark, start = divmod(cursor(args[1]), 1 << MARK_SHIFT)
    options = parse_scan(args[2:], types=True)
    slot = start % SLOTS
    if not sharding.served[slot]:
        return sharding.refusal(slot)
    if given_mark != mark:
        start = slot
    end = (sharding.served + b"\0").index(0, slot)
    following, found = walk(db, start, options.maximum, end)
    if following >= SLOTS:
        following |= mark << MARK_SHIFT
    return _scan_reply(db, options, following, found)


ROUTED_SCAN: Final = copy(TABLE[b"SCAN"])
"""The SCAN command with `routed_scan` as its handler. The slot gate uses it for the links of proxies."""
ROUTED_SCAN.handler = routed_scan


def slot_of_cursor(word: bytes) -> int:
    """Return the slot at which a SCAN continues; 0 for an invalid cursor, which any shard can refuse."""
    try:
        return cursor(word) % SLOTS
    except CommandError:
        return 0


def _scan_reply(db: Database, options: ScanOptions, following: int, found: list[bytes]) -> Reply:
    matches = options.matches
    wanted = options.type_name
    if matches is not None:
        found = list(filter(matches, found))
    names = list(filter(db.lives, found))
    if wanted is not None:
        # The names of modules' types have capital letters, and Redis ignores the case.
        names = [key for key in names if type_name(db.find(key, True)).lower() == wanted]
    return [b"%d" % following, names]


def walk(db: Database, start: int, maximum: int, end: int = SLOTS) -> tuple[int, list[bytes]]:
    """Return the next cursor and about `maximum` keys of the slots before `end`, expired ones among them."""
    slot = start & (SLOTS - 1)
    remaining = start >> SLOT_BITS
    found: list[bytes] = []
    owned = db.owned
    by_slot = db.values
    while slot < end:
        if (values := by_slot[slot]) and owned[slot]:
            size = len(values)
            left = min(remaining or size, size)
            if remaining:
                maximum = max(maximum, min((size - SMALL_SLOT) // SLOT_PAGES, ENLARGED_MAX))
            take = min(left, maximum - len(found))
            found += keys_between(values, left - take, left)
            if left > take:
                return (left - take) << SLOT_BITS | slot, found
            if len(found) >= maximum:
                return (slot + 1) % SLOTS, found
        slot = slot + 1
        remaining = 0
    return slot % SLOTS, found
