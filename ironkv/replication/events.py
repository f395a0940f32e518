"""Events: callbacks through which the Raft group notifies the layers above it, without importing them."""

from collections.abc import Callable, Sequence

from ironkv.replication.peers import wire
from ironkv.replication.writes.batch import Batch
from ironkv.state.commands.table import Args


class Event[**P]:
    """List of callbacks. Calling the event calls them in the order of their subscription."""

    __slots__ = ("callbacks",)

    def __init__(self) -> None:
        self.callbacks: tuple[Callable[P, object], ...] = ()

    def subscribe(self, callback: Callable[P, object]) -> None:
        """Add a callback, unless it is there already."""
        if callback not in self.callbacks:
            self.callbacks += (callback,)

    def unsubscribe(self, callback: Callable[P, object]) -> None:
        self.callbacks = tuple(each for each in self.callbacks if each != callback)

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> None:
        for callback in self.callbacks:
            callback(*args, **kwargs)


class GroupEvents:
    """Events that components can subscribe to, such as a change of leader. All run on the event loop.

    Changes of keys are not among them. Observe the keyspace for those (`state.keyspace.observers`).
    """

    def __init__(self) -> None:
        self.role_changed: Event[[]] = Event()
        """The role, the term or the leader has changed."""
        self.stepped_down: Event[[]] = Event()
        """This node has stopped leading a term. It may already lead a later one."""
        self.transfer_changed: Event[[bool]] = Event()
        """A leadership transfer begins (True), or the next leader is known (False). Writes must wait."""
        self.successor_wanted: Event[[float]] = Event()
        """This leader's disk is full, and it may soon hand over: (ms for which new data waits, or 0)."""
        self.transfer_ordered: Event[[str | None]] = Event()
        """This leader has accepted an operator's transfer: to the named node, or to any other."""
        self.serving_changed: Event[[]] = Event()
        """`Group.is_serving` may have changed. This can happen while an entry is being applied."""
        self.state_suspect: Event[[]] = Event()
        """The state may differ from that of the other replicas: nothing may rely on it any longer."""
        self.submitted: Event[[Sequence[Args | int], int]] = Event()
        """Writes have joined a batch. The arguments are the commands, and the database of the first one.

        If a callback submits further writes, these go directly behind them in the log.
        """
        self.copying_entry: Event[[int]] = Event()
        """A large entry is about to be copied: (bytes of the copies). A callback may raise OutOfSpace."""
        self.batch_applied: Event[[Batch, int, bool]] = Event()
        """A batch of this node was applied: (the batch, nanoseconds, whether a command has failed)."""
        self.refused: Event[[list[Batch]]] = Event()
        """These batches were certainly not applied, so their requests may be sent to the next leader.

        Their clients get errors right after this event. To prevent that, a callback that takes over a request
        replaces the receiver of its reply by `TAKEN`.
        """
        self.applied: Event[[int]] = Event()
        """Entries were applied: (their size in bytes)."""
        self.first_batch: Event[[int]] = Event()
        """The first batch of a term has advanced the time, and its items come next: (the time before)."""
        self.journal_written: Event[[]] = Event()
        """A write to the journal is durable."""
        self.disk_changed: Event[[]] = Event()
        """The disk may have become too full for further data, or have space again."""
        self.raft_messages: Event[[]] = Event()
        """Messages of a peer were handled, so it may have acknowledged further entries."""
        self.peer_connected: Event[[str]] = Event()
        """A peer can be reached now."""
        self.peer_lost: Event[[str]] = Event()
        """The connection to a peer has broken, so messages of the channel may be missing."""
        self.published: Event[[wire.Published]] = Event()
        """Clients of another node have published messages."""
        self.snapshot_part: Event[[str, list[object]]] = Event()
        """A peer has sent a message about snapshots or digests. It is not checked yet."""
        self.flush: Event[[]] = Event()
        """The work for one event is done: replies can be sent now."""
