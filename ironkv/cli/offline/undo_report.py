"""Sorts the keys of an undo by what the later commands have done to the rescued data.

The undo replays the log twice (`undo`), and measures the length of each key before and after each write. A
key whose length differs between the replays holds rescued data. For example, after a FLUSHALL that has
deleted a list of 100 elements and a hash with the field `name`:

    later write          in the cluster    without the flush    outcome
    RPUSH list x         0 to 1            100 to 101           merged
    HSET hash name Bo    0 to 1            1 to 1               overwritten
    HSETNX hash name Bo  0 to 1            1 to 1, no change    later write dropped

So a write that adds less than it did in the cluster, or removes more, has met rescued data. Replies would not
show that: HMSET always replies OK, and DEL replies 1 for the list of any length.

The log cannot show how an application has reacted to the missing data. A worker may have discarded the id of
a job that it could not find, and a logout may have sent no DEL at all, because the session was gone. No rule
for merging can repair that, so every report ends by saying so (`print_limits`).
"""

import sys
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from ironkv.cli.offline.key_listing import NAMES_MAX, KeyName
from ironkv.cli.output import counted, note, shown, warn
from ironkv.state.commands.exact_forms import RESCUED
from ironkv.state.commands.table import command_named
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.types.streams import Stream
from ironkv.state.types.value_types import type_of

ACCUMULATES: Final = OwnTrait("accumulates")
"""Trait of a write that loses no data, even if the key grows less than elsewhere. Examples: INCR, SADD."""
MISSING: Final = -1
"""Length of a key that does not exist."""
EXAMPLES: Final = 3
"""Number of other changed keys that the report names."""


class Outcome(StrEnum):
    """What has become of a key with rescued data. `ironkv export --json` prints the values."""

    MERGED = "merged"
    TEMPORARY = "temporary"
    """Like OVERWRITTEN or DROPPED, for a key that had a TTL and has lost no element, such as a session."""
    OVERWRITTEN = "overwritten"
    """A later write has overwritten or removed rescued data."""
    DROPPED = "dropped"
    """A later write fails or does nothing, because the rescued data is there."""
    PENDING = "pending"
    """A consumer group has read past rescued entries, which are pending now."""

    @property
    def urgency(self) -> int:
        """Rank among the outcomes of one key. The report shows the first outcome of the highest rank."""
        return [
            Outcome.MERGED,
            Outcome.TEMPORARY,
            Outcome.OVERWRITTEN,
            Outcome.PENDING,
            Outcome.DROPPED,
        ].index(self)


class KeyResult(NamedTuple):
    """The outcome for one key, with the name and the log entry of the later command that has decided it."""

    outcome: Outcome
    command: str
    entry: int


class Lengths(NamedTuple):
    """Length of one key before and after a write."""

    before: int
    after: int

    @property
    def growth(self) -> int:
        return max(self.after, 0) - max(self.before, 0)


def length_of(db: Database, key: bytes) -> int:
    """Return the elements of a collection or the bytes of a string, or `MISSING`."""
    value = db.look_at(key, as_logged=True)
    return MISSING if value is None else type_of(value).length(value)


class LaterWrite:
    """A later write to a key with rescued data. Create the object before the write is applied."""

    def __init__(self, db: Database, key: KeyName, write: list[bytes], in_cluster: Lengths) -> None:
        self.key = key
        self._db = db
        command = command_named(write[0].upper())
        self._accumulates = command is not None and ACCUMULATES in command.own_traits
        self._growth_in_cluster = in_cluster.growth
        self._old_value = db.look_at(key.name, as_logged=True)
        self._old_length = length_of(db, key.name)
        self._old_pending = self._count_pending()
        self._old_changes = db.keyspace.counters.changes
        self._had_ttl = db.deadline(key.name) is not None

    def outcome(self, *, has_failed: bool) -> Outcome:
        """Return what the write has done, once it is applied."""
        has_effect = self._db.keyspace.counters.changes != self._old_changes
        value = self._db.look_at(self.key.name, as_logged=True)
        if self._accumulates:
            collides = has_failed
        elif type(self._old_value) is bytes and has_effect:
            collides = value != self._old_value
        else:
            growth = Lengths(self._old_length, length_of(self._db, self.key.name)).growth
            collides = growth < self._growth_in_cluster
        if not collides:
            return Outcome.PENDING if self._count_pending() > self._old_pending else Outcome.MERGED
        loses_elements = has_effect and type(self._old_value) is not bytes
        if self._had_ttl and not loses_elements:
            return Outcome.TEMPORARY
        return Outcome.OVERWRITTEN if has_effect else Outcome.DROPPED

    def _count_pending(self) -> int:
        """Return the number of stream entries that the consumer `RESCUED` holds in the key."""
        value = self._db.look_at(self.key.name, as_logged=True)
        groups = value.groups.values() if type(value) is Stream else ()
        return sum(len(group.consumers[RESCUED].ids) for group in groups if RESCUED in group.consumers)


_WARNINGS: Final = {
    Outcome.OVERWRITTEN: "later commands have overwritten or removed rescued data in {keys}. That is right "
    "if the application would have sent these commands without the mistake, too. Otherwise, `ironkv dump` "
    "with --at {before} --key KEY shows the old value:",
    Outcome.DROPPED: "later commands no longer take effect in {keys}, because the rescued data is there. "
    "The rescued data stays. `ironkv dump` with --key KEY shows the value that the import will replace:",
    Outcome.PENDING: "consumer groups have read past the rescued entries of {keys}. These entries are now "
    "pending for the consumer `rescued`, so let a worker take them with XAUTOCLAIM:",
}


def print_results(results: Mapping[KeyName, KeyResult], before: str) -> None:
    """Print on stderr the keys that may need a decision, and count the others.

    `before` is the value of `--at` for the data before the mistake.
    """
    keys = {outcome: [key for key in results if results[key].outcome is outcome] for outcome in Outcome}
    if merged := keys[Outcome.MERGED]:
        note(f"merged the rescued data with later writes in {counted(len(merged), 'key')}")
    if temporary := keys[Outcome.TEMPORARY]:
        note(
            f"later commands have also written {counted(len(temporary), 'rescued key')} with a TTL, such as "
            "sessions, caches or locks. They are not listed, because they expire anyway"
        )
    for outcome, text in _WARNINGS.items():
        if not (listed := keys[outcome]):
            continue
        warn(text.format(keys=counted(len(listed), "key"), before=before))
        for key in listed[:NAMES_MAX]:
            _, command, entry = results[key]
            print(f"  db{key.database} {shown(key.name)}  ({command} in entry {entry})", file=sys.stderr)
        if len(listed) > NAMES_MAX:
            rest = len(listed) - NAMES_MAX
            print(f"  … and {rest:,} more, which `ironkv export --json` lists", file=sys.stderr)


def print_limits(other_keys: Sequence[KeyName]) -> None:
    """Print on stderr what the undo cannot know. `other_keys` have changed, but hold no rescued data."""
    if other_keys:
        examples = ", ".join(f"db{key.database} {shown(key.name, 60)}" for key in other_keys[:EXAMPLES])
        warn(
            f"the undo does not repair {counted(len(other_keys), 'other key')} that changed after the "
            f"mistake ({examples}{', …' if len(other_keys) > EXAMPLES else ''}). Check whether the "
            "application has reacted to the missing data, for example by discarding jobs: "
            "docs/undo.md#job-queues"
        )
    warn(
        "repeat all deletes, cancellations and logouts since the mistake. Those that found nothing to delete "
        "may be missing from the log, and the undo then brings their data back"
    )
