"""Consumer groups: XGROUP, XACK, XACKDEL and XPENDING."""

from itertools import islice
from typing import NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.quoting import c_text
from ironkv.resp.replies import NULL_ARRAY, OK, Reply
from ironkv.state.commands.arguments import integer
from ironkv.state.commands.containers import container, wrong_subcommand
from ironkv.state.commands.streams.stream_ids import (
    group_at,
    parse_end,
    parse_id,
    parse_ids,
    parse_start,
    parse_stop,
    stream_at,
)
from ironkv.state.commands.streams.streams import DELETED, KEPT, MISSING, EntryDeletion, parse_deletion
from ironkv.state.commands.table import ONE_KEY, SECOND, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.stream_blocks import Id, id_text
from ironkv.state.types.stream_groups import UNKNOWN, ConsumerGroup
from ironkv.state.types.streams import Stream

container(
    "XGROUP",
    """
CREATE <key> <groupname> <id|$> [option]
    Create a new consumer group. Options are:
    * MKSTREAM
      Create the empty stream if it does not exist.
    * ENTRIESREAD entries_read
      Set the group's entries_read counter (internal use).
CREATECONSUMER <key> <groupname> <consumer>
    Create a new consumer in the specified group.
DELCONSUMER <key> <groupname> <consumer>
    Remove the specified consumer.
DESTROY <key> <groupname>
    Remove the specified group.
SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]
    Set the current group ID and entries_read counter.
""",
    flags="loading stale @stream",
    route=Route.READ,
)


def _stream_of(db: Database, key: bytes) -> Stream:
    stream = stream_at(db, key)
    if stream is None:
        raise CommandError(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use "
            "the MKSTREAM option to create an empty stream automatically."
        )
    return stream


def _group_of(db: Database, key: bytes, name: bytes) -> tuple[Stream, ConsumerGroup]:
    stream = _stream_of(db, key)
    return stream, named_group(stream, key, name)


def named_group(stream: Stream, key: bytes, name: bytes) -> ConsumerGroup:
    """Return a group of an existing stream. Raises CommandError."""
    group = stream.groups.get(name)
    if group is None:
        raise CommandError(f"NOGROUP No such consumer group '{c_text(name)}' for key name '{c_text(key)}'")
    return group


# -- XGROUP CREATE, SETID


class Position(NamedTuple):
    """The position of a group in its stream."""

    last_id: Id | None
    """None for `$`."""
    make: bool
    entries_read: int


def parse_position(args: Args) -> Position:
    """Parse key group id | $ [MKSTREAM] [ENTRIESREAD entries-read]. Only CREATE allows MKSTREAM."""
    creating = args[1].upper() == b"CREATE"
    make = False
    entries_read = UNKNOWN
    words = iter(args[5:])
    for word in words:
        option = word.upper()
        if creating and option == b"MKSTREAM":
            make = True
        elif option == b"ENTRIESREAD" and (text := next(words, None)) is not None:
            entries_read = integer(text)
            if entries_read < 0 and entries_read != UNKNOWN:
                raise CommandError("ERR value for ENTRIESREAD must be positive or -1")
        else:
            raise wrong_subcommand(args)
    if len(args) > (8 if creating else 7):
        raise wrong_subcommand(args)
    if args[4] == b"$":
        return Position(None, make, entries_read)
    # SETID also accepts `-` and `+`.
    return Position(parse_id(args[4]) if creating else parse_end(args[4]), make, entries_read)


def _at_most_all(stream: Stream, entries_read: int) -> int:
    """Limit ENTRIESREAD to the entries that were ever added, so that the lag is not negative."""
    return min(entries_read, stream.added)


@command(
    "XGROUP|CREATE",
    -5,
    Route.WRITE,
    "write denyoom @stream",
    keys=SECOND,
    key_flags="RW insert",
    check=parse_position,
)
def xgroup_create(db: Database, args: Args, now_ms: int) -> Reply:
    """Create a group: XGROUP CREATE key group (id | $) [MKSTREAM] [ENTRIESREAD entries-read]."""
    last_id, make, entries_read = parse_position(args)
    key = args[2]
    name = args[3]
    if make and stream_at(db, key) is None:
        db.set(key, Stream())
    stream = _stream_of(db, key)
    if name in stream.groups:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    stream.add_group(name, stream.last_id if last_id is None else last_id, _at_most_all(stream, entries_read))
    db.notify(b"xgroup-create", key)
    return OK


@command(
    "XGROUP|SETID", -5, Route.WRITE, "write @stream", keys=SECOND, key_flags="RW update", check=parse_position
)
def xgroup_setid(db: Database, args: Args, now_ms: int) -> Reply:
    """Set the position of a group: XGROUP SETID key group (id | $) [ENTRIESREAD entries-read]."""
    last_id, _, entries_read = parse_position(args)
    stream, group = _group_of(db, args[2], args[3])
    group.last_id = stream.last_id if last_id is None else last_id
    group.entries_read = _at_most_all(stream, entries_read)
    db.notify(b"xgroup-setid", args[2])
    return OK


