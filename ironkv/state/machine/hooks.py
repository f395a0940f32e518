"""Hooks of apply: the two ways in which a module takes part in every entry.

Both depend only on the replicated state, so every replica, a replay and the offline tools use the same. In a
plain cluster neither is active, and neither costs a call.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, TypeAlias

from ironkv.state.commands.table import Handler
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.table import Table

FindHandler: TypeAlias = Callable[[bytes], Handler | None]
"""Returns the handler for the name of a write, or None if `logged_handler` must find it."""


class WriteGuard(NamedTuple):
    """Refuses writes while an entry is applied. It is active while the contents of its table are not None.

    A gate is not enough for a rule that the log itself can switch on. A leader admits writes while earlier
    entries are not applied yet, and one of those may be that switch. For example:

        def restrict(lock: Lock, find_handler: FindHandler, items: Sequence[Any]) -> FindHandler:
            return lambda name: refuse if name == b"DEL" else find_handler(name)

        GUARD = WriteGuard(LOCK, restrict)

    `refuse` must return its error. A raised one would mean that this version does not know the command's
    form. The guard of the first module in the list decides first. No guard sees the effects of a script.
    """

    table: Table[Any]
    restrict: Callable[[Any, FindHandler, Sequence[Any]], FindHandler]
    """(Contents before the entry, lookup, items) -> lookup for this entry.

    Return the same lookup if all items may be applied, because another one turns the bulk handlers off.
    """


class Recorder(ABC):
    """Adds writes of its own to one entry. Each entry has a new one while the keyspace has a `recording`.

    An observer must not write, because it exists on one node only. A recorder runs on every replica, but
    never on a draft. So it must write only in `append`, where no command of the entry can see the result.
    """

    has_notes: bool
    """Whether `end_item` must be called after the current item."""

    @abstractmethod
    def __init__(self, keyspace: Keyspace) -> None:
        """Begin to observe the keyspace, whose time is that of the entry."""

    @abstractmethod
    def purge(self, maximum: int) -> None:
        """Purge up to `maximum` expired keys and fields, in place of the state machine."""

    @abstractmethod
    def end_item(self) -> None:
        """Look at the keys that an item has changed, before the next item changes them again."""

    @abstractmethod
    def append(self) -> None:
        """Stop observing, and write. No item follows."""
