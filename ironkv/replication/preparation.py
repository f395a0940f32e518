"""Preparation: runs the scripts of a sealed batch on a draft, and replaces each by its outcome.

The whole log is applied at this time, and no other entry with commands comes before this batch. The writes in
front of a script are applied to the draft by the rules with which every replica will apply them
(`Application`). So a script sees exactly the state to which its effects are applied.

Whenever the draft cannot show that state, the batch ends there, and its rest waits for the next entry.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

from ironkv.commands.registry import WRITE_HANDLERS
from ironkv.keyspace.draft import Draft
from ironkv.replication.application import Application
from ironkv.replication.batch import PREPARED, RUNNING, Batch, logged_form
from ironkv.replication.deferred_reply import Outcome, ScriptRequest
from ironkv.resp.replies import Reply

EFFECTS_PER_ENTRY: Final = 1 << 20
"""Bytes of effects after which the remaining scripts of a batch wait for the next entry."""


class Runner(Protocol):
    """Script runner (`server.script_runner`)."""

    @property
    def is_free(self) -> bool:
        """Whether a script may run now. If not, the runner wakes the node once one may."""

    def draft(self, stamp_ms: int, entry: int) -> Draft:
        """Return a draft of the state for the scripts of one entry."""

    def run(self, request: ScriptRequest, draft: Draft, database: int) -> Outcome | None:
        """Run a script. Return None if it takes too long; the draft is invalid then."""

    def begin(
        self, request: ScriptRequest, draft: Draft, database: int, done: Callable[[Outcome], None]
    ) -> None:
        """Start a script in a thread, and call `done` at its end."""

    def deliver(self, outcome: Outcome) -> Reply:
        """Return the reply to a script whose effects are committed."""

    @property
    def has_blocked_clients(self) -> bool:
        """Whether clients are blocked on keys."""

    def follow(self, effects: list[Any]) -> None:
        """Add attempts to the open batch, for clients that are blocked on keys which these effects fill."""


class Preparation:
    """Runs of the scripts of one batch."""

    __slots__ = ("_attempts", "_batch", "_database", "_place", "_postpone", "_runner")

    def __init__(
        self,
        batch: Batch,
        runner: Runner,
        attempts: Callable[[list[Any]], Batch],
        postpone: Callable[[Batch], None],
    ) -> None:
        """Prepare to run the scripts of a sealed batch.

        `attempts` returns the commands of blocked clients that must follow a script with these effects.
        `postpone` takes the items that were cut off the batch.
        """
        self._batch = batch
        self._runner = runner
        self._attempts = attempts
        self._postpone = postpone
        self._place = 0
        """Position of the next item."""
        self._database = 0
        """Index of the database that is selected there."""

    def run(self, stamp_ms: int, index: int) -> None:
        """Run the scripts for the entry with this timestamp and index.

        The batch is PREPARED afterwards, or RUNNING until a script has ended in its thread.
        """
        batch = self._batch
        batch.state, batch.stamp_ms = RUNNING, stamp_ms
        draft = self._runner.draft(stamp_ms, index)
        try:
            has_ended = self._run_on(draft)
        finally:
            draft.close()
        if has_ended:
            self._finish(draft)
        else:
            self._run_in_thread(self._runner.draft(stamp_ms, index))

    def _run_on(self, draft: Draft) -> bool:
        """Run scripts on the event loop. Return False if the first one needs a thread."""
        batch, runner = self._batch, self._runner
        writes = Application(draft, WRITE_HANDLERS, draft.now_ms)
        size, is_unchanged = 0, True
        while batch.scripts:
            item = batch.items[self._place]
            draft.has_chosen = False
            if type(item) is ScriptRequest:
                outcome = runner.run(item, draft, self._database)
                if outcome is None:  # it must begin again, and only a new draft lacks its changes
                    return not is_unchanged
                if outcome.waits:
                    break
                self._replace(outcome)
                size, is_unchanged = size + len(outcome.logged), False
                if outcome.is_void or size > EFFECTS_PER_ENTRY or not runner.is_free:
                    break
                is_logged_as_request = outcome.was_trial
            else:
                self._place += 1
                is_logged_as_request = type(item) is list
                if is_logged_as_request:
                    is_unchanged = False
                    writes.apply([self._database, logged_form(item)])
                elif type(item) is int:
                    self._database = item
            if writes.failed_effects or (is_logged_as_request and draft.has_chosen):
                break  # the replicas may get another result
        return True

    def _run_in_thread(self, draft: Draft) -> None:
        batch = self._batch
        batch.is_late = True

        def done(outcome: Outcome) -> None:
            draft.close()
            if batch.replies is None:  # else this node no longer leads, and has said that nothing was done
                if not outcome.waits:
                    self._replace(outcome)
                self._cut()  # the time of the run is too old for the other items
                self._finish(draft)

        self._runner.begin(batch.items[self._place], draft, self._database, done)

    def _replace(self, outcome: Outcome) -> None:
        """Replace the next item by its outcome, and insert the attempts of blocked clients behind it."""
        batch = self._batch
        batch.items[self._place] = outcome
        batch.scripts -= 1
        if outcome.was_trial:
            batch.items[self._place] = args = outcome.request.args
            batch.deferred_replies -= args[0] != b"EXEC"
        if outcome.logged and self._runner.has_blocked_clients:
            attempts = self._attempts(outcome.effects)
            if attempts.items:
                batch.insert(self._place, self._database, attempts)
        self._place += 1

    def _cut(self) -> None:
        """End the batch in front of the next item."""
        if self._place < len(self._batch.items):
            self._postpone(self._batch.split(self._place, self._database))

    def _finish(self, draft: Draft) -> None:
        batch = self._batch
        if batch.scripts:
            self._cut()
        batch.ticks |= draft.met_unlogged_expiry
        batch.state = PREPARED