@command(
    "XGROUP|DESTROY", 4, Route.WRITE, "write @stream +deletes +heavy", keys=SECOND, key_flags="RW delete"
)
def xgroup_destroy(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove a group: XGROUP DESTROY key group. Returns 1 if it existed, otherwise 0."""
    if not _stream_of(db, args[2]).remove_group(args[3]):
        return 0
    db.notify(b"xgroup-destroy", args[2])
    return 1


# -- XGROUP CREATECONSUMER, DELCONSUMER


@command("XGROUP|CREATECONSUMER", 5, Route.WRITE, "write denyoom @stream", keys=SECOND, key_flags="RW insert")
def xgroup_createconsumer(db: Database, args: Args, now_ms: int) -> Reply:
    """Create a consumer: XGROUP CREATECONSUMER key group consumer. Returns 1 if it is new, otherwise 0."""
    _, group = _group_of(db, args[2], args[3])
    if args[4] in group.consumers:
        return 0
    group.add_consumer(args[4], now_ms)
    db.notify(b"xgroup-createconsumer", args[2])
    return 1


@command("XGROUP|DELCONSUMER", 5, Route.WRITE, "write @stream +deletes", keys=SECOND, key_flags="RW delete")
def xgroup_delconsumer(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove a consumer: XGROUP DELCONSUMER key group consumer. Returns the number of its pending entries."""
    _, group = _group_of(db, args[2], args[3])
    if args[4] not in group.consumers:
        return 0
    pending = group.remove_consumer(args[4])
    db.notify(b"xgroup-delconsumer", args[2])
    return pending


# -- XACK


@command(
    "XACK",
    -4,
    Route.WRITE,
    "write fast @stream +deletes +plain",
    keys=ONE_KEY,
    key_flags="RW update",
    check=lambda args: parse_ids(args[3:]),
)
def xack(db: Database, args: Args, now_ms: int) -> Reply:
    """Acknowledge entries and return how many were pending: XACK key group id [id ...]."""
    ids = parse_ids(args[3:])
    stream = stream_at(db, args[1])
    group = None if stream is None else stream.groups.get(args[2])
    return 0 if group is None else sum(map(group.release, ids))


def parse_xackdel(args: Args) -> EntryDeletion:
    """Parse the arguments of XACKDEL: `xackdel` shows them."""
    return parse_deletion(args[3:])


@command(
    "XACKDEL",
    -6,
    Route.WRITE,
    "write fast @stream +deletes",
    keys=ONE_KEY,
    key_flags="RW update delete",
    check=parse_xackdel,
)
def xackdel(db: Database, args: Args, now_ms: int) -> Reply:
    """Acknowledge entries for a consumer group, and delete them from the stream.

    XACKDEL key group [KEEPREF | DELREF | ACKED] (IDS numids id [id ...])

    The reply has a number for each id: 1 if the entry was acknowledged and deleted, -1 if it was not pending
    in the group, and 2 if it was acknowledged but kept, because ACKED was given and another group still needs
    it.
    """
    references, ids = parse_xackdel(args)
    stream = stream_at(db, args[1])
    group = None if stream is None else stream.groups.get(args[2])
    if stream is None or group is None:
        return [MISSING] * len(ids)
    length = len(stream)
    found = []
    for id_ in ids:
        if not group.release(id_):
            found.append(MISSING)
        else:
            found.append(KEPT if stream.delete(id_, references) is None else DELETED)
    if len(stream) < length:
        db.notify(b"xdel", args[1])
    return found


# -- XPENDING


class Wanted(NamedTuple):
    """The pending entries that XPENDING returns."""

    first: Id
    last: Id
    maximum: int
    idle_ms: int
    consumer: bytes | None


def _parse_pending(args: Args) -> Wanted | None:
    """Parse [[IDLE min-idle-time] start end count [consumer]]. Raises CommandError.

    Returns None for the summary.
    """
    if len(args) == 3:
        return None
    if not 6 <= len(args) <= 9:
        raise CommandSyntaxError
    index = 3
    idle_ms = 0
    if args[3].upper() == b"IDLE":
        idle_ms = integer(args[4])
        if len(args) < 8:
            raise CommandSyntaxError
        index = 5
    count = integer(args[index + 2])
    first = parse_start(args[index])
    last = parse_stop(args[index + 1])
    # Redis ignores arguments after the consumer.
    return Wanted(first, last, max(0, count), idle_ms, args[index + 3] if index + 3 < len(args) else None)


@command("XPENDING", -3, Route.READ, "readonly @stream", keys=ONE_KEY)
def xpending(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a summary or a list of the pending entries.

    XPENDING key group [[IDLE min-idle-time] start end count [consumer]]
    """
    wanted = _parse_pending(args)
    _, group = group_at(db, args[1], args[2])
    return _summary(group) if wanted is None else _listed(group, wanted, now_ms)


def _summary(group: ConsumerGroup) -> Reply:
    """Return the number of pending entries, their lowest and highest id, and the number for each consumer."""
    if not group.pending:
        return [0, None, None, NULL_ARRAY]
    shares = [[each.name, b"%d" % len(each.ids)] for each in group.in_order() if each.ids]
    return [len(group.pending), *map(id_text, group.pending.ends()), shares]


def _listed(group: ConsumerGroup, wanted: Wanted, now_ms: int) -> Reply:
    """Return each entry's id, consumer, milliseconds since its delivery, and number of deliveries."""
    ids = group.pending
    if wanted.consumer is not None:
        consumer = group.consumers.get(wanted.consumer)
        if consumer is None:
            return []
        ids = consumer.ids
    shown_ids = (
        id_
        for id_ in ids.irange(wanted.first, wanted.last)
        if not wanted.idle_ms or now_ms - group.pending[id_].delivered_ms >= wanted.idle_ms
    )
    found = ((id_, group.pending[id_]) for id_ in islice(shown_ids, wanted.maximum))
    return [
        [id_text(id_), each.consumer.name, max(0, now_ms - each.delivered_ms), each.deliveries]
        for id_, each in found
    ]
