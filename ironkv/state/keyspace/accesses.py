"""Tracks when or how often each key was used, for eviction policies, OBJECT IDLETIME and OBJECT FREQ.

Each key has one *record*: an integer with its last access time (LRU) or its access counter (LFU). A database
has records only while its eviction policy needs them. Each node sees all writes, but only the reads of its
own clients. So records differ between nodes, and the result of a write must never depend on them.

A key gets its record when the key is created, so that the record shares the bytes object of the key's name.
If a later request added the record, the name would be stored twice. That would cost about 100 more bytes per
key, which `maxmemory` does not count.

Keys that existed before the tracking began, such as those loaded from a snapshot, count as last used at that
moment. Their records are created one hash slot at a time: when the slot is first used, or else within about
two minutes.

The clock of the records is updated about every 50 ms, by `advance`. One such interval is called a *turn*.
"""

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import repeat
from typing import Final

from ironkv.state.slots import SLOTS
from ironkv.state.types.sparse_tables import shrink_if_sparse

FREQUENCY_NEW: Final = 5
"""Frequency of a new key, so that it is not evicted before it can be used again (Redis: LFU_INIT_VAL)."""
FREQUENCY_MAX: Final = 255
MINUTE_MS: Final = 60_000
BUSY: Final = 500
"""Uses per turn (about 50 ms) by commands in bulk, above which only a sample of them is recorded."""
BUSY_TURNS: Final = 10
"""Maximum number of turns for which a node without load still counts as busy."""
SKIPPED: Final = 0.5
"""Share of the bulks whose uses a busy node does not record."""
CHECKED: Final = 8
"""Number of slots whose records are compared with their keys in each turn."""
_NO_RECORDS: Final[frozendict[bytes, int]] = frozendict()


class _Records:
    """One integer for each key, by slot. Keys that are used in the same turn share the integer object."""

    __slots__ = ("_in_runs", "_keys", "_missing", "_slot", "by_slot", "now_ms", "paused")

    def __init__(self, now_ms: int) -> None:
        self.paused = False
        """True while a client with CLIENT NO-TOUCH is served."""
        self.now_ms = now_ms
        """Monotonic time in ms, as of the last call of `advance`. Each call begins a *turn*."""
        self._in_runs = 0
        """Recent uses by commands that ran in bulk. They are compared with `BUSY`."""
        self._slot = 0
        """Next slot that `_turn` checks."""
        self.reset([{}] * SLOTS)

    def reset(self, keys: Sequence[Mapping[bytes, object]]) -> None:
        """Drop all records, because the database has new contents. `keys` is its list of dicts by slot."""
        self._keys = keys
        self.by_slot: list[dict[bytes, int] | None] = [None] * SLOTS
        """Records by slot and key; None for a slot whose records have not been created yet."""
        self._missing = self._first()
        """Record for a key that has not been used since the recording began."""

    def skips_bulk(self, count: int, *, others: bool = False) -> bool:
        """Return whether the caller may skip updating the records for `count` commands that it runs together.

        Updating a record costs as much as a simple command. So a busy node skips the updates for half of
        these bulks of commands. That is accurate enough, because a hot key is soon used again. The choice is
        random, so that no client is always skipped. Even if the result is True, the caller must create the
        records of new keys.

        Set `others` if the commands are writes from the clients of another node. A busy node always skips
        these updates. It does not see the reads of those clients, so its records of their keys are incomplete
        anyway.
        """
        self._in_runs += count
        return self._in_runs > BUSY and (others or random.random() < SKIPPED)

    def direct(self) -> list[dict[bytes, int] | None] | None:
        """Return None: `note` must be called for each use."""
        return None

    def _first(self) -> int:
        raise NotImplementedError

    def forget(self, slot: int, key: bytes) -> None:
        """Remove the record of a deleted key."""
        records = self.by_slot[slot]
        if records:
            records.pop(key, None)
            shrink_if_sparse(records)

    def _turn(self) -> None:
        """Do the periodic work of one turn: repair the records of the next `CHECKED` hash slots.

        This adds records for keys without one, which came from a snapshot or from another shard. It also
        removes records without a key, which remain when a script creates and uses a key but its writes are
        never committed.
        """
        self._in_runs = min(max(self._in_runs - BUSY, 0), BUSY_TURNS * BUSY)
        slots = range(self._slot, self._slot + CHECKED)
        self._slot = slots.stop % SLOTS
        for slot in slots:
            keys = self._keys[slot]
            if len(self.by_slot[slot] or ()) == len(keys):
                continue
            records = self._of(slot)
            if len(records) < len(keys):
                records.update(dict.fromkeys(set(keys).difference(records), self._missing))
            if len(records) > len(keys):
                for key in set(records).difference(keys):
                    del records[key]

    def scores(self, slot: int, keys: Iterable[bytes]) -> list[int]:
        """Return an eviction score for each of these keys of a slot. A lower score is evicted first."""
        return [*map(self._of(slot).get, keys, repeat(self._missing))]

    def _of(self, slot: int) -> dict[bytes, int]:
        """Return the records of a slot. The first call creates one for each of the slot's keys."""
        records = self.by_slot[slot]
        if records is None:
            records = self.by_slot[slot] = dict.fromkeys(self._keys[slot], self._missing)
        return records


