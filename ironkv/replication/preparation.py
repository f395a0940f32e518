"""Preparation: runs the `NeedsState` items of a sealed batch on a draft, and replaces each by its outcome.

The whole log is applied at this time, and no other entry with commands comes before this batch. The writes in
front of such an item are applied to the draft by the rules with which every replica will apply them
(`Application`). So a script call sees exactly the state to which its effects are applied.

Sometimes the draft no longer matches that state, for example after an aborted script call, or after a write
with a random choice. The batch then ends there, and its remaining items wait for the next entry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, TypeAlias

from ironkv.errors import Fault
from ironkv.replication.batch import PREPARED, RUNNING, Batch
from ironkv.state.commands.registry import WRITE_HANDLERS
from ironkv.state.commands.table import Args
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.application import Application
from ironkv.state.machine.items import Item, Later, NeedsState, Outcome, Prepared, Transaction, commands_of

EFFECTS_PER_ENTRY: Final = 1 << 20
"""Bytes of effects and replies after which the remaining items of a batch wait for the next entry."""

Followers: TypeAlias = Callable[[Callable[[], Sequence[Args | int]], int], Batch | None]
"""Returns the items that must directly follow a script call, such as attempts of blocked clients.

Its arguments are a function that returns the call's commands, and the database of the first command.
"""


class Preparation:
    """Progress of running one batch's items on a draft."""

    __slots__ = ("_batch", "_database", "_followers", "_keyspace", "_position", "_postpone")

    def __init__(
        self, batch: Batch, keyspace: Keyspace, followers: Followers, postpone: Callable[[Batch], None]
    ) -> None:
        """Prepare to run the items of a sealed batch. `postpone` takes those that are cut off."""
        self._batch = batch
        self._keyspace = keyspace
        self._followers = followers
        self._postpone = postpone
        self._position = 0
        """Position of the next item."""
        self._database = 0
        """Index of the database that is selected there."""

    def run(self, stamp_ms: int, index: int) -> None:
        """Run the items for the entry with this timestamp and index.

        The batch is PREPARED afterwards, or RUNNING until a script call has ended in its thread.
        """
        batch = self._batch
        batch.state = RUNNING
        batch.stamp_ms = stamp_ms
        draft = Draft(self._keyspace, stamp_ms, index)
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
        writes = Application(draft, WRITE_HANDLERS, draft.now_ms)
        size = 0
        is_unchanged = True
        while batch.unprepared:
            item = batch.items[self._position]
            draft.has_chosen = False
            if isinstance(item, NeedsState):
                if not (is_unchanged or item.may_run()):
                    break
                outcome = item.prepare(draft, self._database)
                # The item must start again, on a new draft that lacks its partial changes.
                if isinstance(outcome, Later):
                    return item if outcome is Later.IN_THREAD and is_unchanged else None
                self._replace(outcome)
                is_unchanged = False
                if isinstance(outcome, Prepared):
                    size += len(outcome.encoded) + outcome.reply_bytes
                    if outcome.is_void or size > EFFECTS_PER_ENTRY:
                        break
                    continue
            else:
                self._position += 1
                if isinstance(item, int):
                    self._database = item
                    continue
                logged = item.logged() if isinstance(item, Item) else item
                if isinstance(logged, list):
                    is_unchanged = False
                    try:
                        writes.apply([self._database, logged])
                    except Fault as fault:
                        # Only the draft is in doubt. In the log, this write would stop every replica.
                        raise fault.__cause__ or fault from None
            if writes.failed_effects or draft.has_chosen:
                break  # the replicas apply the request again, and may get another result than the draft
        return None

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
        followers = self._followers(partial(commands_of, outcome), self._database)
        if followers is not None:
            self._batch.insert(self._position, self._database, followers)
        self._position += 1

    def _cut(self) -> None:
        """End the batch in front of the next item."""
        if self._position < len(self._batch.items):
            self._postpone(self._batch.split(self._position, self._database))

    def _finish(self, draft: Draft) -> None:
        batch = self._batch
        if batch.unprepared:
            self._cut()
        batch.ticks |= draft.met_unlogged_expiry
        batch.state = PREPARED
