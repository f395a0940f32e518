"""Change recorder: appends the records of change feeds to their streams while a log entry is applied.

A change feed gets one *record* for each change of the keys that its *rule* selects. Every replica makes these
records itself, within the entry that changes the keys. If the leader sent XADDs instead, they would be in a
later entry, and a failover could lose or repeat them.

An entry consists of *items*: single writes, transactions, and the writes of scripts. The recorder works in
three steps:

    1. While an item is applied, the recorder notes which of the selected keys change.
    2. After the item, `end_item` makes a record of each of these keys, and keeps the records.
    3. After the entry's last item, `append` adds the records to their streams, and trims the streams.

So every command sees a stream as the previous entry left it. That matters for scripts. The leader runs a
script before it logs the script's writes, and no recorder is active then. If records were appended after each
command, a script that reads the stream would miss the records of earlier commands in its entry, although they
would be there when its writes are applied.

Records are replicated state, so all versions of IronKV in a cluster must make the same ones. Any change to
the records must therefore wait for a new *feature level*, a version number that is raised only when all nodes
are upgraded. That includes changes to `PURGE_STEP`, `PURGE_WORK_NS` and the cost estimates in `purge`,
because these decide in which entry an expired key gets its record. See DESIGN.md.
"""

from collections import deque
from typing import Final

from ironkv.modules.feeds.commands.change_feeds import FLUSH
from ironkv.modules.feeds.commands.estimates import RECORD_NS, bound_of_work, cost_of_record, fields_of
from ironkv.modules.feeds.state.change_feeds import FEEDS, NAME_MAX, ChangeFeed
from ironkv.resp.keyspace_events import SIDE_EVENTS, UNANNOUNCED
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.keyspace.observers import Cause, KeyPrefixes, Observer, Replacement
from ironkv.state.machine.hooks import Recorder
from ironkv.state.tables import encoding_limits
from ironkv.state.types.field_expiry import ExpiringHash, LiveFields
from ironkv.state.types.stream_blocks import HALF_MAX, ID_MAX, Cut, id_of, id_text
from ironkv.state.types.streams import Stream
from ironkv.state.types.values import Value, type_name

PURGE_STEP: Final = 8
"""Expired keys that are purged between two looks at the cost of their records."""
PURGE_WORK_NS: Final = 50_000_000
"""Estimated work for records at which the purge of an entry stops. The next entry continues it."""

_EXPIRED: Final = b"expired"
_UNNAMED: Final = SIDE_EVENTS | {UNANNOUNCED}
"""Events that show a change of their key, but that records do not name."""

Record = list[bytes]
"""Name, value, name, value, and so on."""


class _PendingRecords:
    """The notes and the records of one rule, within one entry."""

    __slots__ = ("count", "database", "feed", "is_flushed", "notes", "records", "rule")

    def __init__(self, feed: ChangeFeed, database: Database) -> None:
        self.feed = feed
        self.rule = feed.rule
        self.database = database
        self.notes: dict[bytes, list[bytes]] = {}
        """Events of the current item, by key. Both are in the order in which they first occurred."""
        self.is_flushed = False
        """Whether the current item has flushed the database."""
        self.records: deque[Record] = deque(maxlen=feed.rule.maxlen)
        """The newest records, without `prev`. The trim would remove older ones at once."""
        self.count = 0
        """Number of records, including those that do not fit into `records`."""

    def wants(self, events: list[bytes]) -> bool:
        """Return whether a change with these events gets a record."""
        return not self.rule.events or any(event in self.rule.events for event in events)

    def add_expiry(self, key: bytes, value: Value, deadline_ms: int) -> int:
        """Add the record of a key that has expired, and return its estimated work in nanoseconds."""
        if type(value) is ExpiringHash:  # it may still hold fields that have expired before the key
            value = LiveFields(value, deadline_ms.__gt__, deadline_ms - 1)
        fields = fields_of(value, self.rule.value_bytes)
        head = [b"key", key, b"type", b"none", b"events", _EXPIRED, b"deadline", b"%d" % deadline_ms]
        self.records.append([*head, *fields, b"left", b"0"])
        self.count += 1
        return cost_of_record(key, fields).work

    def end_item(self) -> None:
        """Make a record for each key that the current item has changed, with the key's present state.

        If the item has flushed the database, the record of the flush comes first, even if the flush was in
        the middle of a transaction. A reader that mirrors the data then clears its copy before it stores the
        keys that were written after the flush.
        """
        changes = [*self.notes.items()]
        if self.rule.events:
            changes = [(key, events) for key, events in changes if self.wants(events)]
        left = len(changes)
        if self.is_flushed:
            self.records.append([b"key", b"", b"type", b"none", b"events", FLUSH, b"left", b"%d" % left])
            self.count += 1
        self.count += left
        if left > self.rule.maxlen:
            left = self.rule.maxlen
            del changes[:-left]
        for key, events in changes:
            left -= 1
            self.records.append(self._record(key, events, left))
        self.notes.clear()
        self.is_flushed = False

    def _record(self, key: bytes, events: list[bytes], left: int) -> Record:
        value = self.database.look_at(key, as_logged=True)
        name = b"none" if value is None else type_name(value)
        record = [b"key", key, b"type", name, b"events", b" ".join(events)]
        if value is not None:
            if (deadline_ms := self.database.deadline(key)) is not None:
                record += b"deadline", b"%d" % deadline_ms
            record += fields_of(value, self.rule.value_bytes)
        record += b"left", b"%d" % left
        return record


