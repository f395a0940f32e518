"""The replicated state of change feeds: the rules that say which changes of keys go to which stream.

A feed appends a *record* to its stream for each change of a key that its rule selects.
`modules.feeds.commands.change_feeds` has the commands that create and drop rules, and
`modules.feeds.machine.change_recorder` makes the records.
"""

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.resp.quoting import c_text
from ironkv.state.slots import hash_tag, slot_of
from ironkv.state.tables.table import Table, TableFields
from ironkv.state.tables.views import Recording

RULES_MAX: Final = 16
"""Maximum rules of a cluster or a shard. Each rule may add a record to each change."""
VALUES_MAX: Final = 64 << 10
"""Highest limit in bytes that a rule may have for the value in a record."""
PREFIXES_MAX: Final = 32
"""Maximum prefixes of a rule. Each key that is written is compared with all of them."""
NAME_MAX: Final = 1_024
"""Maximum bytes of a prefix and of a stream's name. The table keeps as many bytes of a group's name."""


class FeedRule(NamedTuple):
    """The arguments of a CHANGEFEED CREATE. Requests that mean the same give equal rules."""

    database: int
    stream: bytes
    prefixes: tuple[bytes, ...]
    """Sorted, and each only once."""
    maxlen: int
    value_bytes: int
    """Size up to which a record contains the value. With 0, records have no values."""
    events: tuple[bytes, ...]
    """Sorted names of events. A change gets a record if it has one of them. Without names, all changes do."""

    @property
    def slot(self) -> int:
        """Hash slot of the stream."""
        return slot_of(self.stream)


def is_within_slot(stream: bytes, prefixes: Iterable[bytes]) -> bool:
    """Return whether all keys with these prefixes are in the slot of a stream, as a shard requires."""
    return all(hash_tag(prefix) and slot_of(prefix) == slot_of(stream) for prefix in prefixes)


@dataclass(slots=True)
class ChangeFeed:
    """A rule, and what it remembers of its records."""

    rule: FeedRule
    last_id: int
    """Stream id of the newest record, as a 128-bit number. A new feed has an id that CREATE has reserved.

    The stream knows its last id too, but a client can delete the stream. The next record must still name the
    previous one, or readers could not tell whether they have missed something.
    """
    missed: int = 0
    """Number of records that were trimmed before every consumer group had read them."""
    missed_at_ms: int = 0
    """Time at which that last happened, or 0."""
    missed_by: bytes = b""
    """Name of the group that was furthest behind at that time."""

    def plain(self) -> list[Any]:
        """Return the fields for a snapshot. MessagePack has no numbers of 128 bits."""
        return [*self.rule, self.last_id.to_bytes(16), self.missed, self.missed_at_ms, self.missed_by]

    @classmethod
    def from_plain(cls, plain: list[Any]) -> ChangeFeed:
        """Return the feed that `plain` has described."""
        database, stream, prefixes, maxlen, value_bytes, events, last_id, *losses = plain
        missed, missed_at_ms, missed_by = losses
        rule = FeedRule(database, stream, tuple(prefixes), maxlen, value_bytes, tuple(events))
        return cls(rule, int.from_bytes(last_id), missed, missed_at_ms, missed_by)


class ChangeFeeds:
    """All feeds. CREATE and DROP make a new object, so the attributes never change."""

    __slots__ = ("by_stream", "prefixes", "prefixes_by_database")

    def __init__(self, feeds: Iterable[ChangeFeed] = ()) -> None:
        in_order = sorted(feeds, key=lambda feed: feed.rule)
        self.by_stream = {(feed.rule.database, feed.rule.stream): feed for feed in in_order}
        """Feeds by the index of their database and the name of their stream, in this order."""
        self.prefixes = tuple(prefix for feed in in_order for prefix in feed.rule.prefixes)
        """Prefixes of all rules, whatever their databases. There are none exactly if there is no rule."""
        self.prefixes_by_database: dict[int, tuple[bytes, ...]] = {}
        for rule in (feed.rule for feed in in_order):
            earlier = self.prefixes_by_database.get(rule.database, ())
            self.prefixes_by_database[rule.database] = earlier + rule.prefixes

    def __iter__(self) -> Iterator[ChangeFeed]:
        return iter(self.by_stream.values())

    def streams_in(self, database: int) -> set[bytes]:
        """Return the names of the rules' streams in the database with this index."""
        return {stream for index, stream in self.by_stream if index == database}

    def last_ids(self, names: Container[bytes]) -> list[int]:
        """Return the last id of each feed whose stream has one of these names, in any database."""
        return [feed.last_id for feed in self if feed.rule.stream in names]

    def in_slots(self, slots: int) -> FeedRule | None:
        """Return a rule whose stream is in this bit set of slots, or None."""
        return next((feed.rule for feed in self if slots >> feed.rule.slot & 1), None)


class ChangeFeedsTable(Table[ChangeFeeds]):
    """The change feeds. They survive a flush, and each shard has its own."""

    view = "recording"
    blocks_migration = "it has change feeds. CHANGEFEED LIST shows them, and CHANGEFEED DROP ends one"

    def empty(self) -> ChangeFeeds:
        return ChangeFeeds()

    def to_fields(self, contents: ChangeFeeds) -> TableFields:
        return {b"change feeds": [feed.plain() for feed in contents]} if contents.by_stream else {}

    def from_fields(self, fields: TableFields) -> ChangeFeeds:
        return ChangeFeeds(map(ChangeFeed.from_plain, fields.pop(b"change feeds", ())))

    def as_view(self, contents: ChangeFeeds) -> Recording | None:
        return contents if contents.by_stream else None

    def check_swap(self, contents: ChangeFeeds, databases: Container[int]) -> None:
        for index, _ in contents.by_stream:
            if index in databases:  # any number of matching keys would change at once
                raise CommandError(f"ERR SWAPDB is not allowed while database {index} has a change feed")

    def obstacle_to_sharding(self, contents: ChangeFeeds) -> str:
        for rule in (feed.rule for feed in contents):
            if rule.database or not is_within_slot(rule.stream, rule.prefixes):
                return (
                    f"the change feed '{c_text(rule.stream)}' is not within one slot of database 0: "
                    "end it with CHANGEFEED DROP"
                )
        return ""


FEEDS: Final = ChangeFeedsTable(12, "change_feeds")
