"""Two hooks by which one of IronKV's optional modules, such as sharding, takes part in applying entries.

A `WriteGuard` rejects writes, and a `Recorder` adds writes of its own. Whether a hook is active depends only
on the replicated state, so all replicas, the replay after a restart and the offline tools use the same hooks.
In a cluster that does not use these modules, no hook is active and none is called.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ironkv.state.commands.table import Handler
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.table import Table

type FindHandler = Callable[[bytes], Handler | None]
"""Returns the handler for the name of a write, or None if `logged_handler` must find it."""


class WriteGuard(NamedTuple):
    """A module's check that can reject writes at the moment when their log entry is applied.

    Most writes are rejected by the leader before they are logged. That is not enough for a rule that is
    itself switched on by a log entry. If entry 10 sets a lock, the leader may log a write as entry 11 before
    it has applied entry 10. The write must then be rejected when entry 11 is applied.

    A guard belongs to a `Table` of replicated state, and is active while the contents of that table are not
    None. It works by wrapping the function that finds the handler for a command name. This guard rejects
    every DEL while the table LOCK is set:

        def restrict(lock: Lock, find_handler: FindHandler, items: Sequence[Any]) -> FindHandler:
            return lambda name: refuse if name == b"DEL" else find_handler(name)

        GUARD = WriteGuard(LOCK, restrict)

    The handler `refuse` must return its error instead of raising it. After a raised error, the node checks
    the command's syntax again. If that check fails too, the node concludes that its version is too old for
    the command, and exits.

    If several guards are active, they are asked in the order of the list of modules. Guards do not see the
    writes of a script.
    """

    table: Table[Any]
    restrict: Callable[[Any, FindHandler, Sequence[Any]], FindHandler]
    """Takes (the table's contents before the entry, the handler lookup, the items), and returns a lookup.

    Return the same lookup if no item needs to be rejected, because any other turns off the bulk handlers.
    """


class Recorder(ABC):
    """Base class for code that watches the changes of one log entry, and appends records of them.

    Change feeds use this to record each change of a key in a stream. While any feed exists
    (`keyspace.recording`), every replica creates a new recorder for each entry. All replicas therefore write
    the same records. An `Observer`, in contrast, exists on only one node, and must never write.

    A recorder must write only in `append`, which is called after the entry's last command. The reason is that
    the leader executes scripts and costly writes on a private copy of the data before it logs them, and no
    recorder is active then. If a command could see the records of earlier commands in its entry, it might get
    a different result when the entry is applied than it did in that earlier run.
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
        """Stop observing the keyspace, and write the records. This is called after the entry's last item."""
