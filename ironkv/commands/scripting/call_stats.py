"""Call statistics: counts and times of the commands that scripts call, for INFO commandstats."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from ironkv.commands.table import Command

RECENT_MAX: Final = 4_096
"""Number of single records above which `compact` adds them up."""


class _Total:
    __slots__ = ("calls", "failures", "seconds")

    def __init__(self) -> None:
        self.calls = self.failures = 0
        self.seconds = 0.0


class CallStats:
    """Calls that the node's statistics lack. One thread at a time may use them.

    A call only appends a record. Adding up many records together costs much less for each of them.
    """

    __slots__ = ("_totals", "recent")

    def __init__(self) -> None:
        self.recent: list[tuple[Command, float | None]] = []
        """(command, seconds) for each call, and also (command, None) if it failed."""
        self._totals: defaultdict[Command, _Total] = defaultdict(_Total)

    def compact(self) -> None:
        """Add up the recent records if they are many, so that their memory stays bounded."""
        if len(self.recent) > RECENT_MAX:
            self._add_up()

    def publish(self) -> None:
        """Move all calls to the node's statistics. Only the event loop may do this."""
        self._add_up()
        for row, total in self._totals.items():
            row.usage.took(int(1e9 * total.seconds), total.calls)
            row.usage.failed += total.failures
        self._totals.clear()

    def _add_up(self) -> None:
        totals = self._totals
        for row, seconds in self.recent:
            total = totals[row]
            if seconds is None:
                total.failures += 1
            else:
                total.calls += 1
                total.seconds += seconds
        self.recent.clear()
