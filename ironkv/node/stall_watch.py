"""Stall watch: reports a node that is stuck applying one log entry, and lets SIGTERM terminate that node.

The leader tests expensive writes before it logs them, so no entry should take a minute to apply. If such an
entry does get into the log, it blocks the event loop of every node, and does so again after each restart. A
blocked event loop can neither log a message nor handle SIGTERM. But Python runs signal handlers in the middle
of other code, so the handler of a timer signal can log the problem, and can let SIGTERM terminate the
process.

The timer fires once a second, and each signal is called a *tick*. To decide how long an entry has been
running, the watch counts ticks and CPU time instead of elapsed time. A process that was paused, for example
with its virtual machine, gets only one tick for the whole pause. So a pause does not make the current entry
look stuck.
"""

import logging
import os
import signal
from collections.abc import Sequence
from pathlib import Path
from types import FrameType
from typing import Any, Final

from ironkv import exit_status
from ironkv.state.machine.items import Item
from ironkv.state.machine.state_machine import StateMachine
from ironkv.storage.advice import how_to_skip
from ironkv.system import clock

log = logging.getLogger(__name__)

STALL_S: Final = 60
"""Seconds that applying one entry must take before the node counts as stalled.

Legitimate work on a large backlog may take half of that.
"""
TICK_S: Final = 1.0
STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


class StallWatch:
    """Watches how long the state machine has been applying its current log entry."""

    def __init__(self, machine: StateMachine, directory: Path) -> None:
        self._machine = machine
        self._directory = directory
        self._index = 0
        """Index of the last entry that a tick has interrupted."""
        self._ticks = 0
        """Number of ticks in that entry, without the first."""
        self._first_cpu_s = 0.0
        """CPU time in seconds at the first tick in that entry.

        The ticks alone would miss a long call into C code, during which Python runs no signal handler.
        """
        self._has_reported = False
        self._must_stop = False
        self._handlers_of_loop: dict[int, Any] = {}

    def start(self) -> None:
        """Begin to watch. The event loop must have its own handlers for `STOP_SIGNALS` already."""
        for number in STOP_SIGNALS:
            self._handlers_of_loop[number] = signal.signal(number, self._on_stop)
        signal.signal(signal.SIGALRM, lambda number, frame: self.tick(frame))
        for number in (*STOP_SIGNALS, signal.SIGALRM):
            signal.siginterrupt(number, False)  # LMDB would treat an interrupted sync as a failed one
        signal.setitimer(signal.ITIMER_REAL, TICK_S, TICK_S)

    def stop(self) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0.0)

    def _on_stop(self, number: int, frame: FrameType | None) -> None:
        self._must_stop = True
        self._handlers_of_loop[number](number, frame)

    def tick(self, frame: FrameType | None) -> None:
        """Handle the timer's signal, which has interrupted `frame`. The process may exit here."""
        while frame is not None and frame.f_code is not StateMachine.run.__code__:
            frame = frame.f_back
        if frame is None:
            return
        if self._machine.applied != self._index:
            self._index = self._machine.applied
            self._ticks = 0
            self._first_cpu_s = clock.cpu_s()
            self._has_reported = False
            return
        self._ticks += 1
        if max(self._ticks * TICK_S, clock.cpu_s() - self._first_cpu_s) < STALL_S:
            return
        if not self._has_reported:
            self._has_reported = True
            self._report(frame.f_locals["items"])
        if self._must_stop:
            log.critical(
                "exiting in the middle of entry %d, which will be applied again at the next start",
                self._index,
            )
            os._exit(exit_status.FATAL_ERROR)  # like a crash, this loses no acknowledged write

    def _report(self, items: Sequence[object]) -> None:
        work, number = _running(items, self._machine.replies)
        log.error(
            "entry %d has blocked this node for %d s, in %s. SIGTERM now makes the node exit immediately. "
            "If the entry never finishes, %s --index %d%s",
            self._index,
            STALL_S,
            work,
            how_to_skip(self._directory),
            self._index,
            f" --item {number}" if number else "",
        )


def _running(items: Sequence[Any], replies: Sequence[object] | None) -> tuple[str, int]:
    """Return a description of the command that is stuck, and its position in the log entry.

    `items` are the requests that are being applied, and `replies` are the replies so far, so the first item
    without a reply is the stuck one. Positions start at 1, and 0 means that the node is stuck in work that is
    not logged, such as a read between the writes of a pipeline. The description omits the command's
    arguments, which may be secret.
    """
    answered = [item for item in items if type(item) is not int]
    if replies is None or len(replies) >= len(answered):
        return "work outside of the entry's commands", 0
    item = answered[len(replies)]
    request = item.request if isinstance(item, Item) else item
    name = f"the command {request[0].decode('latin-1')}" if request else "a reply"
    # The leader also applies items that are not in the entry, such as the reads of a pipeline.
    logged = [not isinstance(each, Item) or each.is_logged for each in answered[: len(replies) + 1]]
    return name, sum(logged) if logged[-1] else 0
