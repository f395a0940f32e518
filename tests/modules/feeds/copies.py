"""Copies of keys that are built from a change feed, and their comparison with the store."""

from collections.abc import Callable, Generator, Iterable, Mapping
from itertools import compress
from typing import Any, NamedTuple

from ironkv.modules.feeds.client import FeedInfo, FeedRecord
from ironkv.modules.feeds.state.change_feeds import ChangeFeed, FeedRule
from ironkv.state.commands.streams.stream_ids import parse_id
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.rdb import payload
from ironkv.state.slots import SLOTS, slot_of
from ironkv.state.tables.feature_level import LEVEL
from ironkv.state.types.field_expiry import LiveFields
from ironkv.state.types.packing import readable
from ironkv.state.types.stream_blocks import ID_MAX, id_text
from ironkv.state.types.streams import Stream
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value
from tests.sim.checks import must

type Args = list[bytes]
type Dialogue = Generator[list[Args], list[Any]]
"""Yields reads, and is sent their replies. After an error, its driver sends the same reads again."""

_SLOT_NUMBERS = list(range(SLOTS))


class KeyCopy(NamedTuple):
    """What a copy holds of one key. A stream has no consumer groups here."""

    type: bytes
    contents: Any
    deadline_ms: int | None

    @classmethod
    def of(cls, value: Value, deadline_ms: int | None) -> KeyCopy:
        value_type = type_of(value)
        contents = value_type.listed(readable(value))
        if value_type.name == b"set":
            contents = sorted(contents)
        return cls(value_type.name, contents, deadline_ms)


type Copies = dict[bytes, KeyCopy]


def copy_of_key(database: Database, key: bytes) -> KeyCopy | None:
    """Return a key as of the last entry, or None. This changes nothing."""
    value = database.look_at(key, as_logged=True)
    if value is None:
        return None
    return KeyCopy.of(value, (database.deadlines[slot_of(key)] or {}).get(key))


def copy_of_keys(database: Database, keys: Iterable[bytes]) -> Copies:
    return {key: copy for key in keys if (copy := copy_of_key(database, key)) is not None}


def matching_keys(database: Database, prefixes: Iterable[bytes]) -> list[bytes]:
    """Return the stored keys with these prefixes, except the streams of rules."""
    streams = database.keyspace.tables.change_feeds.streams_in(database.index)
    keys = (key for slot in compress(_SLOT_NUMBERS, database.values) for key in database.values[slot])
    return [key for key in keys if key.startswith(tuple(prefixes)) and key not in streams]


def apply_record(copies: Copies, record: FeedRecord) -> bool:
    """Apply a record to a copy. Return False if it lacks the value, so that the key must be fetched."""
    if b"flush" in record.events:
        copies.clear()
    elif record.type == b"none":
        copies.pop(record.key, None)
    elif record.value is None:
        return False
    else:
        copies[record.key] = KeyCopy(record.type, record.value, record.deadline_ms)
    return True


def differences(copies: Mapping[bytes, KeyCopy], database: Database, keys: Iterable[bytes]) -> list[str]:
    """Return how a copy differs from the store, among its own keys and these.

    An expired key or field gets its record only when it is purged. Until then, the copy may still have it.
    """
    found = []
    for key in sorted({*copies, *keys}):
        copy = copies.get(key)
        stored = copy_of_key(database, key)
        if copy == stored:
            continue
        is_unpurged = key in database.values[slot_of(key)]
        if stored is None and is_unpurged:
            continue
        if type(database.look_at(key, as_logged=True)) is LiveFields and copy and stored:
            live = {name: copy.contents.get(name) for name in stored.contents}
            if copy._replace(contents=live) == stored:
                continue
        found.append(f"{key!r}: the copy has {copy!r:.300}, the store {stored!r:.300}")
    return found


def records_after(database: Database, stream: bytes, last_id: bytes) -> list[FeedRecord]:
    """Return the records of a stream behind an id. A key of another type has none."""
    value = database.look_at(stream, as_logged=True)
    if type(value) is not Stream:
        return []
    entries = value.entries.between(parse_id(last_id) + 1, ID_MAX)
    return [record for id_, words in entries if (record := FeedRecord.from_entry(id_text(id_), words))]


