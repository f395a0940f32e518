"""WATCH: records which keys each client watches, and whether they have changed.

A transaction that writes must have its keys watched on the leader, because only the leader knows of writes
that are logged but not yet applied. A watch on a follower can protect only a read-only transaction, and that
transaction first waits until the follower has caught up with the leader.
"""

from collections.abc import Callable, Iterable
from typing import Final

from ironkv.replication.group import Group
from ironkv.resp.keyspace_events import UNTOUCHED
from ironkv.server.client import Client
from ironkv.server.states import State
from ironkv.state.commands.table import Key
from ironkv.state.keyspace.keyspace import Database
from ironkv.state.keyspace.observers import Cause, Observer, Replacement
from ironkv.state.slots import slot_of
from ironkv.state.types.field_expiry import NEVER, ExpiringHash

KEY_BYTES: Final = 450
"""Bytes of memory for each watched key, in addition to the key's name."""
VISITED_MAX: Final = 1_000
"""Maximum number of watched keys that FLUSHDB, FLUSHALL and SWAPDB may examine within one log entry.

Beyond this number, all watches simply fail. The leader does not measure these commands in a dry run, so a
transaction of 1,000 SWAPDB could otherwise examine a million watched keys 1,000 times. A key counts once for
each of its watches, and once more for each `KEY_BYTES` of its name.
"""


class Watch:
    """Watched keys of one client, until its EXEC."""

    __slots__ = ("dirty", "fields_expire_at_ms", "keys", "memory")

    def __init__(self) -> None:
        self.keys: dict[Key, bool] = {}
        """Key -> True if it had expired before WATCH. Its removal is not a change then."""
        self.memory = 0
        """Approximate bytes for its keys."""
        self.fields_expire_at_ms = NEVER
        """Earliest deadline of a hash field that was alive at WATCH.

        EXEC must compare it with the time, because no change is reported until the expired field is purged.
        """
        self.dirty = False
        """True if a key has changed, or may have. EXEC must not run the transaction."""


class WatchedKeys(Observer):
    """Watches of all clients on this node."""

    def __init__(self, group: Group) -> None:
        self._keyspace = group.keyspace
        self._by_key: dict[Key, dict[Watch, None]] = {}
        """Watches of each key. A key leaves once it has changed, so that no later change visits them."""
        self._visited_at = 0
        self._visited = 0
        """Index of the last entry with a flush or a swap, and its count towards `VISITED_MAX`."""
        group.events.role_changed.subscribe(self._invalidate_all)

    def add(self, watch: Watch, database: Database, keys: Iterable[bytes], now_ms: int) -> None:
        """Watch more keys of a database. `now_ms` is the time of the client's read."""
        for name in keys:
            key = database.index, name
            if key not in watch.keys:
                deadline = self._deadline(key)
                watch.keys[key] = deadline is not None and deadline <= now_ms
                watch.memory += KEY_BYTES + len(name)
                self._by_key.setdefault(key, {})[watch] = None
                value = database.values[slot_of(name)].get(name)
                if type(value) is ExpiringHash and not watch.keys[key]:
                    next_ms = value.deadlines.next_ms(now_ms)
                    watch.fields_expire_at_ms = min(watch.fields_expire_at_ms, next_ms)
        self._keyspace.observers.add(self, keys=self._by_key)

    def forget(self, watch: Watch) -> None:
        for key in watch.keys:
            watching = self._by_key.get(key, {})
            if watch in watching:
                del watching[watch]
                if not watching:
                    del self._by_key[key]
        if not self._by_key:
            self._keyspace.observers.remove(self)

    def invalidate(self, is_lost: Callable[[bytes], bool]) -> None:
        """Mark the keys for which `is_lost` returns True as changed: this node will miss their changes."""
        for (_, name), watching in self._by_key.items():
            if is_lost(name):
                for watch in watching:
                    watch.dirty = True

    def _invalidate_all(self) -> None:
        """Mark all watches as changed, so that the next EXEC of each watching client fails.

        This is done when the node might miss a change. For example, a node that has lost the leadership would
        not see the new leader's writes in time. For simplicity, every change of role has this effect. That is
        safe, because a client that uses WATCH must be prepared to repeat its transaction anyway.
        """
        for watching in self._by_key.values():
            for watch in watching:
                watch.dirty = True
        self._by_key.clear()
        self._keyspace.observers.remove(self)

    def expires_at_ms(self, watch: Watch) -> int:
        """Return the earliest expiry time of the keys and fields that were alive at WATCH; 0 for never."""
        deadlines = [self._deadline(key) for key, was_dead in watch.keys.items() if not was_dead]
        if watch.fields_expire_at_ms != NEVER:
            deadlines.append(watch.fields_expire_at_ms)
        return min((deadline for deadline in deadlines if deadline is not None), default=0)

    def _deadline(self, key: Key) -> int | None:
        index, name = key
        deadlines = self._keyspace.database(index).deadlines[slot_of(name)]
        return deadlines.get(name) if deadlines else None

    # -- changes of keys

    def key_changed(self, database: Database, event: bytes, key: bytes) -> None:
        if event in UNTOUCHED:
            return
        db_key = database.index, key
        for watch in self._by_key.pop(db_key, ()):
            if event == b"expired" and watch.keys[db_key]:
                watch.keys[db_key] = False
                self._by_key.setdefault(db_key, {})[watch] = None
            else:
                watch.dirty = True

    def keys_replaced(self, replacement: Replacement) -> None:
        """Mark a watch as changed if a flush or SWAPDB has removed or created one of its keys."""
        keys_before = replacement.keys_before
        if replacement.cause in (Cause.SNAPSHOT, Cause.REFETCH):  # a follower has skipped entries
            self.invalidate(lambda key: True)
        if keys_before is None:
            return  # `invalidate` also handles the slots that move away
        if self._visited_at != self._keyspace.applied_index:
            self._visited_at = self._keyspace.applied_index
            self._visited = 0
        self._visited += sum(len(each) + len(name) // KEY_BYTES for (_, name), each in self._by_key.items())
        if self._visited > VISITED_MAX:
            self._invalidate_all()
            return
        for key, watching in self._by_key.items():
            index, name = key
            if index not in keys_before:
                continue
            slot = slot_of(name)
            has_existed = name in keys_before[index][slot]
            exists = name in self._keyspace.database(index).values[slot]
            for watch in watching:
                if watch.keys[key] and not exists:  # it had expired, so its removal is no change
                    watch.keys[key] = False
                elif has_existed or exists:
                    watch.dirty = True


class Watching(State):
    """State of a client between WATCH and EXEC."""

    def __init__(self, watches: WatchedKeys) -> None:
        self._watches = watches
        self.watch = Watch()

    @property
    def flags(self) -> str:
        return "d" * self.watch.dirty

    @property
    def memory(self) -> int:
        return self.watch.memory

    def hand_over(self, client: Client) -> Watch:
        """Take the watch away from the client and return it. The watch continues to record changes.

        The caller must release it later with `WatchedKeys.forget`.
        """
        watch = self.watch
        self.watch = Watch()
        client.leave(Watching)
        return watch

    def on_leave(self, client: Client) -> None:
        self._watches.forget(self.watch)
