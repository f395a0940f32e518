"""Listeners: report the changes of one keyspace to several receivers. Without any, nothing is called."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import TypeAlias

from ironkv.state.keyspace.keyspace import EVERY_KEY, Database, Keyspace

Listener: TypeAlias = Callable[[Database, bytes, bytes], None]
"""Called with (database, event, key) after a change."""
Keys: TypeAlias = Container[tuple[int, bytes]]
"""Keys, each with the index of its database."""


class Listeners:
    """The listeners of a keyspace: sets `Keyspace.listener` to call all of them."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._listeners: dict[Listener, Keys] = {}

    def add(self, listener: Listener, keys: Keys = EVERY_KEY) -> None:
        """Add a listener. It receives each event once, however often it was added.

        If it cares only for the (database index, key) that are in `keys` at the time, it may miss others.
        """
        if listener not in self._listeners:
            self._listeners[listener] = keys
            self._connect()

    def remove(self, listener: Listener) -> None:
        if listener in self._listeners:
            del self._listeners[listener]
            self._connect()

    def _connect(self) -> None:
        wanted = [*self._listeners.values()]
        self._keyspace.heard = wanted[0] if len(wanted) == 1 else _AnyOf(wanted) if wanted else EVERY_KEY
        match [*self._listeners]:
            case []:
                self._keyspace.listener = None
            case [listener]:
                self._keyspace.listener = listener
            case listeners:
                self._keyspace.listener = _all_of(tuple(listeners))


class _AnyOf:
    """Union of keys that may still change."""

    def __init__(self, parts: list[Keys]) -> None:
        self._parts = parts

    def __contains__(self, key: object) -> bool:
        for part in self._parts:  # noqa: SIM110 (`any` takes three times as long)
            if key in part:
                return True
        return False


def _all_of(listeners: tuple[Listener, ...]) -> Listener:
    def dispatch(database: Database, event: bytes, key: bytes) -> None:
        for listener in listeners:
            listener(database, event, key)

    return dispatch
