"""Preparation: runs the scripts and the costly writes of a batch on the leader, before the batch is logged.

A *batch* is a list of *items*, such as writes and scripts, that becomes one log entry. A script (a
`NeedsState` item) must be replaced by the writes that it makes, and a costly write must be measured in a *dry
run*. Both happen on a *draft*, a private copy-on-write view of the data.

The leader first waits until its whole log is applied. It then runs the batch's items on the draft in order,
by the same rules that the replicas will use. So each script or dry run sees exactly the data that the
replicas will have at that point of the entry.

Sometimes the draft stops matching that data, for example after an aborted script has left partial changes.
The batch is then *cut* at that point, and its remaining items wait for the next entry.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, Protocol, cast

from ironkv.replication.writes.batch import PREPARED, RUNNING, Batch
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.items import (
    DraftRead,
    Later,
    NeedsState,
    Outcome,
    Prepared,
    Transaction,
    commands_of,
    is_logged,
)

EFFECTS_PER_ENTRY: Final = 1 << 20
"""Bytes of effects and replies after which the remaining items of a batch wait for the next entry."""

type Followers = Callable[[Callable[[], Sequence[Args | int]], int], Batch | None]
"""Function that returns the items to insert right after a script, such as the pop of a blocked client.

Its arguments are a function that returns the script's writes, and the database of the first write.
"""


class WriteDryRuns(Protocol):
    """What runs the writes of a batch on a draft, within the leader's limits (`server.dry_runs`)."""

    @property
    def is_free(self) -> bool:
        """Whether a dry run may begin now. If not, `Group.wake` must be called once it may."""

    def take_choices(self, batch: Batch) -> None:
        """Replace writes that choose at random by `NeedsState` items, if one of those follows them."""

    def run(
        self, batch: Batch, positions: range, draft: Draft, database: int, read: Callable[[], bool]
    ) -> int | None:
        """Dry-run the items at `positions` on the draft, starting in the database with the index `database`.

        The only `NeedsState` items among them are `DraftRead` items. `read` answers the next of those, or
        returns False if the batch must be cut before it.

        Return None if all items have run, and the draft still matches what the replicas will have. If not,
        return the position at which the batch must be cut. The method may replace an item in the batch, for
        example a write that exceeds a limit by its error reply.
        """


