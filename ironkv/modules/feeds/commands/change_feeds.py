"""CHANGEFEED: creates, drops and lists change feeds (docs/change-feed.md).

A change feed appends a *record* to a stream for each change of certain keys. Its *rule* says which keys and
which stream. Each record holds the id of the previous record in the field `prev`, so that a reader can detect
missed records.

CREATE and DROP are always the last command of their Raft log entry, so the rules never change between two
writes of one entry. The code that makes the records therefore needs to read the rules only once per entry.
"""

from collections.abc import Collection
from typing import Final

from ironkv.errors import CommandError, CommandSyntaxError
from ironkv.modules.feeds.state.change_feeds import (
    FEEDS,
    NAME_MAX,
    PREFIXES_MAX,
    RULES_MAX,
    VALUES_MAX,
    ChangeFeed,
    ChangeFeeds,
    FeedRule,
    is_within_slot,
)
from ironkv.resp.keyspace_events import SIDE_EVENTS
from ironkv.resp.quoting import c_text
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.arguments import INT64_MAX, integer_between
from ironkv.state.commands.containers import container
from ironkv.state.commands.slot_checks import refuse_with_shards
from ironkv.state.commands.streams.stream_ids import stream_at
from ironkv.state.commands.table import SECOND, Args, Route, command
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.tables.views import SlotOwnership
from ironkv.state.types.stream_blocks import ID_MAX, id_of, id_text
from ironkv.state.types.streams import Stream
from ironkv.state.types.value_types import CLASS_OF

FLUSH: Final = b"flush"
"""Event of the record that stands for FLUSHDB or FLUSHALL. Every rule records it, whatever its EVENTS are."""

_OPTIONS: Final = (b"PREFIX", b"MAXLEN", b"VALUES", b"EVENTS")
_CHANGES_RULES: Final = "write admin noscript no_multi +ends_entry +audited +audits_arguments"
"""Flags of CREATE and DROP. With `@stream`, a user limited to streams could read any key through a feed."""

container(
    "CHANGEFEED",
    """
CREATE <stream> PREFIX <prefix> [PREFIX <prefix> ...] MAXLEN <count> [option ...]
    Record each change of a key with one of these prefixes in a stream. Options are:
    * VALUES <bytes>
      Include strings, hashes and JSON documents up to this size.
    * EVENTS <name> [<name> ...]
      Record only changes with one of these keyspace events.
DROP <stream>
    Stop recording changes. The stream is not deleted.
LIST
    Return the change feeds of all databases, each with the id of its last record.
""",
    flags="loading stale @stream",
    route=Route.READ,
)


def parse_rule(args: Args, database: int = 0) -> FeedRule:
    """Parse the arguments of CHANGEFEED CREATE, whose options may come in any order. Raises CommandError."""
    prefixes: set[bytes] = set()
    maxlen = value_bytes = None
    events: set[bytes] = set()
    at = 3
    while at < len(args):
        option = args[at].upper()
        if at + 1 == len(args):
            raise CommandSyntaxError
        word = args[at + 1]
        at += 2
        if option == b"PREFIX":
            prefixes.add(word)
        elif option == b"MAXLEN" and maxlen is None:
            maxlen = integer_between(word, 1, INT64_MAX, "ERR MAXLEN must be a positive integer")
        elif option == b"VALUES" and value_bytes is None:
            error_text = f"ERR VALUES must be a number of bytes from 0 to {VALUES_MAX}"
            value_bytes = integer_between(word, 0, VALUES_MAX, error_text)
        elif option == b"EVENTS" and not events:
            events.add(_event(word))
            while at < len(args) and args[at].upper() not in _OPTIONS:
                events.add(_event(args[at]))
                at += 1
        else:
            raise CommandSyntaxError
    _check_names(args[2], prefixes)
    if maxlen is None:
        raise CommandError("ERR a change feed needs MAXLEN, the number of records that its stream keeps")
    return FeedRule(
        database, args[2], tuple(sorted(prefixes)), maxlen, value_bytes or 0, tuple(sorted(events))
    )


def _event(word: bytes) -> bytes:
    """Return the name of an event that records may have. Raises CommandError."""
    name = word.lower()
    if name != FLUSH and (name not in CLASS_OF or name in SIDE_EVENTS):
        raise CommandError(
            f"ERR no record has the event '{c_text(word[:128])}': EVENTS takes the names of keyspace "
            "notifications, such as set, del or expired"
        )
    return name


def _check_names(stream: bytes, prefixes: Collection[bytes]) -> None:
    if not prefixes:
        raise CommandError("ERR a change feed needs a PREFIX. The empty prefix matches all keys")
    if len(prefixes) > PREFIXES_MAX:
        raise CommandError(f"ERR a change feed may have at most {PREFIXES_MAX} prefixes")
    if max(map(len, (stream, *prefixes))) > NAME_MAX:
        raise CommandError(f"ERR the stream's name and each prefix may have at most {NAME_MAX} bytes")


