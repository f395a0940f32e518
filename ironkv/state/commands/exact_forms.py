"""Exact forms: how an undo repeats the effect of a write that chooses elements, instead of the choice.

Suppose that a queue has the jobs a and b, somebody deletes the queue, and a producer pushes the job c. A
worker's LPOP then gets c. An undo (`cli.offline.undo`) replays these commands without the DEL. If it repeated
the LPOP, it would remove a, which no worker has received, and keep c, which would run twice. So the undo
removes c.

A write with the trait `CHOOSES` has an *exact form*. That is a function which watches the write in a replay
of the cluster's real history, and returns a `Repeat` with the same effect on the same elements. Where the
mistake has made no difference, the `Repeat` must leave the same data as the write itself.

Trims count as choices, although they hand out nothing. A client may have read the elements before, as with
LRANGE and LTRIM in one transaction, and the trim must not cut rescued elements that the client has not seen.
A capped list may therefore be too long after an undo, until the application trims it the next time.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from ironkv.resp.replies import NULL_ARRAY, Reply
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.blocking import parse_blmpop
from ironkv.state.commands.deletion import remove_empty
from ironkv.state.commands.lists.list_elements import lindex, parse_ltrim, span
from ironkv.state.commands.lists.lists import list_at, new_list, parse_lmove, parse_lmpop
from ironkv.state.commands.sets.sets import srem
from ironkv.state.commands.sorted_sets.ranges import parse_zremrangebyrank, parse_zremrangebyscore
from ironkv.state.commands.sorted_sets.sorted_sets import zrem, zset_at
from ironkv.state.commands.streams.stream_claims import parse_xautoclaim, xclaim
from ironkv.state.commands.streams.stream_ids import group_at, parse_id, stream_at
from ironkv.state.commands.streams.stream_reads import ReadRequest, consumer_of, deliver_new, parse_read
from ironkv.state.commands.streams.streams import parse_xadd, parse_xtrim, xadd
from ironkv.state.commands.table import Args
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.lists import List
from ironkv.state.types.stream_blocks import ACKNOWLEDGED, DELETE_REFERENCES, Cut, Id

CHOOSES: Final = OwnTrait("chooses")
"""Trait of a write that selects elements by position, by range or at random. Examples: LPOP, LTRIM, SPOP."""
RESCUED: Final = b"rescued"
"""Consumer that holds the rescued entries of a stream, if their consumer group has read newer ones."""

type Run = Callable[[], Reply]
"""Applies the write that an exact form watches, and returns the reply. Raises CommandError."""
type Repeat = Callable[[Database, int], object]
"""Repeats the effect of a write in a database, at a time in Unix ms. Raises CommandError."""
type ExactForm = Callable[[Database, Args, Run], Repeat | None]
"""Calls `Run` once. The result is None if this request chooses nothing, and can be repeated as it is."""

EXACT_FORMS: Final[dict[str, ExactForm]] = {}
"""Exact forms by the name of the command."""


def exact_form_of[Form: ExactForm](*names: str) -> Callable[[Form], Form]:
    """Return a decorator that registers the exact form of these commands."""

    def register(form: Form) -> Form:
        EXACT_FORMS.update(dict.fromkeys(names, form))
        return form

    return register


def nothing(db: Database, now_ms: int) -> None:
    """Repeat a write that has found no element."""


def _as_write(handler: Callable[[Database, Args, int], Reply], *args: bytes) -> Repeat:
    return lambda db, now_ms: handler(db, [*args], now_ms)


def _elements(reply: Reply) -> list[bytes]:
    """Return the elements in a reply that is a single element, an array or nil."""
    if isinstance(reply, bytes):
        return [reply]
    return reply if isinstance(reply, list) else []


# -- lists


def _take(items: List, element: bytes, *, left: bool) -> bool:
    """Remove an element that a client has taken from one end of a list. Return whether the list had it."""
    if not items:
        return False
    is_at_end = items[0 if left else len(items) - 1] == element
    # Otherwise the rescued backlog lies in front of the element, so the search from the other end is shorter.
    return items.remove(element, 1 if is_at_end == left else -1) > 0


def _remove(key: bytes, from_left: Sequence[bytes], from_right: Sequence[bytes]) -> Repeat:
    """Return the removal of elements from both ends of a list. Each sequence begins with the outermost."""

    def repeat(db: Database, now_ms: int) -> None:
        if (items := list_at(db, key)) is None:
            return
        for element in from_left:
            _take(items, element, left=True)
        for element in from_right:
            _take(items, element, left=False)
        remove_empty(db, key, items)

    return repeat if from_left or from_right else nothing


def _popped(key: bytes, reply: Reply, *, left: bool) -> Repeat:
    return _remove(key, _elements(reply), ()) if left else _remove(key, (), _elements(reply))


@exact_form_of("LPOP", "RPOP")
def _pop(db: Database, args: Args, run: Run) -> Repeat:
    return _popped(args[1], run(), left=args[0].upper() == b"LPOP")


@exact_form_of("BLPOP", "BRPOP")
def _blocking_pop(db: Database, args: Args, run: Run) -> Repeat:
    reply = run()
    return nothing if reply is NULL_ARRAY else _popped(*reply, left=args[0].upper() == b"BLPOP")


@exact_form_of("LMPOP", "BLMPOP")
def _multiple_pop(db: Database, args: Args, run: Run) -> Repeat:
    reply = run()
    _, left, _ = parse_lmpop(args) if args[0].upper() == b"LMPOP" else parse_blmpop(args)
    return nothing if reply is NULL_ARRAY else _popped(*reply, left=left)


def _moved(args: Args, elements: list[bytes], from_left: bool, to_left: bool) -> Repeat:
    """Return the move of `elements`, which are in the order that they have in the destination."""
    _, source, destination, *_ = args

    def repeat(db: Database, now_ms: int) -> None:
        items = list_at(db, source)
        target = list_at(db, destination)
        if items is None:
            return
        is_bulk = args[-1].upper() == b"BULK"
        is_reversed = not from_left if is_bulk else to_left
        order = -1 if is_reversed else 1
        taken = [each for each in elements[::order] if _take(items, each, left=from_left)][::order]
        if not taken:
            return
        if target is None:
            target = new_list(db, destination)
        if to_left:
            target.push_left(taken[::-1])
        else:
            target.push_right(taken)
        remove_empty(db, source, items)

    return repeat if elements else nothing


@exact_form_of("LMOVE", "BLMOVE", "LMOVEM")
def _move(db: Database, args: Args, run: Run) -> Repeat:
    return _moved(args, _elements(run()), *parse_lmove(args[:5]))


@exact_form_of("RPOPLPUSH", "BRPOPLPUSH")
def _move_from_right(db: Database, args: Args, run: Run) -> Repeat:
    return _moved(args, _elements(run()), False, True)


@exact_form_of("LTRIM")
def _trim_list(db: Database, args: Args, run: Run) -> Repeat:
    repeat: Repeat = nothing
    if (items := list_at(db, args[1])) is not None:
        start, stop = span(*parse_ltrim(args), len(items))
        repeat = _remove(args[1], items.range(0, start), items.range(stop, len(items))[::-1])
    run()
    return repeat


@exact_form_of("LSET")
def _replace_element(db: Database, args: Args, run: Run) -> Repeat:
    _, key, position, new = args
    old = lindex(db, args[:3], 0)
    run()

    def repeat(db: Database, now_ms: int) -> None:
        if (items := list_at(db, key)) is None:
            return
        if lindex(db, args[:3], now_ms) == old:
            items.replace(integer(position) % len(items), new)
        elif (index := next(items.indexes_of(old, len(items)), None)) is not None:
            items.replace(index, new)

    return repeat


# -- sets and sorted sets


@exact_form_of("SPOP")
def _pop_members(db: Database, args: Args, run: Run) -> Repeat:
    members = _elements(run())
    return _as_write(srem, b"SREM", args[1], *members) if members else nothing


def _zrem(key: bytes, members: Sequence[bytes]) -> Repeat:
    return _as_write(zrem, b"ZREM", key, *members) if members else nothing


@exact_form_of("ZPOPMIN", "ZPOPMAX")
def _pop_scored(db: Database, args: Args, run: Run) -> Repeat:
    reply = run()
    return _zrem(args[1], reply[:1] if len(args) == 2 else [member for member, _ in reply])


@exact_form_of("BZPOPMIN", "BZPOPMAX")
def _blocking_pop_scored(db: Database, args: Args, run: Run) -> Repeat:
    reply = run()
    return nothing if reply is NULL_ARRAY else _zrem(reply[0], [reply[1]])


@exact_form_of("ZMPOP", "BZMPOP")
def _multiple_pop_scored(db: Database, args: Args, run: Run) -> Repeat:
    reply = run()
    return nothing if reply is NULL_ARRAY else _zrem(reply[0], [member for member, _ in reply[1]])


@exact_form_of("ZREMRANGEBYRANK", "ZREMRANGEBYSCORE")  # a scheduler removes the jobs it has read by score
def _trim_scored(db: Database, args: Args, run: Run) -> Repeat:
    parse = parse_zremrangebyrank if args[0].upper() == b"ZREMRANGEBYRANK" else parse_zremrangebyscore
    members = []
    if (zset := zset_at(db, args[1])) is not None:
        start, stop = parse(args)(zset)
        members = zset.members(start, stop) if start < stop else []
    run()
    return _zrem(args[1], members)


# -- streams


def _trim_stream(db: Database, key: bytes, cut: Cut, run: Run) -> tuple[Reply, Repeat]:
    """Watch a write that may trim a stream. Return the reply, and the removal of the same range of ids."""
    stream = stream_at(db, key)
    first = stream.entries.first() if stream else None
    reply = run()
    if (stream := stream_at(db, key)) is None or (first is None and not isinstance(reply, bytes)):
        return reply, nothing
    lowest = parse_id(reply) if first is None else first
    highest = stream.entries.first() - 1 if stream else stream.last_id

    def repeat(db: Database, now_ms: int) -> None:
        if (stream := stream_at(db, key)) is None:
            return
        for id_, _ in [*stream.entries.between(lowest, highest)]:
            if id_ == stream.entries.first():
                stream.entries.remove(id_)
            else:
                stream.remove(id_)  # this records the gap behind the rescued entries, as XDEL does
            for group in stream.groups.values() if cut.references == DELETE_REFERENCES else ():
                group.release(id_)

    return reply, repeat if lowest <= highest else nothing


@exact_form_of("XTRIM")
def _trim_entries(db: Database, args: Args, run: Run) -> Repeat | None:
    cut = parse_xtrim(args)
    if cut.references == ACKNOWLEDGED:  # this spares all entries that a group still needs
        run()
        return None
    return _trim_stream(db, args[1], cut, run)[1]


@exact_form_of("XADD")
def _add_entry(db: Database, args: Args, run: Run) -> Repeat | None:
    cut, _, _, first_field = parse_xadd(args)
    if cut is None or cut.references == ACKNOWLEDGED:
        return nothing if run() is None else None
    reply, trim = _trim_stream(db, args[1], cut, run)

    def repeat(db: Database, now_ms: int) -> None:
        xadd(db, [*args[:2], *args[first_field - 1 :]], now_ms)
        trim(db, now_ms)

    return nothing if reply is None else repeat


@exact_form_of("XREADGROUP")
def _read_entries(db: Database, args: Args, run: Run) -> Repeat:
    reply = run()
    request = parse_read(args)
    delivered: dict[bytes, list[tuple[Id, bool]]] = {key: [] for key in request.keys}
    for key, entries in () if reply is NULL_ARRAY else reply:
        reads_new = request.ids[request.keys.index(key)] == b">"
        for id_, fields, *claim in entries:  # CLAIM adds an idle time and a count, both 0 for a new entry
            if fields is not NULL_ARRAY:
                delivered[key].append((parse_id(id_), reads_new and not any(claim)))
    return partial(_deliver, request._replace(maximum=1), delivered)


def _deliver(
    request: ReadRequest, delivered: dict[bytes, list[tuple[Id, bool]]], db: Database, now_ms: int
) -> None:
    """Deliver exactly these entries to the consumer of `request`. Each id comes with whether it was new.

    A consumer group has only one position, which must move behind the delivered entries. The group would
    then never read the rescued entries in front of them. So these become pending entries of the consumer
    `RESCUED`, as if that consumer had crashed long ago, and XAUTOCLAIM finds them immediately.
    """
    assert request.group is not None
    for key, ids in delivered.items():
        stream, group = group_at(db, key, request.group)
        consumer = consumer_of(db, key, group, request.consumer, now_ms)
        for id_, is_new in ids:
            if is_new and id_ > group.last_id and id_ in stream.entries:
                for skipped, _ in stream.entries.between(group.last_id + 1, id_ - 1):
                    stream.pass_on(group, skipped)
                    if skipped not in group.pending:
                        group.add_pending(skipped, consumer_of(db, key, group, RESCUED, now_ms), 0, 0)
                deliver_new(stream, group, consumer, request, now_ms)
            elif (pending := group.pending.get(id_)) is not None:
                group.hand_over(id_, pending, consumer)
                pending.deliver_again(now_ms)


@exact_form_of("XAUTOCLAIM")
def _claim_entries(db: Database, args: Args, run: Run) -> Repeat:
    _, claimed, deleted = run()
    if parse_xautoclaim(args).just_ids:
        return _as_write(xclaim, b"XCLAIM", *args[1:4], b"0", *claimed, *deleted, b"JUSTID")
    return _as_write(xclaim, b"XCLAIM", *args[1:4], b"0", *(entry[0] for entry in claimed), *deleted)