class ChangeRecorder(Recorder, Observer):
    """Recorder for one entry. It observes the keyspace from its creation until `append`."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._feeds = FEEDS.of(keyspace)
        # This also creates the rules' databases. A flush reports only those that exist, and replicas differ
        # in which empty databases they have.
        self._pending = [_PendingRecords(feed, keyspace.database(feed.rule.database)) for feed in self._feeds]
        self.has_notes = False
        """Whether `end_item` must be called after the current item."""
        self._expiry_ns = 0
        """Estimated work for the records of expired keys in the current purge."""
        keyspace.observers.add(self, keys=KeyPrefixes(self._feeds.prefixes_by_database))

    # -- step 1: notes

    def _matching(self, database: Database, key: bytes) -> list[_PendingRecords]:
        """Return the rules that match a key. The stream of a rule matches none, or records would loop."""
        # The table may be newer than `_feeds`: the last item of the entry may be creating a rule.
        if (database.index, key) in FEEDS.of(self._keyspace).by_stream:
            return []
        return [
            each for each in self._pending if each.database is database and key.startswith(each.rule.prefixes)
        ]

    def key_changed(self, database: Database, event: bytes, key: bytes) -> None:
        if event == _EXPIRED:
            return  # `key_expired` has made its record
        for pending in self._matching(database, key):
            events = pending.notes.setdefault(key, [])
            if event not in _UNNAMED and event not in events:
                events.append(event)
            self.has_notes = True

    def key_expired(self, database: Database, key: bytes, value: Value, deadline_ms: int) -> None:
        """Record an expired key immediately, because its value is about to be freed or replaced.

        If a command finds the key expired and writes it again, the `expired` record therefore precedes the
        record of that write. The order is the same as if the key had been removed in the background earlier.
        """
        for pending in self._matching(database, key):
            if pending.wants([_EXPIRED]):
                self._expiry_ns += pending.add_expiry(key, value, deadline_ms)

    def keys_replaced(self, replacement: Replacement) -> None:
        # No other cause changes a matching key within an entry: SWAPDB is refused, and a rule's slot stays.
        if replacement.cause is Cause.FLUSH:
            for pending in self._pending:
                if pending.database in replacement.databases:
                    pending.is_flushed = True
                    self.has_notes = True

    # -- step 2: records

    def purge(self, maximum: int) -> None:
        """Remove up to `maximum` expired keys and hash fields, and make their records.

        Records of a thousand large hashes would take seconds to make, in which the node sends no heartbeat.
        So this stops early once the estimated time reaches `PURGE_WORK_NS`, and the next entry continues. The
        whole call counts as one item, so a hash that loses many fields gets only one record.

        After a script that has set 10,000 TTLs, that time would cover only half as many records, and expired
        keys would pile up. So the time always suffices for `maximum` records of the smallest kind.
        """
        limit_ns = max(PURGE_WORK_NS, maximum * RECORD_NS)
        self._expiry_ns = 0
        notes_ns = 0
        while maximum > 0 and self._expiry_ns + notes_ns < limit_ns:
            step = min(maximum, PURGE_STEP)
            if self._keyspace.purge(step) < step:
                break
            maximum -= step
            if self.has_notes:  # hashes have lost fields
                notes_ns = sum(len(each.notes) * bound_of_work(each.rule) for each in self._pending)
        if self.has_notes:
            self.end_item()

    def end_item(self) -> None:
        """Turn the notes of an item into records."""
        for pending in self._pending:
            if pending.notes or pending.is_flushed:
                pending.end_item()
        self.has_notes = False

    # -- step 3: streams

    def append(self) -> None:
        """Stop observing, and add the records to their streams. No item may follow."""
        keyspace = self._keyspace
        keyspace.observers.remove(self)
        waiting = [pending for pending in self._pending if pending.count]
        if not waiting:
            return
        encoding_limits.active = keyspace.tables.encoding_limits
        keyspace.applying = True  # so that a snapshot in progress keeps the old stream (`Database.find`)
        try:
            with keyspace.tables.changing(FEEDS) as feeds:
                for pending in waiting:
                    # If the last item has dropped the rule, the changes before it are still recorded.
                    feed = feeds.by_stream.get((pending.rule.database, pending.rule.stream), pending.feed)
                    _append(feed, pending)
        finally:
            keyspace.applying = False
            encoding_limits.active = encoding_limits.DEFAULT


def _append(feed: ChangeFeed, pending: _PendingRecords) -> None:
    """Add the pending records to the stream of a feed, and trim the stream to the feed's MAXLEN.

    A record is dropped if one log entry has made more than MAXLEN records, or if the stream's key holds
    another type. Each stored record has the id of its predecessor in the field `prev`, and dropped records
    still use up ids. So after a drop, `prev` names an id that no reader has seen, which tells the readers
    that they have missed something.
    """
    database = pending.database
    name = feed.rule.stream
    now_ms = database.keyspace.stamp_ms
    stored = database.find(name)
    stream = Stream() if stored is None else stored
    next_id = max(id_of(now_ms, 0), feed.last_id + 1)
    id_ = max(next_id, stream.last_id + 1) if type(stream) is Stream else None
    if id_ is None or id_ + pending.count - 1 > ID_MAX:
        # The records are dropped. Only XSETID or XADD can use up the ids, and the rule's own ids then begin
        # again at the present time. Otherwise not even deleting the stream would repair the feed.
        feed.last_id = next_id if next_id + pending.count - 1 <= ID_MAX else id_of(now_ms, 0)
        return
    if stored is None:
        database.set(name, stream)
    previous = id_text(feed.last_id)
    skipped = pending.count - len(pending.records)
    if skipped:
        id_ += skipped
        previous = id_text(id_ - 1)
        stream.added = (stream.added + skipped) & HALF_MAX
    for record in pending.records:
        record += b"prev", previous
        stream.add(id_, record, database.keyspace.feature_level)
        previous = id_text(id_)
        id_ += 1
    feed.last_id = stream.last_id
    database.notify(b"xadd", name)
    excess = max(len(stream) - feed.rule.maxlen, 0)
    if stream.groups and (excess or skipped):
        _count_missed(feed, stream, excess, skipped, now_ms)
    if excess:
        stream.trim(Cut(feed.rule.maxlen))
        database.publish_event(b"xtrim", name)


def _count_missed(feed: ChangeFeed, stream: Stream, excess: int, skipped: int, now_ms: int) -> None:
    """Add to `feed.missed` the records that the slowest consumer group is about to lose unread.

    `excess` is the number of old entries that the trim will remove. `skipped` is the number of new records
    that were never added, because one log entry made more than MAXLEN. The server must count these losses,
    because each consumer of a group sees only some of the records, and so cannot detect a gap itself.
    """
    read_id, name = min((group.last_id, name) for name, group in stream.groups.items())
    missed = skipped + excess - stream.entries.count_from_front(read_id, excess)
    if missed:
        feed.missed += missed
        feed.missed_at_ms = now_ms
        feed.missed_by = name[:NAME_MAX]
