"""Streams: add and remove entries. Reading is in `stream_reads`, consumer groups are in `stream_groups`."""

from typing import Final, NamedTuple

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands import fills
from ironkv.state.commands.arguments import INT64_MAX, integer, integer_between
from ironkv.state.commands.streams.stream_ids import (
    IdPattern,
    parse_id,
    parse_ids,
    parse_pattern,
    stream_at,
)
from ironkv.state.commands.table import ONE_KEY, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.tables import encoding_limits
from ironkv.state.types.recent import recent
from ironkv.state.types.stream_blocks import HALF_MAX, ID_MAX, KEEP_REFERENCES, REFERENCES, Cut, Id, id_of
from ironkv.state.types.streams import Stream

ENTRY_MAX: Final = 1 << 30
"""Maximum bytes of an entry's fields and values together (STREAM_LISTPACK_MAX_SIZE)."""

ROUGH_NODES: Final = 100
"""Maximum full nodes that a trim with `~` removes without LIMIT."""
ROUGH_MAX: Final = 1_000_000
ROUGH_UNBOUND: Final = 10_000
"""Maximum entries that a trim with `~` removes if nodes have no size limit."""

INCOMPATIBLE: Final = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"


# -- arguments of XADD and XTRIM


class Trimming(NamedTuple):
    """The options that XADD and XTRIM share."""

    cut: Cut | None
    limit: int | None
    make: bool
    """False for NOMKSTREAM."""
    end: int
    """Index of the first argument after the options."""
    references: bytes = KEEP_REFERENCES

    def limited(self) -> Cut | None:
        """Return what to trim, with its limit. Raises CommandError if LIMIT is not allowed."""
        cut = self.cut
        limit = self.limit
        if limit and cut is None:
            raise CommandError(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            )
        if limit is not None and (cut is None or not cut.roughly):
            raise CommandError("ERR syntax error, LIMIT cannot be used without the special ~ option")
        if cut is None:
            return None
        if limit is None:
            limit = _rough_limit() if cut.roughly else 0
        return Cut(cut.maximum, cut.minimum, cut.roughly, limit, self.references)


def _rough_limit() -> int:
    return min(ROUGH_NODES * encoding_limits.active.stream_entries, ROUGH_MAX) or ROUGH_UNBOUND


_SIGNS: Final = (b"~", b"=")
_MAXLEN: Final = (b"MAXLEN", b"maxlen")


def parse_trimming(args: Args, *, adding: bool) -> Trimming:
    """Parse the options of XADD (`adding`) or of XTRIM. Raises CommandError."""
    cut: Cut | None = None
    limit: int | None = None
    references: bytes | None = None
    make = True
    index = 2
    while index < len(args):
        word = args[index].upper()
        more = index + 1 < len(args)
        if word in (b"MAXLEN", b"MINID") and more:
            if cut is not None:
                raise CommandError(INCOMPATIBLE)
            cut, index = _parse_cut(args, index)
        elif word == b"LIMIT" and more:
            limit = integer(args[index + 1])
            if limit < 0:
                raise CommandError("ERR The LIMIT argument must be >= 0.")
            index += 2
        elif word in REFERENCES and references is None:
            references = word
            index += 1
        elif adding and word == b"NOMKSTREAM":
            make = False
            index += 1
        elif adding:
            break
        else:
            raise CommandSyntaxError
    return Trimming(cut, limit, make, index, references or KEEP_REFERENCES)


@recent(64)
def _parse_limit(sign: bytes, maximum: bytes, _node_entries: int) -> Cut | None:
    """Parse MAXLEN sign maximum, which most requests repeat. The result depends on the size of a node."""
    return parse_trimming([b"", b"", b"MAXLEN", sign, maximum, b"*"], adding=True).limited()


def _parse_cut(args: Args, index: int) -> tuple[Cut, int]:
    """Parse MAXLEN | MINID [= | ~] threshold -> (cut, index of the next argument)."""
    by_length = args[index].upper() == b"MAXLEN"
    has_sign = args[index + 1] in _SIGNS and index + 2 < len(args)
    roughly = has_sign and args[index + 1] == b"~"
    index += 2 if has_sign else 1
    if not by_length:
        return Cut(None, parse_id(args[index]), roughly), index + 1
    maximum = integer(args[index])
    if maximum < 0:
        raise CommandError("ERR The MAXLEN argument must be >= 0.")
    return Cut(maximum, 0, roughly), index + 1


# -- XADD


