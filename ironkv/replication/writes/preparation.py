"""Preparation: runs the items of a sealed batch on a draft, before the batch is logged.

The whole log is applied at this time, and no other entry with commands comes before this batch. Writes are
applied to the draft by the rules with which every replica will apply them (`WriteDryRuns`), and each
`NeedsState` item is replaced by its outcome. So a dry run or a script call sees exactly the state that the
replicas will have at that point of the entry.

Sometimes the draft no longer matches that state, for example after a refused write or an aborted script call.
The batch is then cut there, and its remaining items wait for the next entry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol, TypeAlias

from ironkv.replication.writes.batch import PREPARED, RUNNING, Batch
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.items import Item, Later, NeedsState, Outcome, Prepared, Transaction, commands_of

EFFECTS_PER_ENTRY: Final = 1 << 20
"""Bytes of effects and replies after which the remaining items of a batch wait for the next entry."""

Followers: TypeAlias = Callable[[Callable[[], Sequence[Args | int]], int], Batch | None]
"""Returns the items that must directly follow a script call, such as attempts of blocked clients.

Its arguments are a function that returns the call's commands, and the database of the first command.
"""


class WriteDryRuns(Protocol):
    """What runs the writes of a batch on a draft, within the leader's limits (`server.dry_runs`)."""

    @property
    def is_free(self) -> bool:
        """Whether a dry run may begin now. If not, `Group.wake` must be called once it may."""

    def take_choices(self, batch: Batch) -> None:
        """Replace writes that choose at random by `NeedsState` items, if one of those follows them."""

    def run(self, batch: Batch, positions: range, draft: Draft, database: int) -> int | None:
        """Run the items at these positions, of which none is a `NeedsState`. `database` is selected there.

        Return None if the draft matches the state behind them. Otherwise return the position at which the
        batch must be cut. The item at which the dry run has stopped may have been replaced.
        """


class Preparation:
    """Progress of running one batch's items on a draft."""

    __slots__ = ("_batch", "_database", "_dry_runs", "_keyspace", "_piggybacked", "_position", "_postpone")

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

    def run(self, stamp_ms: int, index: int) -> None:
        """Run the items for the entry with this timestamp and index.

        The batch is PREPARED afterwards, or RUNNING until a script call has finished in its thread.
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
        size = 0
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
                    size += len(outcome.encoded) + outcome.reply_bytes
                    if outcome.is_void or size > EFFECTS_PER_ENTRY:
                        break
                    continue
            elif type(item) is list or (isinstance(item, Item) and item.is_logged):
                is_unchanged = False
                if not self._run_writes(draft):
                    break
            else:
                self._advance(self._position + 1)
            if draft.has_chosen:
                break  # the replicas choose again, and a script must not rely on the choice of the draft
        return None

    def _run_writes(self, draft: Draft) -> bool:
        """Run the items up to the next `NeedsState`.

        Return False if the batch must be cut after those that ran.
        """
        items = self._batch.items
        stop = self._position if self._batch.unprepared else len(items)
        while stop < len(items) and not isinstance(items[stop], NeedsState):
            stop += 1
        end = self._dry_runs.run(self._batch, range(self._position, stop), draft, self._database)
        self._advance(stop if end is None else end)
        return end is None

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
