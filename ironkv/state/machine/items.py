"""Items: the requests that the leader has collected for its next log entry.

The leader collects the requests of all clients in a *batch*, and each batch becomes one entry of the Raft
log. An *item* is one element of a batch. Besides what is logged, an item knows how to compute its client's
reply, and which request to send to the next leader if the batch cannot be logged.

    Args          a write command, as the plain list of its arguments. Most items are of this kind.
    int           selects the database for the following items
    Transaction   the commands between MULTI and EXEC
    Effects       changes that the leader has already worked out, such as an eviction
    Deferred      a reply that must wait for the same client's earlier writes, such as that of the GET in the
                  pipeline `SET k v`, `GET k`. It is not logged.
    NeedsState    a request whose writes are not known yet, such as a script. The leader first runs it on a
                  *draft*, which is a private copy-on-write view of the keyspace. A `Prepared` item with the
                  resulting writes then replaces it.

Every item except an int gets exactly one reply, so replies are matched to clients by their position. Each
item is added to a batch together with its estimated cost (`replication.writes.proposals`).
"""

from abc import abstractmethod
from collections.abc import Callable, Collection, Sequence
from enum import Enum
from typing import Final, cast

from ironkv.errors import ReplyError, internal_error
from ironkv.resp.replies import Reply, size_of
from ironkv.state.commands.costs.model import Cost
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.commands.table import Args, Command
from ironkv.state.commands.transactions import EXEC, Part, aborted
from ironkv.state.keyspace.draft import Draft
from ironkv.state.machine import entry_codec

type Write = list[object]
"""A write in the form in which `state.machine.entry_codec` decodes it. Its name comes first."""
type Effect = Sequence[object] | int
"""A command of `state.commands.scripting.effects`, or the index of the database for the following ones."""

BYTE_NS: Final = 10
"""Work for each logged byte of an item without a better estimate."""


def cost_of_size(size: int) -> Cost:
    """Return the cost of an item about which nothing is known but its bytes in the log."""
    return Cost(BYTE_NS * size, 2 * size, 3 * size)


class Item:
    """Base of the items that are more than a bare write."""

    __slots__ = ()

    @property
    @abstractmethod
    def request(self) -> Args:
        """The request that SLOWLOG and the log of large replies show for this item."""

    @property
    @abstractmethod
    def size(self) -> int:
        """Approximate bytes that this item adds to its batch."""

    @property
    def write(self) -> Write | None:
        """The write that the leader applies, exactly as a follower does; None if nothing changes."""
        return None

    def logged(self) -> Write | entry_codec.Encoded | None:
        """Return this item as it is written to the log, or None. Unlike `write`, this omits any reads."""
        return self.write

    @property
    def is_logged(self) -> bool:
        """Whether the log entry holds anything for this item."""
        return self.write is not None

    def known_reply(self) -> tuple[Reply] | None:
        """Return (reply,) if the reply is known before apply, else None. A reply may itself be None."""
        return None

    @property
    def source(self) -> Args | Transaction | None:
        """The request to send to the next leader if the batch is not logged; None if it needs no leader."""
        return None

    def commands(self) -> Sequence[Args | int]:
        """Return the commands that may change keys, with the indexes of databases between them."""
        return ()

    def reply(self, result: Reply) -> Reply:
        """Return the reply. All earlier items are applied, and `result` is what `write` has returned."""
        return result


type BatchItem = Args | int | Item
_EXEC_REQUEST: Final = [EXEC]