def parse_xadd(args: Args) -> tuple[Cut | None, bool, IdPattern | None, int]:
    """Parse the arguments of XADD. Raises CommandError.

    The result has four elements: the trimming options or None; whether to create a missing stream, which is
    False with NOMKSTREAM; the requested id, or None for `*`; and the index in `args` of the first field.
    """
    if len(args) % 2:
        if args[2] == b"*":
            return None, True, None, 3
        if args[4] == b"*" and args[2] in _MAXLEN and args[3] not in _SIGNS and len(args) > 5:
            return _parse_limit(b"=", args[3], encoding_limits.active.stream_entries), True, None, 5
    elif args[2] in _MAXLEN and args[3] in _SIGNS and args[5] == b"*" and len(args) > 6:
        return _parse_limit(args[3], args[4], encoding_limits.active.stream_entries), True, None, 6
    options = parse_trimming(args, adding=True)
    index = options.end
    pattern = parse_pattern(args[index]) if index < len(args) and args[index] != b"*" else None
    cut = options.limited()
    index += 1
    if len(args) - index < 2 or (len(args) - index) % 2:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    if pattern == (0, 0):
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    return cut, options.make, pattern, index


def check_xadd(args: Args) -> None:
    """Check the syntax of an XADD, and that its entry has at most `ENTRY_MAX` bytes. Raises CommandError.

    An XADD in a script may skip the size check, because the limit for all writes of a script is already lower
    than `ENTRY_MAX`.
    """
    if sum(map(len, args[parse_xadd(args)[3] :])) > ENTRY_MAX:
        raise CommandError("ERR Elements are too large to be stored")


@command(
    "XADD",
    -5,
    Route.WRITE,
    "write denyoom fast @stream +counts_changes +checks_first +plain +chooses",
    keys=ONE_KEY,
    key_flags="RW update",
    check=check_xadd,
    fills=fills.first_key,
)
def xadd(db: Database, args: Args, now_ms: int) -> Reply:
    """Add an entry and return its id.

    XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [(MAXLEN | MINID) [= | ~] threshold [LIMIT count]]
    (id | *) field value [field value ...]
    """
    cut, make, pattern, index = parse_xadd(args)
    key = args[1]
    stream = stream_at(db, key)
    if stream is None:
        if not make:
            return None
        stream = Stream()
        db.set(key, stream)
    last = stream.last_id
    if last == ID_MAX:
        raise CommandError("ERR The stream has exhausted the last possible ID, unable to add more items")
    if pattern is not None:
        id_ = _id_after(last, pattern)
    elif (id_ := now_ms << 64) <= last:
        id_ = last + 1
    stream.add(id_, args[index:], db.keyspace.feature_level)
    db.notify(b"xadd", key)
    if cut is not None and stream.trim(cut):
        db.publish_event(b"xtrim", key)
    return b"%d-%d" % (id_ >> 64, id_ & HALF_MAX)


