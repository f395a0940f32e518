"""Triage: the order in which a leader refuses writes when it runs short of memory or disk space.

Suppose that a backlog of jobs has filled `maxmemory`. If all new data were refused alike, no worker could
take a job, because reserving one needs memory, too. So the leader refuses new jobs first, and each job that
it hands out opens room for all other writes (`job_room`, design/costs-and-memory.md).

The core does not know what a job is. It asks the `JobRule`, which the module `queues` provides, and only
while the node is short (`Admission.is_short`). Without a rule, the room stays closed.
"""

from collections.abc import Iterable, Sequence
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple, Protocol

from ironkv.errors import MACHINE_IS_FULL, NotAvailable, OutOfSpace
from ironkv.replication.group import Group
from ironkv.resp.replies import Reply
from ironkv.server.extension_point import ExtensionPoint
from ironkv.server.job_room import JobRoom
from ironkv.server.scarcity import Scarcity
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command
from ironkv.system.fill import FULL, NEARLY_FULL, SpaceLimit

HELD_S: Final = 0.1
"""Seconds until a fetch that is held back gets its reply. A worker would otherwise ask in a tight loop."""

type Requests = Sequence[tuple[Command, Args]]
"""One write, or the commands of one transaction."""


class Ruling(Enum):
    """How far a request may go into the margin."""

    AS_USUAL = auto()
    """As far as the room is open."""
    OWN = auto()
    """To the end. The request is a job library's own."""


class HeldFetch(NamedTuple):
    """Verdict on a worker's request for a job, which is not run, and gets the reply of an empty queue."""

    reply: Reply


class JobRule(Protocol):
    """What triage needs to know about job queues. `sender` is a client's id, and `index` its database."""

    def has_queues(self) -> bool:
        """Return whether a job library is known to use this node."""

    def has_running_jobs(self) -> bool:
        """Return whether the last look at the queues has found a worker that may be running a job."""

    def last_ceiling(self) -> float:
        """Return `JobRoom.ceiling` at the last look at the queues, which may have been another leader's."""

    def knows(self, requests: Requests, index: int) -> bool:
        """Return whether the last command may be of a job library. It has the others in front of it."""

    def judge(
        self, sender: object, requests: Requests, index: int, room: JobRoom, *, may_hold: bool
    ) -> Ruling | HeldFetch | OutOfSpace:
        """Decide about a request that is about to be logged, and tell `room` about its jobs."""

    def spares(self, sender: object, requests: Requests, index: int) -> bool:
        """Return whether a request that has passed `judge` may use the whole margin now that it runs."""


class Triage:
    """Asks the `JobRule`, if there is one, and if this node is a leader that is short."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self.rule = ExtensionPoint[JobRule]("Triage.rule")
        self.room = JobRoom()
        self._refusal: NotAvailable | None = None
        """The error for commands that add data if the room were closed."""
        self.ordinary_bytes = 0
        """Total size of the requests that have passed only because the room was open."""

    def note(self, scarcity: Scarcity, refusal: NotAvailable | None) -> None:
        """Note a measurement, and the error that `maxmemory` or the disk has for commands that add data."""
        self.room.follow(scarcity)
        self._refusal = refusal
        if not self._group.leading:
            self.room.close()
        elif self.has_queues:
            if self.rule.current.has_running_jobs():
                self.room.note_running_job()
            self.room.inherit(self.rule.current.last_ceiling())
            # Without a queue, the machine needs no margin, and takes writes for as long as they fit.
            if refusal is None and scarcity.limit is SpaceLimit.MACHINE and scarcity.fill > FULL:
                self._refusal = MACHINE_IS_FULL

    @property
    def space_error(self) -> NotAvailable | None:
        """Error for commands that add data and are not a job library's, or None if they pass."""
        return None if self.room.takes_any_write else self._refusal

    @property
    def applies(self) -> bool:
        """Whether this node is a leader that is short, and has a rule to ask."""
        return self.room.scarcity.fill >= NEARLY_FULL and self.rule.is_provided and self._group.leading

    @property
    def has_queues(self) -> bool:
        """Whether triage applies, and the node is known to have job queues."""
        return self.applies and self.rule.current.has_queues()

    def concerns(self, requests: Requests, index: int) -> bool:
        """Return whether `judge` must decide about the last command, together with its whole transaction."""
        return self.applies and self.rule.current.knows(requests, index)

    def judge(
        self, sender: object, requests: Requests, index: int, *, may_hold: bool = True
    ) -> HeldFetch | NotAvailable | None:
        """Return why a request must not run, or None. Only with `may_hold` can a fetch be held back."""
        ruling: Ruling | HeldFetch | OutOfSpace = Ruling.AS_USUAL
        if self.applies:
            ruling = self.rule.current.judge(sender, requests, index, self.room, may_hold=may_hold)
        if not isinstance(ruling, Ruling):
            return ruling
        if ruling is Ruling.OWN and self.room.takes_own_writes:
            return None
        error = self.space_error
        if error is None:
            self.count_ordinary(args for command, args in requests if command.adds_data)
        return error if any(command.is_refused_for(error) for command, _ in requests) else None

    def count_ordinary(self, requests: Iterable[Args]) -> None:
        """Note requests that add data, are not a job library's, and pass."""
        if self._refusal is not None:
            self.ordinary_bytes += sum(sum(map(len, args)) for args in requests)

    def spares(self, sender: object, requests: Requests, index: int) -> bool:
        """Return whether a request on a draft may add data in spite of `space_error`."""
        return (
            self.applies and self.room.takes_own_writes and self.rule.current.spares(sender, requests, index)
        )

    def delayed_reply(self, held: HeldFetch) -> ReplyFuture:
        """Return the future reply to a fetch that is held back."""
        future = ReplyFuture()
        self._group.scheduler.call_later(HELD_S, partial(future.resolve, held.reply))
        return future
