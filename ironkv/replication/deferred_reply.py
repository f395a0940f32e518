"""Parts of a batch besides writes: deferred replies, scripts, and the receivers of replies."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from ironkv.commands.table import Command
from ironkv.replication import entry_codec
from ironkv.resp.replies import Reply

if TYPE_CHECKING:
    from collections.abc import Collection

    from ironkv.commands.costs.model import Cost
    from ironkv.commands.scripting.redis_call import Context
    from ironkv.replication.batch import Batch


class ReplyReceiver(Protocol):
    """Receiver of replies: a connection, or an object that waits for one."""

    batch: Batch | None
    """Newest batch with an item of this receiver. It is unresolved while `pending` is not 0."""
    pending: int
    """Number of replies that batches still owe to this receiver."""

    def deliver(self, replies: list[Reply]) -> None:
        """Take the next owed replies, in order."""


class DeferredReply:
    """Deferred reply: a read between the writes of a batch, or (if `row` is None) a ready reply."""

    __slots__ = ("args", "database", "owner", "row")

    def __init__(self, owner: ReplyReceiver, row: Command | None, args: Any, database: int = 0) -> None:
        self.owner = owner
        self.row = row
        self.args = args
        """Request, or the reply itself if `row` is None."""
        self.database = database


class ScriptRequest:
    """Script, or transaction with one. The leader runs it once its state holds all earlier writes."""

    __slots__ = ("args", "connection", "is_script", "needs", "room", "row", "takes_long", "watched")

    def __init__(self, connection: Any, row: Command, args: Any) -> None:
        self.connection = connection
        """`server.connection.Connection` of the client. Replication only passes it on."""
        self.row = row
        self.args = args
        self.takes_long = False
        """Whether it has taken too long on the event loop before, and so must run in a thread."""
        self.is_script = row.runs_lua or row.runs_on_leader or row.name == "EXEC"
        """Whether it has a script. Other writes run on a draft only for their cost (`server.admission`)."""
        self.needs: Cost | None = None
        """Memory for which its last run has lacked room."""
        self.room = 0
        """Bytes for which the leader has made room since."""
        self.watched: Collection[bytes] = ()
        """Keys that a transaction has watched. No eviction that goes ahead of it may take them."""


class Outcome:
    """Result of a ScriptRequest. It replaces the request in the batch."""

    __slots__ = ("_effects", "context", "is_void", "logged", "ns", "reply", "request", "waits")

    def __init__(
        self, request: ScriptRequest, reply: Reply, context: Context, logged: bytes | None, ns: int = 0
    ) -> None:
        """Create the result of a run. `logged` is None if the run was aborted."""
        self.request = request
        self.reply = reply
        """Reply to the client, sent once the effects are committed."""
        self.context = context
        """Context of the run: the notifications to send once the effects are committed."""
        self.ns = ns
        """Duration of the run in nanoseconds."""
        self.is_void = logged is None
        """Whether the run was aborted. If so, its effects are dropped and the draft is unusable."""
        self.waits = False
        """Whether the run was aborted to begin again in a later batch, once there is room for its writes."""
        self.logged = logged or b""
        """Encoded item for the log (`commands.scripting.effects`); empty without effects."""
        self._effects: list[Any] | None = None

    @property
    def was_trial(self) -> bool:
        """Whether the run has only shown that a write is within the limits. It is logged as any other."""
        return not (self.is_void or self.request.is_script)

    @property
    def effects(self) -> list[Any]:
        """Commands and database indexes in `logged`, as the followers decode them."""
        if self._effects is None:
            self._effects = entry_codec.decode_item(self.logged)[1] if self.logged else []
        return self._effects
