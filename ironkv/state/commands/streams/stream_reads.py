"""The commands that read streams: XLEN, XRANGE, XREVRANGE, XREAD and XREADGROUP.

XREAD and XREADGROUP are split into separate functions, so that only the last one has to be repeated while a
client is blocked. `parse_read` parses the request. For XREAD, `starting_ids` then resolves ids such as `$`,
which must happen only once. Finally, `new_entries` (XREAD) or `deliver` (XREADGROUP) fetches the entries, and
returns None if there are none yet.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.replies import NULL_ARRAY, Keyed, Reply
from ironkv.state.commands.arguments import INT64_MAX, integer, timeout_in_ms
from ironkv.state.commands.reply_future import WouldBlock
from ironkv.state.commands.streams.stream_ids import (
    entry_reply,
    group_at,
    parse_id,
    parse_start,
    parse_stop,
    stream_at,
)
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.stream_blocks import ID_MAX, Id, id_text
from ironkv.state.types.stream_groups import Consumer, ConsumerGroup
from ironkv.state.types.streams import Stream

NEW: Final = ID_MAX
"""Start that stands for `>`."""


@command("XLEN", 2, Route.READ, "readonly fast @stream", keys=ONE_KEY, key_flags="RO")
def xlen(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the number of entries: XLEN key."""
    stream = stream_at(db, args[1])
    return 0 if stream is None else len(stream)


# -- ranges