class Transaction(Item):
    """The commands between MULTI and EXEC (`state.commands.transactions`)."""

    __slots__ = ("expires_at_ms", "parts", "queued", "watched")

    def __init__(self, parts: list[Part], queued: list[tuple[Command, Args]] | None = None) -> None:
        self.parts = parts
        self.queued = queued
        """The queued requests, for the next leader; None after WATCH, which no other leader knows of."""
        self.expires_at_ms = 0
        """Earliest expiry time of a watched key in ms, or 0. From that time on, EXEC is aborted."""
        self.watched: Collection[bytes] = ()
        """Keys that were watched. An eviction that frees memory for the transaction must spare them."""

    @property
    def request(self) -> Args:
        return _EXEC_REQUEST

    @property
    def size(self) -> int:
        return size_of(cast("Reply", self.commands()))

    @property
    def source(self) -> Transaction:
        return self

    @property
    def write(self) -> Write:
        return [EXEC, self.expires_at_ms, self.parts]

    def logged(self) -> Write:
        return [EXEC, self.expires_at_ms, self.commands()]

    def commands(self) -> Sequence[Args | int]:
        return [part for part in self.parts if type(part) is list or type(part) is int]


class Effects(Item):
    """Effects that every replica applies without deciding anything (`state.commands.scripting.effects`)."""

    __slots__ = ("_effects",)

    def __init__(self, effects: Sequence[Effect]) -> None:
        self._effects = effects

    @property
    def request(self) -> Args:
        return [EFFECTS]

    @property
    def size(self) -> int:
        return size_of(cast("Reply", self._effects))

    @property
    def write(self) -> Write | None:
        return [EFFECTS, self.commands()]

    def commands(self) -> Sequence[Args | int]:
        return cast("Sequence[Args | int]", self._effects)  # those with keys are lists of bytes


class Deferred(Item):
    """A reply that is computed only after the same client's earlier writes have been applied."""

    __slots__ = ("_answer", "_request", "database", "reads")

    write = None  # the property would cost a call

    def __init__(
        self, request: Args | Transaction, answer: Callable[[], Reply], database: int = 0, *, reads: bool
    ) -> None:
        self._request = request
        self._answer = answer
        self.database = database
        """Index of the database of the request. The batch may have selected another one."""
        self.reads = reads
        """Whether `answer` reads the state. If so, it is not called when the batch fails."""

    @property
    def request(self) -> Args:
        return self._request.request if isinstance(self._request, Transaction) else self._request

    @property
    def size(self) -> int:
        return 0  # it is not logged

    @property
    def source(self) -> Args | Transaction | None:
        return self._request if self.reads else None

    def reply(self, result: Reply) -> Reply:
        try:
            return self._answer()
        except Exception as error:  # it runs amid an entry, but changes nothing that the replicas share
            return internal_error(self.request[0].decode("latin-1").lower(), error)


class KnownReply(Deferred):
    """A reply that is already known, but must not overtake the replies to the client's earlier writes.

    The item does not keep the request that it answers, so that request never appears in SLOWLOG.
    """

    __slots__ = ("_reply",)

    def __init__(self, reply: Reply) -> None:
        self._request = []
        self._reply = reply
        self.database = 0
        self.reads = False

    def known_reply(self) -> tuple[Reply]:
        return (self._reply,)

    def reply(self, result: Reply) -> Reply:
        return self._reply


class Prepared(Effects):
    """The writes that a script has made on a draft, ready to be logged. Subclasses add the client's reply."""

    __slots__ = ("encoded", "is_void", "reply_bytes")

    def __init__(self, encoded: bytes | None) -> None:
        """Create the result. `encoded` is None if the call was aborted."""
        self._effects = ()
        self.encoded = encoded or b""
        """The effects as an item of the log; empty without any."""
        self.is_void = encoded is None
        """Whether the call was aborted. The draft may then hold changes that no replica will get."""
        self.reply_bytes = 0
        """Approximate size of its reply, which stays in memory until the entry is applied."""

    @property
    def write(self) -> Write | None:
        return [EFFECTS, self.commands()] if self.encoded else None

    @property
    def size(self) -> int:
        return len(self.encoded)

    @property
    def is_logged(self) -> bool:
        return bool(self.encoded)

    def logged(self) -> entry_codec.Encoded | None:
        return entry_codec.Encoded(self.encoded) if self.encoded else None

    def commands(self) -> Sequence[Args | int]:
        if self.encoded and not self._effects:  # the leader applies what its followers decode
            self._effects = entry_codec.decode_item(self.encoded)[1]
        return cast("Sequence[Args | int]", self._effects)


