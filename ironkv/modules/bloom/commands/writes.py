"""Write commands for Bloom filters: BF.RESERVE, BF.ADD, BF.MADD, BF.INSERT and BF.LOADCHUNK.

A request of a few bytes can allocate hundreds of megabytes. So each write first computes the filter's
resulting *layout*, which gives the sizes of its sub-filters without allocating them. The leader uses the same
calculation (`allocation_of`) to check that there is enough memory before it runs the write.
"""

from collections.abc import Callable
from functools import partial

from ironkv.errors import CommandError
from ironkv.modules.bloom.commands.options import Insertion, parse_add, parse_insert, parse_reserve
from ironkv.modules.bloom.commands.reads import NOT_FOUND, find_filter
from ironkv.modules.bloom.state.bloom_filter import BloomFilter, layout_after, memory_of
from ironkv.modules.bloom.state.layout import Layout
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.costs.model import FREE, Cost
from ironkv.state.commands.table import ONE_KEY, Args, Check, Handler, Route, allocation_of, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.tables.feature_level import BLOOM_FILTERS


def _write[F: Handler](
    name: str, arity: int, check: Check | None = None, *, flags: str = "", key_flags: str = "RW insert"
) -> Callable[[F], F]:
    """Declare a write command."""
    flags = f"write denyoom @write @bloom +counts_changes {flags}"
    return command(
        name, arity, Route.WRITE, flags, keys=ONE_KEY, key_flags=key_flags, check=check, level=BLOOM_FILTERS
    )


# -- creating a filter


@_write("BF.RESERVE", -4, parse_reserve, flags="@fast")
def bf_reserve(db: Database, args: Args, now_ms: int) -> Reply:
    """Create an empty filter: BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]."""
    options = parse_reserve(args)
    key = args[1]
    if find_filter(db, key) is not None:
        raise CommandError("ERR item exists")
    db.set(key, BloomFilter.allocated(options.layout()))
    db.notify(b"bf.reserve", key)
    return OK


@allocation_of("BF.RESERVE")
def _reserved(db: Database, args: Args) -> Cost:
    if db.look_at(args[1]) is not None:
        return FREE
    return Cost(0, memory_of(parse_reserve(args).layout()))


# -- adding items


@_write("BF.ADD", 3, flags="+accumulates")
def bf_add(db: Database, args: Args, now_ms: int) -> Reply:
    """Add an item, and return whether it is new: BF.ADD key item.

    If a non-scaling filter is full, the error is returned as the reply instead of being raised. Redis
    replicates such a failed BF.ADD anyway, so it can arrive during a migration from Redis, where a raised
    error would stop the migration.
    """
    return _insert(db, args[1], parse_add(args))[0]


@_write("BF.MADD", -3, flags="+accumulates")
def bf_madd(db: Database, args: Args, now_ms: int) -> Reply:
    """Add items, and return for each whether it is new: BF.MADD key item [item ...]."""
    return _insert(db, args[1], parse_add(args))


@_write("BF.INSERT", -4, parse_insert, flags="+accumulates")
def bf_insert(db: Database, args: Args, now_ms: int) -> Reply:
    """Add items, with options for a new filter.

    BF.INSERT key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING]
        ITEMS item [item ...]
    """
    return _insert(db, args[1], parse_insert(args))


def _first_layout(present: BloomFilter | None, insertion: Insertion) -> Layout:
    """Return the layout of the present filter, or else that of a new one. Raises CommandError."""
    if present is not None:
        return present.layout
    if insertion.options is None:
        raise CommandError(NOT_FOUND)
    return insertion.options.layout()


def _insert(db: Database, key: bytes, insertion: Insertion) -> list[Reply]:
    """Add items, and return a reply for each. At a full filter, the replies end with an error."""
    bloom = find_filter(db, key)
    layout = _first_layout(bloom, insertion)
    layout_after(layout, insertion.items, bloom)  # a limit must be found before the first change
    if bloom is None:
        bloom = BloomFilter.allocated(layout)
        db.set(key, bloom)
    replies: list[Reply] = []
    for item in insertion.items:
        is_new = bloom.add(item)
        if is_new is None:
            replies.append(CommandError("ERR non scaling filter is full"))
            break
        replies.append(is_new)
    if True in replies:
        db.notify(b"bf.add", key)
    return replies


def _inserted(parse: Callable[[Args], Insertion], db: Database, args: Args) -> Cost:
    """Return the memory of a new filter, and of the layers that the items may add."""
    present = db.look_at(args[1])
    if present is not None and type(present) is not BloomFilter:
        return FREE
    insertion = parse(args)
    layout = _first_layout(present, insertion)
    before = 0 if present is None else memory_of(layout)
    return Cost(0, memory_of(layout_after(layout, insertion.items, present)) - before)


allocation_of("BF.ADD", "BF.MADD")(partial(_inserted, parse_add))
allocation_of("BF.INSERT")(partial(_inserted, parse_insert))


# -- loading chunks


def _parse_iterator(args: Args) -> int:
    return integer(args[2], "ERR Second argument must be numeric")


def _parse_header(header: bytes) -> Layout:
    try:
        return Layout.from_header(header)
    except Corrupt:
        raise CommandError("ERR received bad data") from None


@_write("BF.LOADCHUNK", 4, _parse_iterator, key_flags="RW update")
def bf_loadchunk(db: Database, args: Args, now_ms: int) -> Reply:
    """Store a chunk from BF.SCANDUMP: BF.LOADCHUNK key iterator data.

    The first call has iterator 1, and creates the filter from the header in `data`. In each later call,
    `data` is a part of the filter's bits, and `iterator - 1` is the byte offset at which that part ends.
    """
    _, key, _, chunk = args
    iterator = _parse_iterator(args)
    bloom = find_filter(db, key)
    if bloom is not None:
        bloom.bits.write(_start_of_chunk(bloom.layout, iterator, len(chunk)), chunk)
    elif iterator == 1:
        db.set(key, BloomFilter.allocated(_parse_header(chunk)))
    else:
        raise CommandError(NOT_FOUND)
    db.notify(b"bf.loadchunk", key)
    return OK


def _start_of_chunk(layout: Layout, iterator: int, size: int) -> int:
    """Return the offset of a chunk of `size` bytes. Raises CommandError unless it lies within one layer."""
    if iterator < max(1, size):
        raise CommandError("ERR received bad data")
    start = iterator - 1 - size
    layer = layout.layer_at(start)
    if layer is None:
        raise CommandError("ERR invalid offset - no link found")
    if start + size > layer.end:
        raise CommandError("ERR invalid chunk - Too big for current filter")
    return start


@allocation_of("BF.LOADCHUNK")
def _loaded(db: Database, args: Args) -> Cost:
    if db.look_at(args[1]) is not None or _parse_iterator(args) != 1:
        return FREE
    return Cost(0, memory_of(_parse_header(args[3])))