class Preparation:
    """Progress of running one batch's items on a draft."""

    __slots__ = (
        "_batch", "_bytes", "_database", "_dry_runs", "_keyspace", "_piggybacked", "_position", "_postpone",
    )  # fmt: skip

    def __init__(
        self,
        batch: Batch,
        keyspace: Keyspace,
        dry_runs: WriteDryRuns,
        piggybacked: Followers,
        postpone: Callable[[Batch], None],
    ) -> None:
        """Prepare to run the items of a sealed batch. `postpone` takes those that are cut off."""
        self._batch = batch
        self._keyspace = keyspace
        self._dry_runs = dry_runs
        self._piggybacked = piggybacked
        self._postpone = postpone
        self._position = 0
        """Position of the next item."""
        self._database = 0
        """Index of the database that is selected there."""
        self._bytes = 0
        """Size of the effects and replies so far."""

    def run(self, stamp_ms: int, index: int) -> None:
        """Run the batch's items on a draft, as they will run in the log entry with this timestamp and index.

        The batch is normally in the state PREPARED when this returns. But a slow script is moved to a
        background thread, so that it does not block the event loop. The batch then stays in the state RUNNING
        until that script has finished.
        """
        batch = self._batch
        batch.state = RUNNING
        batch.stamp_ms = stamp_ms
        if batch.unprepared and batch.typed < len(batch.items):
            self._dry_runs.take_choices(batch)
        draft = Draft(self._keyspace, stamp_ms, index, records_uses=batch.unprepared > 0)
        try:
            slow = self._run_on(draft)
        finally:
            draft.close()
        if slow is None:
            self._finish(draft)
        else:
            self._run_in_thread(slow, Draft(self._keyspace, stamp_ms, index))

    def _run_on(self, draft: Draft) -> NeedsState | None:
        """Run items on the event loop. Return the first one if it needs a thread."""
        batch = self._batch
        is_unchanged = True
        while (batch.unprepared or batch.needs_dry_run) and self._position < len(batch.items):
            item = batch.items[self._position]
            draft.has_chosen = False
            if isinstance(item, NeedsState):
                if not (is_unchanged or item.may_run()):
                    break
                outcome = item.prepare(draft, self._database)
                # The item must start again, on a new draft without its partial changes.
                if isinstance(outcome, Later):
                    return item if outcome is Later.IN_THREAD and is_unchanged else None
                self._replace(outcome)
                is_unchanged = False
                if isinstance(outcome, Prepared):
                    self._bytes += len(outcome.encoded) + outcome.reply_bytes
                    if outcome.is_void or self._bytes > EFFECTS_PER_ENTRY:
                        break
                    continue
            elif is_logged(item):
                is_unchanged = False
                if not self._run_writes(draft):
                    break
            else:
                self._advance(self._position + 1)
            if draft.has_chosen:
                break  # the replicas choose again, and a script must not rely on the choice of the draft
        return None

    def _run_writes(self, draft: Draft) -> bool:
        """Run the writes up to the next script. Return False if the batch must be cut where they stopped.

        The reads between the writes run in the same pass. A pass for each write would cost more than the
        writes themselves in a pipeline such as SET, GET, SET, GET.
        """
        batch = self._batch
        stop, reads = self._next_pass()
        read = partial(self._read, draft, iter(reads))
        end = self._dry_runs.run(batch, range(self._position, stop), draft, self._database, read)
        self._advance(stop if end is None else end)
        return end is None and self._bytes <= EFFECTS_PER_ENTRY

    def _next_pass(self) -> tuple[int, list[int]]:
        """Return the position at which the next pass over writes and reads ends, and those of its reads."""
        batch = self._batch
        items = batch.items
        reads: list[int] = []
        for position in range(self._position, len(items)) if batch.unprepared else ():
            kind = type(items[position])
            if kind is DraftRead:
                reads.append(position)
            elif kind is not list and issubclass(kind, NeedsState):
                return position, reads
        # Nothing depends on the writes behind the last read.
        return reads[-1] + 1 if reads and not batch.needs_dry_run else len(items), reads

    def _read(self, draft: Draft, positions: Iterator[int]) -> bool:
        """Answer the read at the next of `positions`. Return False if it must wait for the next entry."""
        if draft.has_chosen or self._bytes > EFFECTS_PER_ENTRY:
            return False
        position = next(positions)
        result = cast(DraftRead, self._batch.items[position]).prepare(draft, 0)
        self._batch.answer_read(position, result)
        self._bytes += result.reply_bytes
        return True

    def _advance(self, position: int) -> None:
        """Move on to a position, and follow the selections of databases on the way."""
        items = self._batch.items
        if position < len(items):
            for item in items[self._position : position]:
                if type(item) is int:
                    self._database = item
        self._position = position

    def _run_in_thread(self, item: NeedsState, draft: Draft) -> None:
        batch = self._batch
        batch.is_late = True

        def done(outcome: Outcome) -> None:
            draft.close()
            if batch.replies is None:  # else this node no longer leads, and has said that nothing was done
                if not isinstance(outcome, Later):
                    self._replace(outcome)
                self._cut()  # the batch's timestamp is now too old for the remaining items
                self._finish(draft)

        item.prepare_in_thread(draft, self._database, done)

    def _replace(self, outcome: Prepared | Args | Transaction) -> None:
        """Replace the next item by its outcome, and insert what must follow it."""
        self._batch.replace(self._position, outcome)
        piggybacked = self._piggybacked(partial(commands_of, outcome), self._database)
        if piggybacked is not None:
            self._batch.insert(self._position, self._database, piggybacked)
        self._position += 1

    def _cut(self) -> None:
        """Cut the batch before the next item."""
        if self._position < len(self._batch.items):
            self._postpone(self._batch.split(self._position, self._database))

    def _finish(self, draft: Draft) -> None:
        batch = self._batch
        if batch.unprepared or batch.needs_dry_run:
            self._cut()
        batch.ticks |= draft.met_unlogged_expiry
        batch.state = PREPARED
