"""The databases: values and deadlines by key, and the rules of expiry.

The keyspace knows two times, both in milliseconds since the epoch and both given from outside:

    stamp_ms   the time of the state: the timestamp of the last applied entry. A key whose deadline is at or
               before it is expired, permanently, for every command and on every replica.
    now_ms     the time of the current command. While an entry is applied it equals `stamp_ms`. For a read
               it is the leader's clock and may be ahead.

A read that meets a key with stamp_ms < deadline <= now_ms raises `ExpiryNotLogged`. The key is about to
expire, but the expiry must be logged before a client sees it. Otherwise the key could reappear under the next
leader.

A string is plain `bytes` in its slot's dict, so GET is a lookup and a type check. Other types are objects of
their own classes (`values.Structure`), or are packed while they are small and not in use (`packing`). Nothing
here depends on the order of Python's string hashing.

Two hooks report changes. While they are unset, they cost next to nothing:

    before   `Keyspace.before_write` runs before the first change to a slot since `mark_images`, so that a
             snapshot can capture the slot unchanged. A structure counts as changed as soon as a write has
             found it, because a write cannot change a structure without finding it.
    after    `Keyspace.listener` receives the event and the key, as in Redis's keyspace notifications.

Invariants between two commands
    K1  a key with a deadline has a value: deadlines[slot] names only keys of values[slot]
    K2  the expiry index holds exactly the pairs (key, deadline) of `deadlines`
    K3  no value is None, and no structure is empty: an emptied structure is removed; only a stream may be
        empty, because it remembers ids and groups
    K4  the order of a slot's dict is part of the state and the same on all replicas: SCAN relies on it, so
        snapshots preserve it
    K5  `field_deadlines` names every hash with field deadlines, with the earliest of them or an earlier time
"""

from __future__ import annotations

import random
from array import array
from binascii import crc_hqx
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager
from itertools import accumulate, compress, islice
from operator import mul
from typing import ClassVar, Final

from ironkv.errors import WrongType
from ironkv.interruption import interruptible
from ironkv.state.expiry import BUCKET_BITS, BUCKET_MS, ExpiryIndex
from ironkv.state.keyspace.accesses import AccessFrequencies, AccessTimes
from ironkv.state.slots import BRACE, SLOTS, slot_of
from ironkv.state.tables.encoding_limits import DEFAULT
from ironkv.state.tables.feature_level import LOWEST, SIZE_LIMITS
from ironkv.state.tables.libraries import Libraries
from ironkv.state.tables.migration import NO_EXPIRY_MS, Migration
from ironkv.state.tables.sessions import Sessions
from ironkv.state.tables.sharding import Sharding
from ironkv.state.tables.size_limits import ENTRY_BYTES, EVALUATED_SCRIPTS_BYTES, LOADED_SCRIPTS_BYTES
from ironkv.state.tables.users import User
from ironkv.state.types.field_expiry import NEVER, Deadlines, ExpiringHash, LiveFields
from ironkv.state.types.packing import (
    IMMUTABLE,
    PACKED_AT_ONCE,
    UNPACKED_MAX,
    PackedValue,
    packed,
    shared_copy,
)
from ironkv.state.types.random_access import random_index
from ironkv.state.types.values import Value, type_name

DATABASES: Final = 16

TRIES: Final = 100
"""Attempts to find a live random key. After that, the first live key is used."""

SWEEP_WORTH = 10_000
"""Maximum keys of a cleared database that is freed at once."""

EVALUATED_MAX: Final = 500
"""Maximum scripts kept for EVALSHA that only EVAL has added, as in Redis 7.4 (LRU_LIST_LENGTH)."""

SWEEP_SLOTS: Final = 128
"""Slots of a cleared database that each purge frees: about 2 ms for a database of a million keys."""

_ALL_OWNED: Final = b"\1" * SLOTS


class ExpiryNotLogged(Exception):
    """A read met an expired key, but the expiry is not logged yet: log a tick, then read again."""


class _EveryKey:
    def __contains__(self, key: object) -> bool:
        return True


EVERY_KEY: Final = _EveryKey()


def _no_accesses(index: int) -> None:
    return None