@command("XRANGE", -4, Route.READ, "readonly @stream", keys=ONE_KEY)
def xrange(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a range of entries: XRANGE key start end [COUNT count]."""
    return _range(db, args, parse_start(args[2]), parse_stop(args[3]), backwards=False)


@command("XREVRANGE", -4, Route.READ, "readonly @stream", keys=ONE_KEY)
def xrevrange(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a range of entries, newest first: XREVRANGE key end start [COUNT count]."""
    return _range(db, args, parse_start(args[3]), parse_stop(args[2]), backwards=True)


def _range(db: Database, args: Args, first: Id, last: Id, *, backwards: bool) -> Reply:
    count = _parse_count(args[4:])
    stream = stream_at(db, args[1])
    if stream is None:
        return []
    if count is not None and count <= 0:
        return NULL_ARRAY
    entries = stream.entries
    found = entries.between_backwards(first, last) if backwards else entries.between(first, last)
    return list(map(entry_reply, islice(found, count)))


def _parse_count(words: Args) -> int | None:
    """Parse [COUNT count]. If it is given twice, the last one counts."""
    count = None
    for index in range(0, len(words), 2):
        if words[index].upper() != b"COUNT" or index + 1 == len(words):
            raise CommandSyntaxError
        count = integer(words[index + 1])
    return count


# -- arguments of XREAD and XREADGROUP


class ReadRequest(NamedTuple):
    """The arguments of XREAD or XREADGROUP."""

    keys: list[bytes]
    ids: list[bytes]
    """One id per key, as the client wrote it."""
    maximum: int | None
    """Maximum entries of each stream; None for all."""
    block_ms: int | None
    """Maximum milliseconds to wait for entries; 0 for no limit, None for not waiting."""
    group: bytes | None
    consumer: bytes
    noack: bool
    claim_ms: int | None = None
    """Minimum idle time of pending entries that are claimed, in ms; None for claiming none."""


def parse_read(args: Args) -> ReadRequest:
    """Parse the arguments of XREAD and XREADGROUP. Raises CommandError.

    [GROUP group consumer] [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK]
    STREAMS key [key ...] id [id ...]
    """
    of_group = args[0].upper() == b"XREADGROUP"
    count = 0
    block_ms = None
    group = None
    consumer = b""
    noack = False
    claim_ms = None
    index = 1
    while True:
        more = len(args) - index - 1
        width = 2
        option = args[index].upper() if more >= 0 else b""
        if option == b"STREAMS" and more:
            break
        if option == b"BLOCK" and more:
            block_ms = timeout_in_ms(args[index + 1])
        elif option == b"COUNT" and more:
            count = integer(args[index + 1])
        elif option == b"GROUP" and more > 1:
            _only_of_group(option, of_group)
            group, consumer = args[index + 1 : index + 3]
            width = 3
        elif option == b"CLAIM" and more:
            _only_of_group(option, of_group)
            claim_ms = _parse_claim(args[index + 1])
        elif option == b"NOACK":
            _only_of_group(option, of_group)
            noack = True
            width = 1
        else:
            raise CommandSyntaxError
        index += width
    keys, ids = _parse_streams(args, index + 1)
    if of_group and group is None:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    return ReadRequest(keys, ids, count if count > 0 else None, block_ms, group, consumer, noack, claim_ms)


def _only_of_group(word: bytes, of_group: bool) -> None:
    if not of_group:
        raise CommandError(
            f"ERR The {word.decode()} option is only supported by XREADGROUP. You called XREAD instead."
        )


def _parse_claim(text: bytes) -> int:
    idle_ms = integer(text, "ERR min-idle-time is not an integer or out of range")
    if idle_ms < 0:
        raise CommandError("ERR min-idle-time must be a positive integer")
    return idle_ms


def _parse_streams(args: Args, index: int) -> tuple[list[bytes], list[bytes]]:
    """Parse key [key ...] id [id ...] -> (keys, ids)."""
    count, odd = divmod(len(args) - index, 2)
    if odd:
        name = args[0].decode().lower()
        allowed = "an ID or '>'" if name == "xreadgroup" else "an ID, '+', or '$'"
        raise CommandError(
            f"ERR Unbalanced '{name}' list of streams: for each stream key {allowed} must be specified."
        )
    return args[index : index + count], args[index + count :]


def find_keys(args: Args) -> list[bytes]:
    """Return the keys even if other arguments are invalid. Raises CommandError."""
    widths = {b"BLOCK": 2, b"COUNT": 2, b"GROUP": 3}
    index = 1
    while index < len(args) and (word := args[index].upper()) != b"STREAMS":
        index += widths.get(word, 1)
    if index >= len(args):
        raise CommandSyntaxError
    return args[index + 1 : index + 1 + (len(args) - index - 1) // 2]


def check_timeout(request: ReadRequest, now_ms: int) -> None:
    """Reject a BLOCK timeout that ends beyond the 64-bit range of times. Raises CommandError."""
    if request.block_ms is not None and request.block_ms > INT64_MAX - now_ms:
        raise CommandError("ERR timeout is out of range")


# -- XREAD


@command(
    "XREAD",
    -4,
    Route.READ,
    "readonly blocking movablekeys @stream",
    key_specs="STREAMS@1 range -1 1 2: RO access",
    find_keys=find_keys,
)
def xread(db: Database, args: Args, now_ms: int) -> Reply:
    """Return new entries of several streams.

    XREAD [COUNT count] [BLOCK milliseconds] (STREAMS key [key ...] id [id ...])
    """
    request = parse_read(args)
    check_timeout(request, now_ms)
    starts = starting_ids(db, request)
    found = new_entries(db, request, starts)
    if found is None and request.block_ms is not None:
        raise WouldBlock((request, starts))
    return NULL_ARRAY if found is None else found


def starting_ids(db: Database, request: ReadRequest) -> list[Id]:
    """Return, for each stream of an XREAD, the id after which entries should be returned.

    `$` becomes the stream's current last id. `+` becomes the id just below that of the last entry, so that
    this entry is returned. Raises CommandError. Like any read, it raises ExpiryNotLogged if a key has expired
    by the clock, but no log entry has reached that time yet.
    """
    starts = []
    for key, text in zip(request.keys, request.ids, strict=True):
        stream = stream_at(db, key)
        if text == b"$":
            starts.append(0 if stream is None else stream.last_id)
        elif text == b"+":
            starts.append(0 if stream is None else stream.entries.last() - 1 if stream else stream.last_id)
        elif text == b">":
            raise CommandError(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
                "<consumer> option."
            )
        else:
            starts.append(parse_id(text))
    return starts


def new_entries(db: Database, request: ReadRequest, starts: list[Id]) -> Keyed | None:
    """Return the entries after these ids, by stream. Raises WrongType, ExpiryNotLogged."""
    found = Keyed()
    for key, start in zip(request.keys, starts, strict=True):
        stream = stream_at(db, key)
        if stream is not None and stream.entries.last() > start:
            entries = islice(stream.entries.between(start + 1, ID_MAX), request.maximum)
            found.append([key, list(map(entry_reply, entries))])
    return found or None


# -- XREADGROUP


def parse_group_read(args: Args) -> tuple[ReadRequest, list[Id]]:
    """Return the request and the ids after which to read. NEW stands for `>`. Raises CommandError."""
    request = parse_read(args)
    return request, list(map(_group_start, request.ids))


def _group_start(text: bytes) -> Id:
    if text == b"$":
        raise CommandError(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this "
            "consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just "
            "return an empty result set."
        )
    if text == b"+":
        raise CommandError(
            "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this "
            "consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would just "
            "return an empty result set."
        )
    return NEW if text == b">" else parse_id(text)


@command(
    "XREADGROUP",
    -7,
    Route.WRITE,
    "write blocking movablekeys @stream +heavy +chooses",
    key_specs="STREAMS@4 range -1 1 2: RO access",
    check=parse_group_read,
    find_keys=find_keys,
)
def xreadgroup(db: Database, args: Args, now_ms: int) -> Reply:
    """Return new or pending entries to a consumer of a group.

    XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK]
    (STREAMS key [key ...] id [id ...])
    """
    request, starts = parse_group_read(args)
    check_timeout(request, now_ms)
    found = deliver(db, request, starts, now_ms)
    return NULL_ARRAY if found is None else found


def deliver(db: Database, request: ReadRequest, starts: list[Id], now_ms: int) -> Keyed | None:
    """Return entries that are new for the group, or pending for the consumer. Raises CommandError."""
    name = request.group
    assert name is not None, "XREADGROUP names a group"
    where = " in XREADGROUP with GROUP option"
    served = [group_at(db, key, name, where) for key in request.keys]
    found = Keyed()
    for key, start, (stream, group) in zip(request.keys, starts, served, strict=True):
        consumer = consumer_of(db, key, group, request.consumer, now_ms)
        if start != NEW:
            found.append([key, _history(stream, group, consumer, start, request.maximum, now_ms)])
        elif request.claim_ms is not None:
            entries = _claim_and_deliver(stream, group, consumer, request, request.claim_ms, now_ms)
            if entries:
                found.append([key, entries])
        elif stream.entries.last() > group.last_id:
            found.append([key, deliver_new(stream, group, consumer, request, now_ms)])
    return found or None


def consumer_of(db: Database, key: bytes, group: ConsumerGroup, name: bytes, now_ms: int) -> Consumer:
    """Return the consumer with this name, and create it if it is new."""
    consumer = group.consumers.get(name)
    if consumer is None:
        consumer = group.add_consumer(name, now_ms)
        db.notify(b"xgroup-createconsumer", key)
    consumer.seen_ms = now_ms
    return consumer


def _claim_and_deliver(
    stream: Stream,
    group: ConsumerGroup,
    consumer: Consumer,
    request: ReadRequest,
    idle_ms: int,
    now_ms: int,
) -> list[Reply]:
    """Serve XREADGROUP with CLAIM: claim entries that are idle for `idle_ms`, and then deliver new ones.

    The entries that have been idle longest come first. Each entry in the reply has two extra elements: the
    milliseconds since its last delivery, and the number of its earlier deliveries. Both are 0 for a new
    entry.
    """
    claimed: list[Reply] = []
    for id_ in islice(idle_entries(stream, group, now_ms - idle_ms), request.maximum):
        pending = group.pending[id_]
        items = stream.entries.get(id_)
        claimed.append([id_text(id_), items, now_ms - pending.delivered_ms, pending.deliveries])
        group.hand_over(id_, pending, consumer)
        pending.deliver_again(now_ms)
        consumer.active_ms = now_ms
    if request.maximum is not None:
        request = request._replace(maximum=request.maximum - len(claimed))
    new = deliver_new(stream, group, consumer, request, now_ms)
    return claimed + [[*entry, 0, 0] for entry in new]


def idle_entries(stream: Stream, group: ConsumerGroup, delivered_ms: int) -> Iterator[Id]:
    """Return the ids of a group's pending entries that were last delivered at or before `delivered_ms`.

    The oldest delivery comes first. Ids of entries that have been deleted from the stream are left out.
    """
    by_delivery = ((each.delivered_ms, id_) for id_, each in group.pending.items())
    idle = sorted(each for each in by_delivery if each[0] <= delivered_ms)
    return (id_ for _, id_ in idle if id_ in stream.entries)


def deliver_new(
    stream: Stream,
    group: ConsumerGroup,
    consumer: Consumer,
    request: ReadRequest,
    now_ms: int,
) -> list[Reply]:
    entries = list(islice(stream.entries.between(group.last_id + 1, ID_MAX), request.maximum))
    for id_, _ in entries:
        stream.pass_on(group, id_)
        if request.noack:
            continue
        pending = group.pending.get(id_)
        if pending is None:
            group.add_pending(id_, consumer, now_ms, 1)
        else:  # XGROUP SETID has set the group back
            group.hand_over(id_, pending, consumer)
            pending.delivered_ms = now_ms
            pending.deliveries = 1
        consumer.active_ms = now_ms
    return list(map(entry_reply, entries))


def _history(
    stream: Stream,
    group: ConsumerGroup,
    consumer: Consumer,
    start: Id,
    maximum: int | None,
    now_ms: int,
) -> Reply:
    """Return the consumer's pending entries. An entry that was deleted from the stream has no fields."""
    found = []
    for id_ in islice(consumer.ids.irange(start + 1), maximum):
        items = stream.entries.get(id_)
        found.append([id_text(id_), NULL_ARRAY if items is None else items])
        if items is not None:
            group.pending[id_].deliver_again(now_ms)
    return found