def _create_on_shard(args: Args) -> CommandError | None:
    """Return an error unless all keys of a rule are in one slot."""
    rule = parse_rule(args)
    if is_within_slot(rule.stream, rule.prefixes):
        return None
    return CommandError(
        "ERR with shards, each prefix must contain the hash tag of the stream, as in "
        "CHANGEFEED CREATE changes:{shop} PREFIX {shop}:"
    )


@command(
    "CHANGEFEED|CREATE",
    -4,
    Route.WRITE,
    f"{_CHANGES_RULES} denyoom +reads_all_keys",
    keys=SECOND,
    key_flags="RW update",
    check=parse_rule,
    shard_refusal=_create_on_shard,
)
def changefeed_create(db: Database, args: Args, now_ms: int) -> Reply:
    """Start recording the changes of keys in the selected database, and create the stream if it is missing.

    CHANGEFEED CREATE stream PREFIX prefix [PREFIX prefix ...] MAXLEN count [VALUES bytes]
    [EVENTS name [name ...]]

    Return OK, also if the same rule already exists. Raises CommandError if the stream has a different rule.
    """
    keyspace = db.keyspace
    rule = parse_rule(args, db.index)
    feeds = FEEDS.of(keyspace)
    existing = feeds.by_stream.get((db.index, rule.stream))
    if existing is not None:
        if existing.rule != rule:
            raise CommandError("ERR this stream has a different rule: end it with CHANGEFEED DROP first")
        return OK
    if len(feeds.by_stream) >= RULES_MAX:
        raise CommandError(f"ERR there are {RULES_MAX} change feeds already, which is the maximum")
    refuse_with_shards(db, _create_on_shard, args)
    if keyspace.slot_ownership is not None:
        _check_slot(keyspace.slot_ownership, rule)
    stream = stream_at(db, rule.stream)
    last_id = _start_of_chain(stream, now_ms)
    # The rule comes first. Otherwise another rule would record the new stream as an ordinary key.
    keyspace.tables.replace(FEEDS, ChangeFeeds([*feeds, ChangeFeed(rule, last_id)]))
    if stream is None:
        stream = Stream()
        db.set(rule.stream, stream)
    stream.last_id = last_id
    db.notify(b"xsetid", rule.stream)
    return OK


def _check_slot(ownership: SlotOwnership, rule: FeedRule) -> None:
    """Raise CommandError if the hash slot of the rule's stream is part of a move to another shard.

    While a slot is being copied, a changed key is sent again only if a write command has named that key. No
    command names the feed's stream when a record is appended, so the move would lose records.

    This check runs when the CREATE is applied. When the leader accepts the CREATE, the log entry that starts
    the move may not have been applied yet.
    """
    if (move_id := ownership.move_of(rule.slot)) is not None:
        raise CommandError(f"TRYAGAIN slot {rule.slot} is part of move {move_id}: wait, or cancel it")


def _start_of_chain(stream: Stream | None, now_ms: int) -> int:
    """Return a fresh stream id that the first record of a new rule will name as its `prev`.

    No record has this id, which creates a deliberate gap. Suppose that a feed is dropped and created again on
    the same stream. If the new records continued from the stream's last id, a reader would never learn that
    it has missed the changes in between. The id is above the stream's last id, and also above any id of the
    current millisecond, in case the stream was deleted as well.

    Raises CommandError if the stream has used up its ids.
    """
    last_id = 0 if stream is None else stream.last_id
    if last_id == ID_MAX:
        raise CommandError("ERR The stream has exhausted the last possible ID, unable to add more items")
    return max(id_of(now_ms + 1, 0), last_id + 1)


@command(
    "CHANGEFEED|DROP",
    3,
    Route.WRITE,
    f"{_CHANGES_RULES} +deletes",
    keys=SECOND,
    key_flags="RW update",
)
def changefeed_drop(db: Database, args: Args, now_ms: int) -> Reply:
    """Drop a rule of the selected database: CHANGEFEED DROP stream. Returns 1 if it existed, otherwise 0."""
    tables = db.keyspace.tables
    dropped = tables.contents(FEEDS).by_stream.get((db.index, args[2]))
    if dropped is None:
        return 0
    tables.replace(FEEDS, ChangeFeeds(feed for feed in tables.contents(FEEDS) if feed is not dropped))
    return 1


@command(
    "CHANGEFEED|LIST",
    2,
    Route.READ,
    "readonly noscript no_multi @stream +harmless +on_every_shard +joins_lists",
)
def changefeed_list(db: Database, args: Args, now_ms: int) -> Reply:
    """Return a map for each rule, ordered by database and stream."""
    return [
        {
            b"stream": feed.rule.stream,
            b"db": feed.rule.database,
            b"prefixes": list(feed.rule.prefixes),
            b"maxlen": feed.rule.maxlen,
            b"values": feed.rule.value_bytes,
            b"events": list(feed.rule.events),
            b"last-id": id_text(feed.last_id),
            b"missed-by-groups": feed.missed,
        }
        for feed in FEEDS.of(db.keyspace)
    ]
