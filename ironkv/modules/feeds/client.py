"""Client side of change feeds: lists the feeds, and reads one without silently missing a change.

A change feed appends a *record* to a stream for each change of certain keys. Its *rule* says which keys and
which stream. Each record names the id of the previous record. So a reader can detect a *gap*, for example if
records were trimmed before it read them. docs/change-feed.md describes the fields of a record.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Argument, ErrorReply
from ironkv.admin.client.outcomes import has_cost_two_leaders

BLOCK_MS: Final = 1_000
"""Time for which one read waits for records. After each such pause, the reader checks the rule."""
READ_BYTES: Final = 4 << 20
"""Approximate maximum size of the reply to one read."""
RECORD_BYTES: Final = 4_000
"""Bytes that a record counts as without its value, so that one read returns at most about a thousand."""
OLDEST: Final = b"0-0"
"""Position before the oldest record that a stream still has, as in XREAD.

A reader that starts here cannot tell whether older records were trimmed, because nothing marks a feed's first
record. So it only reports gaps after the first record that it reads.
"""


class FeedInfo(NamedTuple):
    """A rule in the reply to CHANGEFEED LIST."""

    stream: bytes
    db: int
    prefixes: Sequence[bytes]
    maxlen: int
    value_bytes: int
    events: Sequence[bytes]
    last_id: bytes

    @classmethod
    def from_reply(cls, reply: Sequence[Any]) -> FeedInfo:
        found = _by_name(reply)
        return cls(
            found[b"stream"], found[b"db"], found[b"prefixes"], found[b"maxlen"], found[b"values"],
            found[b"events"], found[b"last-id"],
        )  # fmt: skip


class FeedRecord(NamedTuple):
    """One change of a key, or a flush."""

    id: bytes
    key: bytes
    type: bytes
    events: Sequence[bytes]
    deadline_ms: int | None
    value: bytes | dict[bytes, bytes] | None
    """A string, a JSON text or the fields of a hash; None if the record has no value."""
    left: int
    prev: bytes

    @classmethod
    def from_entry(cls, id_: bytes, words: Sequence[bytes]) -> FeedRecord | None:
        """Return the record in an entry of a stream, or None if a client has added that entry itself."""
        found = _by_name(words)
        hash_fields = {name[1:]: value for name, value in found.items() if name.startswith(b".")}
        try:
            deadline_ms = int(found[b"deadline"]) if b"deadline" in found else None
            value = found.get(b"value", hash_fields or None)
            events = found[b"events"].split()
            left = int(found[b"left"])
            return cls(id_, found[b"key"], found[b"type"], events, deadline_ms, value, left, found[b"prev"])
        except KeyError, ValueError:
            return None


class Gap(NamedTuple):
    """Changes that a reader has missed, or that a restore has undone."""

    after_id: bytes
    """Last id that the reader had."""
    next_after_id: bytes
    """Id behind which it continues."""


class RuleIsGone(Exception):
    """The rule of a feed was dropped."""


def _by_name(words: Sequence[Any]) -> dict[bytes, Any]:
    return dict(zip(words[::2], words[1::2], strict=True))


def list_feeds(client: ClusterClient, db: int = 0, near: bytes | None = None) -> list[FeedInfo]:
    """Return the change feeds of all databases, or an empty list if the server is too old to have any.

    In a sharded cluster, each shard has its own feeds. Pass a key as `near` to get the feeds of the shard
    that owns this key. `client` must then have been created with `any_node=True`, so that it follows MOVED.
    Raises the same errors as `ClusterClient.call`.
    """
    while True:
        if near is not None:
            client.pipeline([["EXISTS", near]], db=db)  # only the redirect matters, not the reply
        located = client.access
        reply: Any = client.pipeline([["CHANGEFEED", "LIST"]], db=db)[0]
        if near is None or client.access == located:  # else a failover may have led to another shard
            break
    if isinstance(reply, ErrorReply):
        if "unknown command" in str(reply):
            return []
        raise reply
    return [*map(FeedInfo.from_reply, reply)]


class FeedReader:
    """Reader of one feed, which continues through failovers."""

    def __init__(self, client: ClusterClient, feed: FeedInfo, after_id: bytes) -> None:
        """Prepare to read the records after `after_id`, which may be `OLDEST`.

        `client` must have been created with `any_node=True`.
        """
        self._client = client
        self._feed = feed
        self.last_id = after_id
        """Id of the last record that was read."""
        self._cursor = after_id
        """Id of the last entry that was read, which differs if a client has added entries itself."""

    def read(self) -> list[FeedRecord | Gap]:
        """Wait up to `BLOCK_MS` for new records, and return them, with a `Gap` wherever some are missing.

        The list is empty if nothing has arrived, and the caller should then simply call again. Raises
        RuleIsGone if the feed was dropped, and otherwise the same errors as `ClusterClient.call`.
        """
        try:
            return self._checked(self._entries("BLOCK", BLOCK_MS)) or self._look_for_hidden_gap()
        except ErrorReply as error:
            # A read that merely waits has not caused the loss of its leaders, so it may be sent again.
            if error.code == "UNBLOCKED" or has_cost_two_leaders(error):
                return []
            raise

    def _entries(self, *options: Argument) -> list[Any]:
        count = READ_BYTES // (RECORD_BYTES + self._feed.value_bytes)
        request = ["XREAD", "COUNT", count, *options, "STREAMS", self._feed.stream, self._cursor]
        reply: Any = self._client.pipeline([request], db=self._feed.db)[0]
        if isinstance(reply, ErrorReply):
            raise reply
        return reply[0][1] if reply else []

    def _checked(self, entries: list[Any]) -> list[FeedRecord | Gap]:
        found: list[FeedRecord | Gap] = []
        for id_, words in entries:
            self._cursor = id_
            if (record := FeedRecord.from_entry(id_, words)) is not None:
                if self.last_id not in (record.prev, OLDEST):
                    found.append(Gap(self.last_id, record.prev))
                found.append(record)
                self.last_id = id_
        return found

    def _look_for_hidden_gap(self) -> list[FeedRecord | Gap]:
        """Find a gap that no record shows: the newest records were deleted, or a restore has undone them."""
        rules = list_feeds(self._client, self._feed.db, near=self._feed.stream)
        feed = next((each for each in rules if each[:2] == self._feed[:2]), None)
        if feed is None:
            raise RuleIsGone
        if feed.last_id == self.last_id:
            return []
        # The records may have arrived just now. A read after the list must find them.
        if entries := self._entries():
            return self._checked(entries)
        gap = Gap(self.last_id, feed.last_id)
        self.last_id = feed.last_id
        self._cursor = feed.last_id
        return [] if gap.after_id == OLDEST else [gap]