def _id_after(last: Id, pattern: IdPattern) -> Id:
    """Return the id that a client has given, completed if it is `ms-*`. Raises CommandError."""
    ms, sequence = pattern
    if sequence is None:
        sequence = (last & HALF_MAX) + 1 if ms == last >> 64 else 0
    if sequence > HALF_MAX or (id_ := id_of(ms, sequence)) <= last:
        raise CommandError("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    return id_


# -- removing


@command(
    "XDEL",
    -3,
    Route.WRITE,
    "write fast @stream +deletes +counts_changes +plain +repeated_by_undo",
    keys=ONE_KEY,
    key_flags="RW delete",
    check=lambda args: parse_ids(args[2:]),
)
def xdel(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove entries and return how many existed: XDEL key id [id ...]."""
    ids = parse_ids(args[2:])
    stream = stream_at(db, args[1])
    removed = 0 if stream is None else sum(map(stream.remove, ids))
    if removed:
        db.notify(b"xdel", args[1])
    return removed


MISSING: Final = -1
DELETED: Final = 1
KEPT: Final = 2
"""The entry stays, because a group has not read or acknowledged it (ACKED)."""


class EntryDeletion(NamedTuple):
    """The arguments that XDELEX and XACKDEL share."""

    references: bytes
    ids: list[Id]


def parse_deletion(words: Args) -> EntryDeletion:
    """Parse [KEEPREF | DELREF | ACKED] IDS numids id [id ...]. The last IDS counts. Raises CommandError."""
    references: bytes | None = None
    lists: list[Args] = []
    index = 0
    while index < len(words):
        option = words[index].upper()
        if option in REFERENCES and references is None:
            references = option
            index += 1
        elif option == b"IDS" and index + 1 < len(words):
            error_text = "ERR Number of IDs must be a positive integer"
            count = integer_between(words[index + 1], 1, INT64_MAX, error_text)
            index = index + 2
            if count > len(words) - index:
                raise CommandError("ERR The `numids` parameter must match the number of arguments")
            lists.append(words[index : index + count])
            index += count
        else:
            raise CommandSyntaxError
    if not lists:
        raise CommandError("ERR IDS option is required")
    return EntryDeletion(references or KEEP_REFERENCES, parse_ids(lists[-1]))


_STATUS: Final = {True: DELETED, False: MISSING, None: KEPT}


def parse_xdelex(args: Args) -> EntryDeletion:
    """Parse the arguments of XDELEX: `xdelex` shows them."""
    return parse_deletion(args[2:])


@command(
    "XDELEX",
    -5,
    Route.WRITE,
    "write fast @stream +deletes",
    keys=ONE_KEY,
    key_flags="RW delete",
    check=parse_xdelex,
)
def xdelex(db: Database, args: Args, now_ms: int) -> Reply:
    """Delete entries from a stream, with a choice of what happens to them in consumer groups.

    XDELEX key [KEEPREF | DELREF | ACKED] (IDS numids id [id ...])

    The reply has a number for each id: 1 if the entry was deleted, -1 if it does not exist, and 2 if it was
    kept, because ACKED was given and a group has not read or acknowledged it yet.
    """
    references, ids = parse_xdelex(args)
    stream = stream_at(db, args[1])
    if stream is None:
        return [MISSING] * len(ids)
    found = [_STATUS[stream.delete(id_, references)] for id_ in ids]
    if DELETED in found:
        db.notify(b"xdel", args[1])
    return found


def parse_xtrim(args: Args) -> Cut:
    """Parse MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]."""
    if len(args) == 5 and args[2] == b"MAXLEN" and args[3] in _SIGNS:
        cut = _parse_limit(args[3], args[4], encoding_limits.active.stream_entries)
    else:
        cut = parse_trimming(args, adding=False).limited()
    if cut is None:
        raise CommandError("ERR syntax error, XTRIM must be called with a trimming strategy")
    return cut


@command(
    "XTRIM",
    -4,
    Route.WRITE,
    "write @stream +deletes +heavy +counts_changes +checks_first +plain +chooses",
    keys=ONE_KEY,
    key_flags="RW delete",
    check=parse_xtrim,
)
def xtrim(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove old entries and return their number.

    XTRIM key ((MAXLEN | MINID) [= | ~] threshold [LIMIT count]) [KEEPREF | DELREF | ACKED]
    """
    cut = parse_xtrim(args)
    stream = stream_at(db, args[1])
    removed = 0 if stream is None else stream.trim(cut)
    if removed:
        db.notify(b"xtrim", args[1])
    return removed


# -- XSETID


class Counters(NamedTuple):
    """The arguments of XSETID."""

    last_id: Id
    added: int | None
    max_deleted: Id
    """Highest id of a deleted entry; 0 leaves the present one."""


def parse_xsetid(args: Args) -> Counters:
    """Parse last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]."""
    last_id = parse_id(args[2])
    added = None
    max_deleted = 0
    words = iter(args[3:])
    for word in words:
        option = word.upper()
        text = next(words, None)
        if option == b"ENTRIESADDED" and text is not None:
            added = integer(text)
            if added < 0:
                raise CommandError("ERR entries_added must be positive")
        elif option == b"MAXDELETEDID" and text is not None:
            max_deleted = parse_id(text)
            if last_id < max_deleted:
                raise CommandError(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id"
                )
        else:
            raise CommandSyntaxError
    return Counters(last_id, added, max_deleted)


@command(
    "XSETID",
    -3,
    Route.WRITE,
    "write denyoom fast @stream +plain",
    keys=ONE_KEY,
    key_flags="RW update",
    check=parse_xsetid,
)
def xsetid(db: Database, args: Args, now_ms: int) -> Reply:
    """Set a stream's counters.

    XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]
    """
    last_id, added, max_deleted = parse_xsetid(args)
    stream = stream_at(db, args[1])
    if stream is None:
        raise CommandError("ERR no such key")
    if last_id < stream.max_deleted:
        raise CommandError("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if last_id < stream.entries.last():
        raise CommandError("ERR The ID specified in XSETID is smaller than the target stream top item")
    if added is not None and added < len(stream):
        raise CommandError(
            "ERR The entries_added specified in XSETID is smaller than the target stream length"
        )
    stream.last_id = last_id
    if added is not None:
        stream.added = added
    if max_deleted:
        stream.max_deleted = max_deleted
    db.notify(b"xsetid", args[1])
    return OK
