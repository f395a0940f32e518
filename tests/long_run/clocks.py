"""The nodes' wall clocks, and what a correction may cost a key. The machine's clock is never set."""

import mmap
import sys
from pathlib import Path
from typing import Final

from ironkv.system import clock

STEP_S: Final = 10.0
"""Size of one correction. A step of 30 s would expire the locks of BullMQ's workers, on Redis as well."""
LATE_S: Final = 20 * STEP_S
"""Seconds by which all clocks are late at first. They begin so because a cluster's time never goes back."""
FOLLOWS_S: Final = 3.0
"""Seconds within which the cluster's time must follow a correction."""
JITTER_S: Final = 1.0
"""Seconds that a key may lose when the time passes to another leader."""


class Clocks:
    """One file for each node, with the error of its clock. Any thread may call `greatest_age_s`."""

    def __init__(self) -> None:
        self._offsets_s: dict[str, memoryview[float]] = {}
        self._corrections: list[float] = []
        """Times of the corrections, by `clock.boot_s`."""

    def add(self, node_id: str, directory: Path) -> tuple[str, ...]:
        """Make a late clock, and return the command of a node that uses it."""
        path = directory / f"clock-of-{node_id}"
        path.write_bytes(bytes(8))
        with path.open("r+b") as file:
            self._offsets_s[node_id] = memoryview(mmap.mmap(file.fileno(), 0)).cast("d")
        self.shift(node_id, -LATE_S)
        return sys.executable, "-m", "tests.long_run.programs.shifted_node", str(path)

    def shift(self, node_id: str, seconds: float) -> None:
        """Set one clock forward or back. That excuses no expiry."""
        self._offsets_s[node_id][0] += seconds

    def correct(self) -> None:
        """Set all clocks forward by one step, unless they are right."""
        if STEP_S * len(self._corrections) < LATE_S:
            self._corrections.append(clock.boot_s())
            for node_id in self._offsets_s:
                self.shift(node_id, STEP_S)

    def greatest_age_s(self, sent_at: float) -> float:
        """Return the most seconds that the store may have counted since a time of `clock.boot_s`."""
        steps = sum(at + FOLLOWS_S > sent_at for at in self._corrections)
        return clock.boot_s() - sent_at + steps * STEP_S + JITTER_S
