"""Observers for tests."""

from collections.abc import Callable

from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.keyspace.observers import EVERY_KEY, Observer, Replacement


class CallingObserver(Observer):
    """Observer of all keys that passes each event to a function, and keeps the replacements."""

    def __init__(self, on_event: Callable[[Database, bytes, bytes], object]) -> None:
        self._on_event = on_event
        self.replacements: list[Replacement] = []

    def key_changed(self, database: Database, event: bytes, key: bytes) -> None:
        self._on_event(database, event, key)

    def keys_replaced(self, replacement: Replacement) -> None:
        self.replacements.append(replacement)


def observe(keyspace: Keyspace, on_event: Callable[[Database, bytes, bytes], object]) -> CallingObserver:
    """Call `on_event` with (database, event, key) for each event of a keyspace."""
    observer = CallingObserver(on_event)
    keyspace.observers.add(observer, keys=EVERY_KEY)
    return observer