class RefusedWrite(Prepared):
    """Request that the leader has refused after it had joined a batch. It changes nothing."""

    __slots__ = ("_original", "_reply")

    def __init__(self, original: Args | Item, reply: Reply) -> None:
        super().__init__(None)
        self._original = original
        is_aborted = isinstance(original, Transaction) and isinstance(reply, ReplyError)
        self._reply = aborted(cast("ReplyError", reply)) if is_aborted else reply

    @property
    def request(self) -> Args:
        return self._original.request if isinstance(self._original, Item) else self._original

    @property
    def source(self) -> Args | Transaction | None:
        return self._original.source if isinstance(self._original, Item) else self._original

    def known_reply(self) -> tuple[Reply]:
        return (self._reply,)

    def reply(self, result: Reply) -> Reply:
        return self._reply


class Later(Enum):
    """Reason why a script call has no result yet. Its draft must not be used any more."""

    NEXT_ENTRY = "next entry"
    """It must begin again in a later batch."""
    IN_THREAD = "in a thread"
    """It takes too long for the event loop."""


type Outcome = Prepared | Args | Transaction | Later
"""Result of running an item on a draft. After a mere dry run, it is the original write or transaction."""


class NeedsState(Item):
    """A request, such as a script, that the leader runs on a draft once all earlier entries are applied."""

    __slots__ = ("original",)

    def __init__(self, original: Args | Transaction) -> None:
        self.original = original

    @property
    def request(self) -> Args:
        return self.original.request if isinstance(self.original, Transaction) else self.original

    @property
    def size(self) -> int:
        return self.original.size if isinstance(self.original, Transaction) else size_of(self.original)

    @property
    def source(self) -> Args | Transaction:
        return self.original

    def commands(self) -> Sequence[Args | int]:
        return commands_of(self.original)

    @abstractmethod
    def may_run(self) -> bool:
        """Return whether the request may run now. If not, `Group.wake` must be called once it may."""

    @abstractmethod
    def prepare(self, draft: Draft, database: int) -> Outcome:
        """Run the request on the draft, on the event loop. `database` is the selected index."""

    @abstractmethod
    def prepare_in_thread(self, draft: Draft, database: int, done: Callable[[Outcome], None]) -> None:
        """Run the request in a thread, under `Group.pin_state`. Then call `done` on the event loop."""


class DraftRead(NeedsState):
    """A read that runs on a draft, because its reply must be logged for retries (see `receipts`)."""

    __slots__ = ("_answer", "_request")

    def __init__(self, request: Args, answer: Callable[[Draft], Reply]) -> None:
        self.original = self._request = request
        self._answer = answer

    def commands(self) -> Sequence[Args | int]:
        return ()

    def may_run(self) -> bool:
        return True

    def prepare(self, draft: Draft, database: int) -> Prepared:
        return _ReadResult(self._request, self._answer(draft))

    def prepare_in_thread(self, draft: Draft, database: int, done: Callable[[Outcome], None]) -> None:
        done(self.prepare(draft, database))


class _ReadResult(Prepared):
    __slots__ = ("_reply", "_request")

    # A pipeline has one such item for each read, and each property would cost a call.
    encoded = b""
    is_void = False
    is_logged = False
    write = None

    def __init__(self, request: Args, reply: Reply) -> None:
        self._effects = ()
        self._request = request
        self._reply = reply
        self.reply_bytes = len(reply) if type(reply) is bytes else size_of(reply)

    @property
    def request(self) -> Args:
        return self._request

    def known_reply(self) -> tuple[Reply]:
        return (self._reply,)

    def reply(self, result: Reply) -> Reply:
        return self._reply


def is_logged(item: object) -> bool:
    """Return whether an item is a write that every replica applies, rather than a read or a database index.

    The leader applies the items of its batch, which include reads, and a follower applies those of the entry.
    """
    return type(item) is list or (isinstance(item, Item) and item.is_logged)


def commands_of(item: BatchItem) -> Sequence[Args | int]:
    """Return `Item.commands` for any item."""
    return item.commands() if isinstance(item, Item) else (item,)