class EntryByEntry:
    """Reader that looks at a state machine after each of its entries, so its copies must always be exact."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._copies: dict[tuple[int, bytes], tuple[bytes, Copies]] = {}
        """(Last id, keys) by the database and the stream of each rule."""
        self.records: dict[tuple[int, bytes, bytes], FeedRecord] = {}
        """All records so far, by database, stream and id."""
        self._expired: dict[tuple[int, bytes], set[bytes]] = {}
        """For each rule without EVENTS, the keys whose newest record is that of their expiry."""

    def check(self) -> None:
        """Read the records of the last entry, and require that each copy equals the store."""
        feeds = self._keyspace.tables.change_feeds.by_stream
        for name in [*self._copies]:
            if name not in feeds:  # the entry that drops a rule may have added its last records
                self._read(name, self._copies[name][0])
        if feeds.keys() != self._copies.keys():  # a new or a former stream matches differently from now on
            for name in feeds.keys() & self._copies.keys():
                self._read(name, self._copies[name][0])
            self._copies = {name: self._new_copy(feed) for name, feed in feeds.items()}
        for name, feed in feeds.items():
            self._follow(name, feed)

    def _new_copy(self, feed: ChangeFeed) -> tuple[bytes, Copies]:
        self._expired[feed.rule.database, feed.rule.stream] = set()
        database = self._keyspace.database(feed.rule.database)
        return id_text(feed.last_id), copy_of_keys(database, matching_keys(database, feed.rule.prefixes))

    def _read(self, name: tuple[int, bytes], last_id: bytes) -> list[FeedRecord]:
        records = records_after(self._keyspace.database(name[0]), name[1], last_id)
        self.records |= {(*name, record.id): record for record in records}
        return records

    def _follow(self, name: tuple[int, bytes], feed: ChangeFeed) -> None:
        rule = feed.rule
        database = self._keyspace.database(rule.database)
        where = f"{rule.stream!r} at entry {self._keyspace.applied_index}"
        last_id, copies = self._copies[name]
        records = self._read(name, last_id)
        if not records and id_text(feed.last_id) != last_id:
            value = database.look_at(rule.stream, as_logged=True)
            must(value is not None and type(value) is not Stream, f"{where}: records were dropped")
            self._copies[name] = self._new_copy(feed)
            return
        if records:
            must(records[-1].id == id_text(feed.last_id), f"{where}: the rule has another last id")
            must(records[-1].left == 0, f"{where}: the entry ends within a transaction")
            length = len(database.look_at(rule.stream, as_logged=True))
            must(length <= rule.maxlen, f"{where}: the stream is not trimmed")
            if records[0].prev != last_id:
                must(len(records) == rule.maxlen, f"{where}: a gap, although the stream had room")
                self._copies[name] = self._new_copy(feed)
                return
        for record in records:
            must(record.prev == last_id, f"{where}: a gap within the entry")
            must(not rule.events or {*record.events} & {b"flush", *rule.events}, f"{where}: {record}")
            last_id = record.id
            if not rule.events:
                self._check_expiry(rule, copies.get(record.key), record)
            if not apply_record(copies, record):
                copies.pop(record.key, None)
                copies |= copy_of_keys(database, [record.key])
        self._copies[name] = last_id, copies
        if not rule.events:
            wrong = differences(copies, database, matching_keys(database, rule.prefixes))
            must(not wrong, f"{where}: {wrong[:3]}")

    def _check_expiry(self, rule: FeedRule, copy: KeyCopy | None, record: FeedRecord) -> None:
        """Require that a key expires only once, and with its last deadline and value."""
        expired = self._expired[rule.database, rule.stream]
        if record.events != [b"expired"]:
            expired.discard(record.key)
            return
        must(record.key not in expired, f"a key expires twice: {record}")
        expired.add(record.key)
        if copy is not None:  # a new copy lacks the keys that had expired but were not purged
            must(record.deadline_ms == copy.deadline_ms, f"{copy} expires with another deadline: {record}")
            if copy.type == b"string" and rule.value_bytes:
                value = copy.contents if len(copy.contents) <= rule.value_bytes else None
                must(record.value == value, f"{copy} expires with another value: {record}")


class CopyingReader:
    """A client's copy of the keys of one rule, made as the guide describes. It does no I/O itself."""

    def __init__(self, db: int, stream: bytes, on_record: Callable[[FeedRecord], None] | None = None) -> None:
        self.db = db
        self.stream = stream
        self._on_record = on_record
        self.copies: Copies = {}
        self.last_id: bytes | None = None
        """Id up to which the copy is complete; None while it is being made, or while values are fetched."""
        self.gaps = 0
        self.records = 0

    def run(self, block_ms: int, count: int) -> Dialogue:
        """Copy the keys and follow the feed, for ever. After each gap, copy the keys again."""
        while True:
            self.last_id = None
            (listed,) = yield [[b"CHANGEFEED", b"LIST"]]
            feed = self._rules(listed).get(self.stream)
            if feed is not None:
                yield from self._scan(feed)
                yield from self._follow(feed.last_id, block_ms, count)
                self.gaps += 1

    def _rules(self, listed: list[Any]) -> dict[bytes, FeedInfo]:
        """Return the rules of this database, by their streams."""
        return {each.stream: each for each in map(FeedInfo.from_reply, listed) if each.db == self.db}

    def _scan(self, feed: FeedInfo) -> Dialogue:
        self.copies = {}
        cursor = b"0"
        while True:
            ((cursor, keys),) = yield [[b"SCAN", cursor, b"COUNT", b"1000"]]
            yield from self._fetch(key for key in keys if key.startswith(tuple(feed.prefixes)))
            if cursor == b"0":
                break
        # No record tells of the stream of a rule. The first list may lack a rule whose stream was scanned.
        (listed,) = yield [[b"CHANGEFEED", b"LIST"]]
        for stream in self._rules(listed):
            self.copies.pop(stream, None)

    def _fetch(self, keys: Iterable[bytes]) -> Dialogue:
        # The two reads may see different states, but then a later record makes the reader fetch again.
        names = sorted({*keys})
        if not names:
            return
        replies = yield [[read, key] for key in names for read in (b"DUMP", b"PEXPIRETIME")]
        for key, dumped, deadline_ms in zip(names, replies[::2], replies[1::2], strict=True):
            if dumped is None:
                self.copies.pop(key, None)
            else:
                value = payload.load(dumped, level=LEVEL)
                self.copies[key] = KeyCopy.of(value, deadline_ms if deadline_ms >= 0 else None)

    def _follow(self, last_id: bytes, block_ms: int, count: int) -> Dialogue:
        """Apply records until there is a gap."""
        cursor = last_id
        is_due = False
        """Whether the rule has had a newer last id, so that the next read must find a record."""
        while True:
            self.last_id = last_id
            read = [b"XREAD", b"COUNT", b"%d" % count, b"STREAMS", self.stream, cursor]
            (reply,) = yield [read if is_due else [read[0], b"BLOCK", b"%d" % block_ms, *read[1:]]]
            if not reply:
                if is_due:
                    return
                (listed,) = yield [[b"CHANGEFEED", b"LIST"]]
                rules = map(FeedInfo.from_reply, listed)
                is_due = not any(
                    (self.stream, self.db, last_id) == (*each[:2], each.last_id) for each in rules
                )
                continue
            is_due = False
            self.last_id = None
            lacking: set[bytes] = set()
            for cursor, words in reply[0][1]:
                if (record := FeedRecord.from_entry(cursor, words)) is None:
                    continue
                if record.prev != last_id:
                    return
                last_id = record.id
                self.records += 1
                if self._on_record is not None:
                    self._on_record(record)
                if apply_record(self.copies, record):
                    lacking.discard(record.key)
                else:
                    lacking.add(record.key)
            yield from self._fetch(lacking)
