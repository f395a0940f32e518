"""Call statistics: counts and times of the commands that scripts call, for INFO commandstats."""

from collections import defaultdict
from typing import Final

from ironkv.state.commands.table import Command

RECENT_MAX: Final = 4_096
"""Number of single records above which `compact` adds them up."""


class _Total:
    __slots__ = ("calls", "failures", "seconds")

    def __init__(self) -> None:
        self.calls = self.failures = 0
        self.seconds = 0.0


class CallStats:
    """Buffers the statistics of commands that scripts have called, until `publish` adds them to INFO.

    For speed, recording a call only appends to lists, and the records are added up later in bulk. Only one
    thread at a time may use an instance.
    """

    __slots__ = ("_totals", "commands", "failed", "seconds")

    def __init__(self) -> None:
        self.commands: list[Command] = []
        """Command of each recent call."""
        self.seconds: list[float] = []
        """Duration of each recent call."""
        self.failed: list[Command] = []
        """Command of each recent call that has failed."""
        self._totals: defaultdict[Command, _Total] = defaultdict(_Total)

    def keep_first(self, calls: int, failures: int) -> None:
        """Forget the recent calls after the first `calls`, of which `failures` have failed."""
        del self.commands[calls:], self.seconds[calls:], self.failed[failures:]

    def compact(self) -> None:
        """Add up the recent records if they are many, so that their memory stays bounded."""
        if len(self.commands) > RECENT_MAX:
            self._add_up()

    def publish(self) -> None:
        """Move all calls to the node's statistics. Only the event loop may do this."""
        self._add_up()
        for command, total in self._totals.items():
            command.usage.took(int(1e9 * total.seconds), total.calls)
            command.usage.failed += total.failures
        self._totals.clear()

    def _add_up(self) -> None:
        durations: defaultdict[Command, list[float]] = defaultdict(list)
        for command, seconds in zip(self.commands, self.seconds, strict=True):
            durations[command].append(seconds)
        for command, each in durations.items():
            total = self._totals[command]
            total.calls += len(each)
            total.seconds += sum(each)
        for command in self.failed:
            self._totals[command].failures += 1
        self.keep_first(0, 0)
