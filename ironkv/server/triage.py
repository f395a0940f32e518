"""Triage: the order in which a leader refuses writes when it runs short of memory or disk space.

Suppose that a backlog of jobs has filled `maxmemory`. If all new data were refused alike, no worker could
take a job, because reserving one needs memory, too. So the leader refuses new jobs first, other new data
next, and the work on existing jobs last (design/costs-and-memory.md).

The core does not know what a job is. It asks the `JobRule`, which the module `queues` provides, and only
while the node is short (`Admission.is_short`). Without a rule, the only limit is `Admission.space_error`.
"""

from collections.abc import Sequence
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple, Protocol

from ironkv.errors import NotAvailable, OutOfSpace
from ironkv.replication.group import Group
from ironkv.resp.replies import Reply
from ironkv.server.extension_point import ExtensionPoint
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command
from ironkv.system.fill import EXHAUSTED, NEARLY_FULL

HELD_S: Final = 0.1
"""Seconds until a fetch that is held back gets its reply. A worker would otherwise ask in a tight loop."""

type Requests = Sequence[tuple[Command, Args]]
"""One write, or the commands of one transaction."""


class Scarcity(NamedTuple):
    """How short a leader is of the memory or of the disk space, whichever is scarcer."""

    fill: float = 0.0
    """On the scale of `system.fill`."""
    is_disk: bool = False
    capacity: int = 0
    """Bytes of data, as in `used_memory`, that the node holds when it is full."""
    margin: int = 0
    """Bytes of requests that would use up the margin."""


class Ruling(Enum):
    """Whether `Admission.space_error` applies to a request."""

    AS_USUAL = auto()
    SPARED = auto()
    """The request is work on an existing job, and may use the margin."""


class HeldFetch(NamedTuple):
    """Verdict on a worker's request for a job, which is not run, and gets the reply of an empty queue."""

    reply: Reply


class JobRule(Protocol):
    """What triage needs to know about job queues. `sender` is a client's id, and `index` its database."""

    def knows(self, requests: Requests, index: int) -> bool:
        """Return whether the last command may be of a job library. It has the others in front of it."""

    def judge(
        self, sender: object, requests: Requests, index: int, scarcity: Scarcity, *, may_hold: bool
    ) -> Ruling | HeldFetch | OutOfSpace:
        """Decide about a request that is about to be logged. A fetch that passes takes its turn."""

    def spares(self, sender: object, requests: Requests, index: int, scarcity: Scarcity) -> bool:
        """Return whether a request that has passed `judge` may use the margin now that it runs."""


class Triage:
    """Asks the `JobRule`, if there is one, and if this node is a leader that is short."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self.rule = ExtensionPoint[JobRule]("Triage.rule")
        self.scarcity = Scarcity()
        """Result of the last measurement. `Admission` keeps it up to date."""

    @property
    def _applies(self) -> bool:
        return self.scarcity.fill >= NEARLY_FULL and self.rule.is_provided and self._group.leading

    def concerns(self, requests: Requests, index: int) -> bool:
        """Return whether `judge` must decide about the last command, together with its whole transaction."""
        return self._applies and self.rule.current.knows(requests, index)

    def judge(
        self, sender: object, requests: Requests, index: int, *, may_hold: bool = True
    ) -> Ruling | HeldFetch | NotAvailable:
        """Return the verdict on a request. Without `may_hold`, its sender cannot be told to find nothing."""
        if not self._applies:
            return Ruling.AS_USUAL
        ruling = self.rule.current.judge(sender, requests, index, self.scarcity, may_hold=may_hold)
        return Ruling.AS_USUAL if ruling is Ruling.SPARED and self._is_exhausted else ruling

    def spares(self, sender: object, requests: Requests, index: int) -> bool:
        """Return whether a request on a draft may add data in spite of `Admission.space_error`."""
        if not self._applies or self._is_exhausted:
            return False
        return self.rule.current.spares(sender, requests, index, self.scarcity)

    @property
    def _is_exhausted(self) -> bool:
        return self.scarcity.fill >= EXHAUSTED

    def delayed_reply(self, held: HeldFetch) -> ReplyFuture:
        """Return the future reply to a fetch that is held back."""
        future = ReplyFuture()
        self._group.scheduler.call_later(HELD_S, partial(future.resolve, held.reply))
        return future