class AccessTimes(_Records):
    """The time of each key's last use, for the LRU policies."""

    __slots__ = ()

    def _first(self) -> int:
        return self.now_ms

    def advance(self, now_ms: int) -> None:
        """Set the time of the following accesses."""
        self.now_ms = now_ms
        self._turn()

    def note(self, slot: int, key: bytes, *, always: bool = False) -> None:
        """Record the use of an existing key. `always` records it also while `paused` is set."""
        if self.paused and not always:
            return
        records = self.by_slot[slot]
        if records is None:
            records = self._of(slot)
        records[key] = self.now_ms

    def direct(self) -> list[dict[bytes, int] | None] | None:
        """Return the records as one dict per hash slot, so that a fast path can update them directly.

        The caller records the use of a key with `result[slot][key] = now_ms`. If `result[slot]` is None, the
        caller must use the ordinary method, `note`, instead. It must also use `note` if the whole result is
        None, as it is while a client with CLIENT NO-TOUCH is served.
        """
        return None if self.paused else self.by_slot

    def idle_s(self, slot: int, key: bytes) -> int:
        """Return the seconds since the last use."""
        return max(0, self.now_ms - (self.by_slot[slot] or _NO_RECORDS).get(key, self._missing)) // 1000

    def set_idle(self, slot: int, key: bytes, idle_s: int) -> None:
        """Record that a key was last used `idle_s` seconds ago."""
        self._of(slot)[key] = self.now_ms - 1000 * idle_s


class ModificationTimes(AccessTimes):
    """The time of each key's last write, for the LRM policies. All keys that a write looks up count."""

    __slots__ = ("_is_writing",)

    def __init__(self, now_ms: int, is_writing: Callable[[], bool]) -> None:
        super().__init__(now_ms)
        self._is_writing = is_writing

    def note(self, slot: int, key: bytes, *, always: bool = False) -> None:
        """Record the use of an existing key, unless it is by a read."""
        if self._is_writing():
            self._of(slot)[key] = self.now_ms

    def direct(self) -> list[dict[bytes, int] | None] | None:
        """Return None: `note` must be called for each use."""
        return None


class AccessFrequencies(_Records):
    """A logarithmic counter of each key's uses, which decays with time, for the LFU policies.

    A record is `minute << 8 | counter`, as in Redis.
    https://redis.io/docs/latest/develop/reference/eviction/#lfu-eviction
    """

    __slots__ = ("_chances", "_decay_minutes", "_minute", "_random", "_renewed")

    def __init__(self, now_ms: int) -> None:
        self._random = random.random
        self._decay_minutes = 1
        self._minute = -1
        self.tune(10, 1)
        self._set_time(now_ms)
        super().__init__(now_ms)

    def _first(self) -> int:
        return self._renewed[FREQUENCY_NEW]

    def tune(self, log_factor: int, decay_minutes: int) -> None:
        """Set lfu-log-factor and lfu-decay-time."""
        self._decay_minutes = decay_minutes
        self._chances = [
            1.0 / (max(0, counter - FREQUENCY_NEW) * log_factor + 1) for counter in range(FREQUENCY_MAX)
        ]
        """By counter: the chance that a use increments it."""
        self._chances.append(0.0)

    def advance(self, now_ms: int) -> None:
        """Set the time of the following accesses."""
        self._set_time(now_ms)
        self._turn()

    def _set_time(self, now_ms: int) -> None:
        self.now_ms = now_ms
        minute = now_ms // MINUTE_MS
        if minute != self._minute:
            self._minute = minute
            self._renewed = [minute << 8 | counter for counter in range(FREQUENCY_MAX + 1)]
            """By counter: the record of a key that is used in this minute."""

    def note(self, slot: int, key: bytes, *, always: bool = False) -> None:
        """Record the use of an existing key. `always` records it also while `paused` is set."""
        if self.paused and not always:
            return
        records = self.by_slot[slot]
        if records is None or (record := records.get(key)) is None:
            self._of(slot)[key] = self._renewed[FREQUENCY_NEW]
            return
        counter = record & 255 if record >> 8 == self._minute else self._decayed(record)
        if self._random() < self._chances[counter]:
            counter += 1
        records[key] = self._renewed[counter]

    def _decayed(self, record: int) -> int:
        """Return the counter of a record, less one for each `lfu-decay-time` minutes since."""
        counter = record & 255
        if not self._decay_minutes:
            return counter
        return max(0, counter - (self._minute - (record >> 8)) // self._decay_minutes)

    def scores(self, slot: int, keys: Iterable[bytes]) -> list[int]:
        return [*map(self._decayed, super().scores(slot, keys))]

    def frequency(self, slot: int, key: bytes) -> int:
        """Return the present counter of a key."""
        return self._decayed((self.by_slot[slot] or _NO_RECORDS).get(key, self._missing))

    def set_frequency(self, slot: int, key: bytes, frequency: int) -> None:
        """Set the counter of a key."""
        self._of(slot)[key] = self._renewed[frequency]


type Accesses = AccessTimes | AccessFrequencies
"""The records of one database."""
