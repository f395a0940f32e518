"""Listeners: report the changes of one keyspace to several receivers. Without any, nothing is called."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import repeat
from typing import TypeAlias

from ironkv.keyspace.keyspace import Database, Keyspace

Listener: TypeAlias = Callable[[Database, bytes, bytes], None]
"""Called with (database, event, key) after a change."""


class Listeners:
    """The listeners of a keyspace: sets `Keyspace.listener` to call all of them."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._listeners: dict[Listener, Mapping[tuple[int, bytes], object] | None] = {}
        keyspace.is_heard = self._is_heard

    def add(self, listener: Listener, keys: Mapping[tuple[int, bytes], object] | None = None) -> None:
        """Add a listener. It receives each event once, however often it was added.

        If it cares only for the (database index, key) that are in `keys` at the time, it may miss others.
        """
        if listener not in self._listeners:
            self._listeners[listener] = keys
            self._connect()

    def _is_heard(self, index: int, names: Sequence[bytes]) -> bool:
        return any(
            keys is None or not keys.keys().isdisjoint(zip(repeat(index), names))
            for keys in self._listeners.values()
        )

    def remove(self, listener: Listener) -> None:
        if listener in self._listeners:
            del self._listeners[listener]
            self._connect()

    def _connect(self) -> None:
        match [*self._listeners]:
            case []:
                self._keyspace.listener = None
            case [listener]:
                self._keyspace.listener = listener
            case listeners:
                self._keyspace.listener = _all_of(tuple(listeners))


def _all_of(listeners: tuple[Listener, ...]) -> Listener:
    def dispatch(database: Database, event: bytes, key: bytes) -> None:
        for listener in listeners:
            listener(database, event, key)

    return dispatch