class Database:
    """One of the numbered databases. `values` and `deadlines` are lists of dicts, one per slot."""

    __slots__ = (
        "accesses", "changed", "deadlines", "expiry_index", "field_deadlines", "index", "keyspace", "values",
        "write_seen",
    )  # fmt: skip

    is_draft: ClassVar = False
    """Whether structures belong to another keyspace until a write asks for them (`state.keyspace.draft`)."""

    def __init__(self, keyspace: Keyspace, index: int) -> None:
        self.keyspace = keyspace
        self.index = index
        self.changed = bytearray(SLOTS)
        """By slot: 1 if the slot differs from its newest snapshot."""
        self.accesses = keyspace.make_accesses(index)
        """Uses of the keys, or None while no eviction policy needs them (not state)."""
        self._begin()

    def clear(self) -> None:
        """Remove every key. The memory of many keys is freed in steps (see `Keyspace.sweep`)."""
        if self.keyspace.before_replace is not None:
            self.keyspace.before_replace(self, None)
        count = len(self)
        self.keyspace.changes += count
        self.keyspace.clears += 1
        self.keyspace.free_later(self)
        self.mark_all()
        self._begin()
        if self.accesses is not None:
            self.accesses.clear()

    def _begin(self) -> None:
        self.write_seen = bytearray(SLOTS)
        """By slot: 1 if the `before_write` hook has already run for its dict since `mark_images`.

        It moves with the dict when databases are swapped. A second call of the hook would capture a changed
        slot.
        """
        self.values: list[dict[bytes, Value]] = [{} for _ in range(SLOTS)]
        self.deadlines: list[dict[bytes, int] | None] = [None] * SLOTS
        self.expiry_index = ExpiryIndex()
        self.field_deadlines = Deadlines()
        """By key of a hash: a time before which none of its fields expires. It may name other keys, too."""

    # -- reading

    def find(self, key: bytes, as_stored: bool = False) -> Value | None:
        """Return the live value of `key`, or None, without changes. Raises ExpiryNotLogged (reads only).

        A write may change the structure that it has found, until its handler returns. With `as_stored`, the
        value may be packed and must not be changed; that suffices for its type, encoding and length.
        """
        slot = slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF
        value = self.values[slot].get(key)
        keyspace = self.keyspace
        deadlines = self.deadlines[slot]
        if deadlines and key in deadlines and self._is_dead(deadlines[key]):
            value = None
        elif type(value) is ExpiringHash and value.deadlines.from_ms <= keyspace.now_ms:
            value = None if self._has_expired(value) else LiveFields(value, self._is_dead, keyspace.now_ms)
        if value is None:
            if not keyspace.applying:
                keyspace.misses += 1
            return None
        if self.accesses is not None:
            self.accesses.note(slot, key)
        if not keyspace.applying:
            keyspace.hits += 1
            if type(value) is PackedValue and not as_stored:
                return shared_copy(value)
        elif type(value) is bytes or as_stored:
            return value
        elif type(value) is PackedValue or self.is_draft or not self.write_seen[slot]:
            return self.own(slot, key, value)
        return value

    def own(self, slot: int, key: bytes, value: Value) -> Value:
        """Return a structure that a write may change, in place of the one that it has found."""
        if not self.write_seen[slot]:
            self.touch(slot)
        if type(value) is PackedValue:
            value = self.values[slot][key] = value.unpacked()
            self.keyspace.pack_later(self.index, key)
        return value

    def pack(self, key: bytes) -> None:
        """Pack the value of a key if it is a small collection. No handler may be running (P2)."""
        values = self.values[slot_of(key)]
        if key in values:
            values[key] = packed(values[key])

    def peek(self, key: bytes) -> Value | None:
        """Return what `find` returns with `as_stored`, but do not record a use of the key."""
        if self.accesses is None:
            return self.find(key, True)
        accesses = self.accesses
        self.accesses = None
        try:
            return self.find(key, True)
        finally:
            self.accesses = accesses

    def lives(self, key: bytes) -> bool:
        """Return whether an existing key is live. Raises ExpiryNotLogged (reads only)."""
        slot = slot_of(key)
        deadlines = self.deadlines[slot]
        if deadlines and key in deadlines and self._is_dead(deadlines[key]):
            return False
        value = self.values[slot][key]
        return type(value) is not ExpiringHash or not self._has_expired(value)

    def string(self, key: bytes) -> bytes | None:
        """Return the live string at `key`, or None. Raises WrongType, ExpiryNotLogged."""
        value = self.find(key, True)
        if value is None or type(value) is bytes:
            return value
        raise WrongType

    def deadline(self, key: bytes) -> int | None:
        """Return the deadline of a live key in ms, or None. Raises ExpiryNotLogged."""
        deadlines = self.deadlines[slot_of(key)]
        deadline = deadlines.get(key) if deadlines else None
        return None if deadline is None or self._is_dead(deadline) else deadline

    def next_deadline(self, key: bytes) -> int:
        """Return a time in ms before which neither the key nor a field of it expires; NEVER without one."""
        slot = slot_of(key)
        stamp_ms = self.keyspace.stamp_ms
        deadline_ms = (self.deadlines[slot] or {}).get(key, NEVER)
        if self.field_deadlines.by_name and type(value := self.values[slot].get(key)) is ExpiringHash:
            deadline_ms = min(deadline_ms, value.deadlines.next_ms(stamp_ms))
        return deadline_ms if deadline_ms > stamp_ms else NEVER

    def _is_dead(self, deadline: int) -> bool:
        keyspace = self.keyspace
        if deadline <= keyspace.stamp_ms:
            return True
        if deadline <= keyspace.now_ms and keyspace.migration is None:
            raise ExpiryNotLogged
        return False

    def _has_expired(self, value: Value) -> bool:
        """Return whether all fields of a hash have expired. Raises ExpiryNotLogged (reads only)."""
        return (
            type(value) is ExpiringHash
            and not value.lives_after(self.keyspace.now_ms)
            and self._is_dead(value.deadlines.latest_ms())
        )

    # -- writing (only while an entry is applied)

    def touch(self, slot: int) -> None:
        """Prepare a slot for its first change since `mark_images`: run `before_write` and mark the slot."""
        imager = self.keyspace.before_write
        if imager is not None:
            imager(self.values[slot])
        self.write_seen[slot] = self.changed[slot] = 1

    def mark_all(self) -> None:
        """Mark every slot that holds keys as changed, because its contents are about to be replaced.

        The dicts themselves stay unchanged, so a snapshot in progress can continue to read them.
        """
        for slot in compress(range(SLOTS), self.values):
            self.changed[slot] = 1

    def log_as(self, command: list[bytes]) -> None:
        """Name the command that the log gets in place of the current write, if a script has called it.

        A handler builds it from the options that it has parsed, with an absolute deadline or with the members
        that it has chosen, as Redis does for its replicas. This has an effect only if `is_draft` is set.
        """

    def notify(self, event: bytes, key: bytes) -> None:
        """Count a change, and report it to the listener after it was made.

        https://redis.io/docs/latest/develop/use/keyspace-notifications/
        """
        keyspace = self.keyspace
        keyspace.changes += 1
        if keyspace.listener is not None and (self.index, key) in keyspace.heard:
            keyspace.listener(self, event, key)

    def publish_event(self, event: bytes, key: bytes) -> None:
        """Report an event to the listener without counting it, such as a side effect or an expiry."""
        listener = self.keyspace.listener
        sharding = self.keyspace.sharding
        if listener is not None and (sharding is None or sharding.owned[slot_of(key)]):
            listener(self, event, key)

    def publish_overwrite(self, key: bytes, old: Value | None, new: Value) -> None:
        """Report that the live value `old`, if there was one, is replaced as a whole."""
        if old is not None and self.keyspace.listener is not None:
            self.publish_event(b"overwritten", key)
            if type_name(old) != type_name(new):
                self.publish_event(b"type_changed", key)

    def set(self, key: bytes, value: Value, as_new: bool = False) -> None:
        """Set a key to a value. The old value and its deadline are removed.

        With `as_new`, the event is `new` also for an existing key, for commands with which Redis deletes the
        key first. Here it must keep its place for SCAN (K4).
        """
        slot = slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF
        if not self.write_seen[slot]:
            self.touch(slot)
        values = self.values[slot]
        deadlines = self.deadlines[slot]
        was_dead = False
        if deadlines and key in deadlines:
            was_dead = self._end_deadline(key, deadlines)
        if self.keyspace.listener is not None and (self.index, key) in self.keyspace.heard:
            if as_new or was_dead or key not in values or self._has_expired(values[key]):
                self.publish_event(b"new", key)
            else:
                self.publish_overwrite(key, values[key], value)
        if type(value) not in IMMUTABLE:
            value = self.list_fields(key, value)
            self.keyspace.pack_later(self.index, key)
        values[key] = value
        if self.accesses is not None:
            self.accesses.note(slot, key)

    def set_until(self, key: bytes, value: bytes, deadline_ms: int) -> None:
        """Do what `set` and `set_deadline` do for a string, in fewer steps.

        The deadline must not have passed, and no listener may need the events of the key.
        """
        slot = slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF
        if not self.write_seen[slot]:
            self.touch(slot)
        deadlines = self.deadlines[slot]
        if deadlines is None:
            deadlines = self.deadlines[slot] = {}
        before_ms = deadlines.pop(key, None)
        if before_ms is None:
            self.expiry_index.add(key, deadline_ms)
        else:
            if before_ms >> BUCKET_BITS != deadline_ms >> BUCKET_BITS:  # else the index has the key already
                self.expiry_index.discard(key, before_ms)
                self.expiry_index.add(key, deadline_ms)
            self.keyspace.expired += before_ms <= self.keyspace.stamp_ms
        deadlines[key] = deadline_ms
        self.values[slot][key] = value
        if self.accesses is not None:
            self.accesses.note(slot, key)

    def list_fields(self, key: bytes, value: Value) -> Value:
        """List a hash with field deadlines for `purge` (K5). Return the value as it must be stored."""
        if type(value) is LiveFields:
            value = value.stored
        if type(value) is ExpiringHash:
            self.field_deadlines.lower(key, value.deadlines.from_ms)
        return value

    def update(self, key: bytes, value: Value) -> None:
        """Change a live key's value and keep its deadline. An expired key is replaced as by `set`."""
        slot = slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF
        if not self.write_seen[slot]:
            self.touch(slot)
        values = self.values[slot]
        deadlines = self.deadlines[slot]
        was_dead = False
        if (
            deadlines
            and key in deadlines
            and (deadlines[key] <= self.keyspace.stamp_ms or self._has_expired(values[key]))
        ):
            was_dead = self._end_deadline(key, deadlines)
        if self.keyspace.listener is not None and (was_dead or key not in values):
            self.publish_event(b"new", key)
        if self.accesses is not None and key not in values:  # `find` has recorded the use of other keys
            self.accesses.note(slot, key)
        values[key] = value

    def _end_deadline(self, key: bytes, deadlines: dict[bytes, int]) -> bool:
        """Remove a key's deadline and return whether it had passed, so that the key was expired."""
        deadline = deadlines.pop(key)
        self.expiry_index.discard(key, deadline)
        if deadline > self.keyspace.stamp_ms:
            return False
        self.keyspace.expired += 1
        self.publish_event(b"expired", key)
        return True

    def remove(self, key: bytes) -> bool:
        """Delete the key and return whether it was live."""
        slot = slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF
        if key not in self.values[slot]:
            return False
        if not self.write_seen[slot]:
            self.touch(slot)
        value = self.values[slot].pop(key)
        was_live = type(value) is not ExpiringHash or not self._has_expired(value)
        if not was_live and value:
            self.publish_event(b"hexpired", key)
        if self.field_deadlines.by_name:
            self.field_deadlines.discard(key)
        if self.accesses is not None:
            self.forget_accesses(slot, key)
        deadlines = self.deadlines[slot]
        if deadlines and key in deadlines:
            return not self._end_deadline(key, deadlines) and was_live
        return was_live

    def remove_all(self, keys: list[bytes]) -> list[bytes]:
        """Delete keys, and return those that were live."""
        removed: list[bytes] = []
        all_values = self.values
        all_deadlines = self.deadlines
        write_seen = self.write_seen
        uses = None if self.accesses is None else self.accesses.by_slot
        for key in keys:
            slot = slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF
            values = all_values[slot]
            if write_seen[slot] and not all_deadlines[slot] and type(values.get(key)) is bytes:
                del values[key]
                if uses is not None and (records := uses[slot]):
                    records.pop(key, None)
                removed.append(key)
            elif self.remove(key):
                removed.append(key)
            if not values:
                self._release(slot)
        return removed

    def _release(self, slot: int) -> None:
        """Free the tables of a slot without keys. They would take 9 MB of a database that has few keys."""
        if self.write_seen[slot] and not self.values[slot]:
            self.values[slot].clear()
            if (deadlines := self.deadlines[slot]) is not None:
                deadlines.clear()
            if self.accesses is not None and not self.is_draft:
                self.accesses.by_slot[slot] = None

    @contextmanager
    def empty_slots_set_aside(self) -> Iterator[None]:
        """Free the dicts of all slots without keys, and then create new ones. No snapshot may be running.

        A dict keeps its table when its last key is deleted, and FLUSHALL creates dicts between the old keys.
        """
        empty = array("H", (slot for slot, values in enumerate(self.values) if not values))
        meanwhile: dict[bytes, Value] = {}  # a script in a thread may be reading
        for slot in empty:
            self.values[slot], self.deadlines[slot] = meanwhile, None
            if self.accesses is not None:
                self.accesses.by_slot[slot] = None
        try:
            yield
        finally:
            for slot in empty:
                self.values[slot] = {}

    def set_deadline(self, key: bytes, deadline_ms: int) -> None:
        """Set the deadline of a live key. If it has already passed, delete the key."""
        if deadline_ms <= self.keyspace.stamp_ms:
            self.remove(key)
            return
        slot = slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF
        if not self.write_seen[slot]:
            self.touch(slot)
        deadlines = self.deadlines[slot]
        if deadlines is None:
            deadlines = self.deadlines[slot] = {}
        before_ms = deadlines.get(key)
        deadlines[key] = deadline_ms
        if before_ms is None:
            self.expiry_index.add(key, deadline_ms)
        elif before_ms >> BUCKET_BITS != deadline_ms >> BUCKET_BITS:  # else the index has the key already
            self.expiry_index.discard(key, before_ms)
            self.expiry_index.add(key, deadline_ms)

    def clear_deadline(self, key: bytes) -> bool:
        """Remove the deadline of a live key and return whether it had one."""
        slot = slot_of(key)
        deadlines = self.deadlines[slot]
        if not deadlines or deadlines.get(key, 0) <= self.keyspace.stamp_ms:
            return False
        if self._has_expired(self.values[slot][key]):
            return False
        if not self.write_seen[slot]:
            self.touch(slot)
            deadlines = self.deadlines[slot]  # a draft has copied them
            assert deadlines is not None
        self.expiry_index.discard(key, deadlines.pop(key))
        return True

    def purge(self, maximum: int) -> int:
        """Free up to `maximum` expired keys of buckets that have passed, and return how many were freed."""
        keys = self.expiry_index.due(self.keyspace.stamp_ms, maximum)
        for key in keys:
            slot = slot_of(key)
            if not self.write_seen[slot]:
                self.touch(slot)
            deadlines = self.deadlines[slot]
            assert deadlines is not None, "K2: the calendar names a key without a deadline"
            del deadlines[key]
            del self.values[slot][key]
            self.field_deadlines.discard(key)
            if self.accesses is not None:
                self.accesses.forget(slot, key)
            self.publish_event(b"expired", key)
        self.keyspace.expired += len(keys)
        return len(keys) + (self._purge_fields(maximum - len(keys)) if self.field_deadlines.by_name else 0)

    def _purge_fields(self, maximum: int) -> int:
        """Free up to `maximum` expired fields of buckets that have passed, and return how many were freed.

        A hash whose fields have all expired counts as one. It is freed at once, like a key.

        `field_deadlines` may differ between replicas, but the result may not. So a hash takes its turn only
        if its earliest deadline is the listed one. Otherwise it is listed again.
        """
        current_ms = self.keyspace.stamp_ms >> BUCKET_BITS << BUCKET_BITS
        freed = 0
        while freed < maximum and (listed := self.field_deadlines.first())[0] < current_ms:
            listed_ms, key = listed
            self.field_deadlines.discard(key)
            slot = slot_of(key)
            value = self.values[slot].get(key)
            if type(value) is not ExpiringHash:
                continue
            if value.deadlines.first()[0] == listed_ms:
                if not self.write_seen[slot]:
                    self.touch(slot)
                is_whole = not value.lives_after(current_ms - 1)
                count = len(value) if is_whole else value.expire(current_ms, maximum - freed)
                freed += 1 if is_whole else count
                self.keyspace.expired_fields += count
                if not is_whole:  # else `remove` publishes it
                    self.publish_event(b"hexpired", key)
                if is_whole or not len(value):
                    self.remove(key)
                    self.publish_event(b"del", key)
                    continue
            if (first_ms := value.deadlines.first()[0]) != NEVER:
                self.field_deadlines.set(key, first_ms)
        return freed

    def forget_accesses(self, slot: int, key: bytes) -> None:
        """Remove the record of a deleted key's uses."""
        if self.accesses is not None:
            self.accesses.forget(slot, key)

    def restore(self, key: bytes, value: Value, deadline_ms: int | None) -> None:
        """Restore a key from a snapshot, even an expired one.

        All replicas must purge an expired key at the same entry.
        """
        slot = slot_of(key)
        self.values[slot][key] = value if type(value) is bytes else packed(value)
        if deadline_ms is not None:
            deadlines = self.deadlines[slot]
            if deadlines is None:
                deadlines = self.deadlines[slot] = {}
            deadlines[key] = deadline_ms
            self.expiry_index.add(key, deadline_ms)
        if type(value) is not bytes:
            self.list_fields(key, value)

    # -- statistics and all keys

    def __len__(self) -> int:
        """Return the number of keys in memory."""
        return sum(map(len, self.values))

    @property
    def owned(self) -> bytes:
        """By slot: 1 unless its keys arrive from another shard, or are left over from a move."""
        return _ALL_OWNED if self.keyspace.sharding is None else self.keyspace.sharding.owned

    @property
    def served(self) -> bytes:
        """By slot: 1 if it is owned, and not frozen for a move."""
        return _ALL_OWNED if self.keyspace.sharding is None else self.keyspace.sharding.served

    def key_count(self) -> int:
        """Return the number of keys in the owned slots, including expired keys that are not purged yet."""
        return sum(map(len, compress(self.values, self.owned)))

    def deadline_count(self) -> int:
        """Return the number of keys in the owned slots that have a deadline."""
        return sum(len(deadlines) for deadlines in compress(self.deadlines, self.owned) if deadlines)

    def has_field_deadlines(self) -> bool:
        """Return whether any hash has a field with a deadline."""
        listed = (self.values[slot_of(key)].get(key) for key in self.field_deadlines.by_name)
        return any(type(value) is ExpiringHash and value.has_deadlines() for value in listed)

    def average_left_ms(self, now_ms: int) -> int:
        """Return the average time to live in ms, sampled from one key per slot; 0 without deadlines."""
        left = [max(0, next(iter(deadlines.values())) - now_ms) for deadlines in self.deadlines if deadlines]
        return sum(left) // len(left) if left else 0

    @interruptible
    def keys(self) -> Iterator[bytes]:
        """Yield every live key of the owned slots, slot by slot. Raises ExpiryNotLogged (reads only)."""
        for slot, values in compress(enumerate(self.values), self.owned):
            if values:
                yield from self.live(slot)

    @interruptible
    def live(self, slot: int) -> Iterable[bytes]:
        """Return the live keys of a slot, in the slot's order. Raises ExpiryNotLogged (reads only)."""
        values = self.values[slot]
        deadlines = self.deadlines[slot]
        if self.field_deadlines.from_ms <= self.keyspace.now_ms:
            return list(filter(self.lives, values))
        if not deadlines:
            return values
        return [key for key in values if key not in deadlines or not self._is_dead(deadlines[key])]

    def due_from_ms(self) -> int | None:
        """Return the timestamp from which a purge frees keys or fields, or None."""
        due_ms = self.expiry_index.due_from_ms()
        field_ms = self.field_deadlines.from_ms
        if field_ms == NEVER:
            return due_ms
        fields_due_ms = (field_ms >> BUCKET_BITS) + 1 << BUCKET_BITS
        return fields_due_ms if due_ms is None else min(due_ms, fields_due_ms)

    def random_key(self, choose: random.Random) -> bytes | None:
        """Return a random live key, or None. Raises ExpiryNotLogged (reads only)."""
        ends = list(accumulate(map(mul, map(len, self.values), self.owned)))
        for _ in range(TRIES if ends[-1] else 0):
            index = random_index(ends[-1], choose)
            slot = bisect_right(ends, index)
            values = self.values[slot]
            key = next(islice(values, index - (ends[slot] - len(values)), None))
            if self.lives(key):
                return key
        return next(self.keys(), None)


