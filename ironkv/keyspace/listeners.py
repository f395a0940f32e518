"""Listeners: report the changes of one keyspace to several receivers. Without any, nothing is called."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from ironkv.keyspace.keyspace import Database, Keyspace

Listener: TypeAlias = Callable[[Database, bytes, bytes], None]
"""Called with (database, event, key) after a change."""


class Listeners:
    """The listeners of a keyspace: sets `keyspace.listener` to call all of them."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._listeners: dict[Listener, None] = {}

    def add(self, listener: Listener) -> None:
        """Add a listener. It receives each event once, however often it was added."""
        if listener not in self._listeners:
            self._listeners[listener] = None
            self._connect()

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