class Keyspace:
    """All databases, the time of the state, and the random generators."""

    __slots__ = (
        "_read_rng",
        "_rng",
        "_rng_index",
        "allowed_scripts",
        "applied_index",
        "applying",
        "before_replace",
        "before_write",
        "changes",
        "clears",
        "databases",
        "encoding_limits",
        "evaluated",
        "evicted",
        "expired",
        "expired_fields",
        "feature_level",
        "for_others",
        "heard",
        "hits",
        "libraries",
        "listener",
        "logged_form",
        "make_accesses",
        "migration",
        "misses",
        "now_ms",
        "on_message",
        "on_sharding",
        "on_users",
        "outdated_members",
        "packing_due",
        "pending_free",
        "refused_scripts",
        "reported_scripts",
        "scripted",
        "scripts",
        "sessions",
        "sharding",
        "stamp_ms",
        "swept",
        "unpacked",
        "users",
    )

    def __init__(self) -> None:
        self.stamp_ms = 0
        self.now_ms = 0
        self.applied_index = 0
        """Index of the entry that is being applied, or was applied last."""
        self._rng = random.Random(0)
        self._rng_index = 0
        """Index of the entry for which `_rng` was created."""
        self._read_rng = random.Random()
        self.scripted = False
        """True while a script calls commands. SORT then sorts the members of sets, as Redis does."""
        self.changes = 0
        """Changes that commands made to keys since this process started (a statistic, not state)."""
        self.expired = self.expired_fields = self.evicted = 0
        """Keys and fields of hashes that expired, and evicted keys, since this process started (no state)."""
        self.hits = self.misses = 0
        """Keys that reads found and did not find since this process started (a statistic, not state)."""
        self.clears = 0
        """Clears and sweeps since this process started (a statistic, not state)."""
        self.swept = 0
        """Keys of cleared databases freed by `sweep` since this process started (a statistic, not state)."""
        self.pending_free: list[tuple[list[dict[bytes, Value]], list[dict[bytes, int] | None]]] = []
        """Values and deadlines of cleared databases, by slot: memory still to be freed (not state)."""
        self.unpacked: OrderedDict[tuple[int, bytes], None] = OrderedDict()
        """(database, key) of the structures that writes have unpacked or created, oldest first (no state)."""
        self.packing_due = False
        """Whether they are too many. Each loop over commands then calls `pack_oldest` between two of them."""
        self.make_accesses: Callable[[int], AccessTimes | AccessFrequencies | None] = _no_accesses
        """Returns the records of uses for a new database with this number (see `Database.accesses`)."""
        self.databases: list[Database | None] = [None] * DATABASES
        """Databases by number; None until the first use (see `database`)."""
        self.scripts: dict[bytes, bytes] = {}
        """SHA-1 in hexadecimal -> text of a script, for EVALSHA, in order of arrival."""
        self.evaluated: dict[bytes, None] = {}
        """Scripts that only EVAL has added, oldest first: at most `EVALUATED_MAX`."""
        self.refused_scripts: dict[bytes, bytes] = {}
        """SHA-1 of each script that ended a node -> the report (`commands.scripting.refused_scripts`)."""
        self.allowed_scripts: dict[bytes, bytes] = {}
        """SHA-1 -> report of such scripts that an administrator has allowed since."""
        self.reported_scripts: dict[bytes, bytes] = {}
        """SHA-1 -> report of such scripts that is not in the log yet: known to this node only, not state."""
        self.libraries = Libraries()
        """Libraries of functions, for FCALL. FLUSHALL keeps them, and the scripts."""
        self.encoding_limits = DEFAULT
        self.users: dict[bytes, User] = {}
        """Users that were created or changed. The default user exists without an entry here."""
        self.feature_level = LOWEST
        """Level of the commands and results that all members can apply.

        A handler checks it if a newer version changes the handler's result.
        """
        self.migration: Migration | None = None
        """The Redis server that the cluster follows. Meanwhile, only that server writes and expires keys."""
        self.sessions = Sessions()
        self.sharding: Sharding | None = None
        """The slots that this cluster serves if it is a shard. Without shards it serves all."""
        self.outdated_members: tuple[str, ...] = ()
        """Members that keep the level from rising: known to the leader only, not state."""
        self.for_others = False
        """Whether the entry being applied has no client on this node, so that its calls are not counted."""
        self.applying = False
        """True while an entry is applied. A structure that is found now may be changed."""
        self.logged_form: list[bytes] | None = None
        """Command to log for a script's current write (`Database.log_as`); None for the request itself."""
        self.before_write: Callable[[dict[bytes, Value]], None] | None = None
        """Called with a slot's values before they or their deadlines change (see the module's docstring)."""
        self.heard: Container[tuple[int, bytes]] = EVERY_KEY
        """The (database index, key) whose events `listener` needs. It may also get others."""
        self.listener: Callable[[Database, bytes, bytes], None] | None = None
        """Called with (database, event, key) after a change."""
        self.on_message: Callable[[bool, bytes, bytes], None] | None = None
        """Called for a published message in the log: (whether to a shard channel, channel, message)."""
        self.on_users: Callable[[], None] | None = None
        """Called when users have changed."""
        self.on_sharding: Callable[[], None] | None = None
        """Called when `sharding` has changed."""
        self.before_replace: Callable[[Database, Database | None], None] | None = None
        """Called with a database before its contents are replaced, and with the source of its new contents.

        The second one is None if the database is cleared. FLUSHDB, FLUSHALL and SWAPDB change many keys
        without an event for each.
        """

    @property
    def rng(self) -> random.Random:
        """The random generator for writes, seeded with the entry's index: all replicas choose the same.

        Reads must not use it. One replica answers a read, and the others never see it.
        """
        if self._rng_index != self.applied_index:
            self._rng_index = self.applied_index
            self._rng = random.Random(self.applied_index)
        return self._rng

    @property
    def read_rng(self) -> random.Random:
        """The random generator for reads. Their results may differ between nodes."""
        return self._read_rng

    def may_have_unlogged_expiry(self, now_ms: int) -> bool:
        """Return whether a key may have expired between the newest entry and `now_ms`. False is certain."""
        if self.migration is not None:
            return False
        firsts = [database.due_from_ms() for database in self.used()]
        return any(first is not None and first - BUCKET_MS <= now_ms for first in firsts)

    # -- scripts and libraries of functions

    def own_scripts(self) -> tuple[dict[bytes, bytes], dict[bytes, None]]:
        """Return `scripts` and `evaluated` to be changed."""
        return self.scripts, self.evaluated

    def own_libraries(self) -> Libraries:
        """Return `libraries` to be changed."""
        return self.libraries

    def add_script(self, sha: bytes, text: bytes, *, loaded: bool) -> None:
        """Keep a script's text for EVALSHA.

        Scripts from SCRIPT LOAD stay until SCRIPT FLUSH. If those that only EVAL has added are too many or
        too large, the oldest of them are removed.
        """
        scripts, evaluated = self.own_scripts()
        is_limited = self.feature_level >= SIZE_LIMITS
        if loaded and is_limited and self.loaded_bytes() + len(text) + ENTRY_BYTES > LOADED_SCRIPTS_BYTES:
            loaded = False  # SCRIPT LOAD refuses such a script, but the source of a migration has accepted it
        if loaded:
            evaluated.pop(sha, None)
        elif sha not in scripts:
            evaluated[sha] = None
        scripts.setdefault(sha, text)
        excess = self.evaluated_bytes() - EVALUATED_SCRIPTS_BYTES if is_limited else 0
        while len(evaluated) > EVALUATED_MAX or (excess > 0 and len(evaluated) > 1):
            oldest = next(iter(evaluated))
            del evaluated[oldest]
            excess -= len(scripts.pop(oldest))

    def evaluated_bytes(self) -> int:
        """Return the length of all scripts that only EVAL has added."""
        return sum(map(len, map(self.scripts.__getitem__, self.evaluated)))

    def loaded_bytes(self) -> int:
        """Return the size of the scripts from SCRIPT LOAD, which counts against `LOADED_SCRIPTS_BYTES`."""
        count = len(self.scripts) - len(self.evaluated)
        return sum(map(len, self.scripts.values())) - self.evaluated_bytes() + ENTRY_BYTES * count

    def clear_scripts(self) -> None:
        """Remove the texts of all scripts."""
        for each in self.own_scripts():
            each.clear()

    def database(self, index: int) -> Database:
        """Return database `index` (0 to 15). It is created on first use."""
        database = self.databases[index]
        if database is None:
            database = self.databases[index] = Database(self, index)
        return database

    def used(self) -> list[Database]:
        """Return the databases that exist so far, by number."""
        return [database for database in self.databases if database is not None]

    def has_field_deadlines(self) -> bool:
        """Return whether a hash of any database has fields with deadlines."""
        return any(database.has_field_deadlines() for database in self.used())

    def swap(self, one: int, other: int) -> None:
        """Swap the contents of two databases.

        The objects keep their numbers. So a caller that holds one, as the state machine does within an entry,
        continues with the new contents of that number.
        """
        if one == other:
            return
        first = self.database(one)
        second = self.database(other)
        if self.before_replace is not None:
            self.before_replace(first, second)
            self.before_replace(second, first)
        for database in (first, second):
            database.mark_all()
        changed = int.from_bytes(first.changed) | int.from_bytes(second.changed)
        first.changed = bytearray(changed.to_bytes(SLOTS))
        second.changed = first.changed[:]
        first.values, second.values = second.values, first.values
        moved = {one: other, other: one}
        self.unpacked = OrderedDict.fromkeys((moved.get(index, index), key) for index, key in self.unpacked)
        first.write_seen, second.write_seen = second.write_seen, first.write_seen
        first.deadlines, second.deadlines = second.deadlines, first.deadlines
        first.expiry_index, second.expiry_index = second.expiry_index, first.expiry_index
        first.field_deadlines, second.field_deadlines = second.field_deadlines, first.field_deadlines
        if type(first.accesses) is type(second.accesses):
            first.accesses, second.accesses = second.accesses, first.accesses
        else:
            for accesses in (first.accesses, second.accesses):
                if accesses is not None:
                    accesses.clear()

    def mark_images(self) -> list[tuple[Database, bytearray]]:
        """Return each database and, by slot, whether it has changed since the last call.

        From now on, `before_write` runs before the next change of each slot.
        """
        found = [(database, database.changed) for database in self.used()]
        for database, _ in found:
            database.changed = bytearray(SLOTS)
            database.write_seen = bytearray(SLOTS)
        return found

    def adopt(self, other: Keyspace) -> None:
        """Take over the contents of `other`, which must not be used any more.

        Database objects stay the same.
        """
        self.stamp_ms = self.now_ms = other.stamp_ms
        self.applied_index = other.applied_index
        self.scripts = other.scripts
        self.evaluated = other.evaluated
        self.refused_scripts = other.refused_scripts
        self.allowed_scripts = other.allowed_scripts
        self.libraries = other.libraries
        self.encoding_limits = other.encoding_limits
        self.users = other.users
        self.feature_level = other.feature_level
        self.migration = other.migration
        self.sessions = other.sessions
        self.notify_users()
        self.set_sharding(other.sharding)
        for index in range(DATABASES):
            if self.databases[index] is None and other.databases[index] is None:
                continue
            mine = self.database(index)
            its = other.database(index)
            self.free_later(mine)
            mine.values = its.values
            mine.deadlines = its.deadlines
            mine.expiry_index = its.expiry_index
            mine.field_deadlines = its.field_deadlines
            mine.changed = its.changed
            mine.write_seen = its.write_seen
            if mine.accesses is not None:
                mine.accesses.clear()

    def notify_users(self) -> None:
        """Call `on_users` after users have changed."""
        if self.on_users is not None:
            self.on_users()

    def set_sharding(self, sharding: Sharding | None) -> None:
        """Replace `sharding`, and call `on_sharding`."""
        self.sharding = sharding
        if self.on_sharding is not None:
            self.on_sharding()

    def clear(self) -> None:
        """Remove every key of every database."""
        for database in self.used():
            database.clear()

    def advance(self, stamp_ms: int) -> None:
        """Advance the time of the state to an entry's timestamp. Only a migration sets it back."""
        if self.migration is not None:
            self.stamp_ms = NO_EXPIRY_MS
        elif stamp_ms > self.stamp_ms:
            self.stamp_ms = stamp_ms
        self.now_ms = self.stamp_ms

    def purge(self, maximum: int) -> None:
        """Free up to `maximum` expired keys, database by database, and part of the cleared databases."""
        if self.pending_free:
            self.sweep(SWEEP_SLOTS)
        for database in self.databases:
            if database is not None and (database.expiry_index.parts or database.field_deadlines.by_name):
                maximum -= database.purge(maximum)
                if maximum <= 0:
                    return

    def pack_later(self, index: int, key: bytes) -> None:
        """Note that a key of database `index` has become a structure."""
        self.unpacked[index, key] = None
        if len(self.unpacked) > UNPACKED_MAX:
            self.packing_due = True

    def pack_oldest(self) -> None:
        """Pack some of the keys that writes have unpacked or created. No handler may be running (P2)."""
        unpacked = self.unpacked
        self.packing_due = False
        for _ in range(min(len(unpacked), max(PACKED_AT_ONCE, len(unpacked) - UNPACKED_MAX))):
            (index, key), _ = unpacked.popitem(last=False)
            self.database(index).pack(key)

    def free_later(self, cleared: Database) -> None:
        """Leave a cleared database's memory to `sweep` if it is large or a snapshot still reads it."""
        held = self.before_write is not None and len(self.pending_free) < DATABASES
        if held or len(cleared) > SWEEP_WORTH:
            self.pending_free.append((cleared.values, cleared.deadlines))

    def sweep(self, slots: int) -> bool:
        """Free the memory of up to `slots` slots of cleared databases. Return whether there is more.

        Freeing a million keys takes a quarter of a second, which is too long for one iteration of the event
        loop. A snapshot in progress needs the cleared databases, so nothing is freed until it ends.
        """
        if self.pending_free and self.before_write is None:
            self.clears += 1
            values, deadlines = self.pending_free[0]
            self.swept += sum(map(len, values[-slots:]))
            del values[-slots:], deadlines[-slots:]
            if not values:
                del self.pending_free[0]
        return bool(self.pending_free)

    def cleared_keys(self) -> int:
        """Return the number of keys that belong to cleared databases and are not freed yet (see `sweep`)."""
        return sum(sum(map(len, values)) for values, _ in self.pending_free)

    def cleared_share(self) -> float:
        """Return the share of keys in memory, 0 to 1, that belongs to cleared databases."""
        cleared = self.cleared_keys()
        return cleared / max(cleared + sum(map(len, self.used())), 1)

    def due_from_ms(self) -> int | None:
        """Return the timestamp from which a purge frees keys, so that a tick is worth logging, or None."""
        if self.migration is not None:
            return None
        stamps = [stamp for db in self.used() if (stamp := db.due_from_ms()) is not None]
        return min(stamps, default=None)
