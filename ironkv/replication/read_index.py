"""ReadIndex queue: reads that wait until this node's state is current (thesis §6.4).

All readers that wait when a round starts share it. The core grants the round an index. Once this node has
applied that index, the state has every write that was acknowledged before the round began.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import TypeAlias

from ironkv.raft.core import RaftCore
from ironkv.raft.messages import ReadGrant
from ironkv.system import clock

log = logging.getLogger(__name__)

Reader: TypeAlias = Callable[[bool], None]
"""Called at the end of a round: with True if the state is current, with False if no leader confirmed it."""


def mode_of(setting: str) -> str:
    """Return the read mode for the setting `raft.reads`: "auto" means a lease if the clock cannot stop."""
    if setting != "auto":
        return setting
    if not clock.may_stop():
        return "lease"
    log.info(
        "each read is confirmed by a majority instead of a lease, which costs a round trip. This prevents "
        "stale reads, because a hypervisor can pause this machine's clock (clock source: %s). No action is "
        "needed. See raft.reads",
        clock.source(),
    )
    return "read_index"


class ReadIndexQueue:
    """Queue of readers, grouped by ReadIndex round."""

    def __init__(self) -> None:
        self._next_id = 1
        self.waiting: list[Reader] = []
        """Readers that the next round is for."""
        self._asked: dict[int, list[Reader]] = {}
        self.granted: list[tuple[int, list[Reader]]] = []
        """Readers of confirmed rounds, each with the index that must be applied before they read."""

    def start(self, core: RaftCore, now: float) -> None:
        """Start a round for all waiting readers."""
        self._asked[self._next_id], self.waiting = self.waiting, []
        core.read(self._next_id, now)
        self._next_id += 1

    def end(self, grants: Iterable[ReadGrant]) -> None:
        """Handle completed rounds. A round that failed has no index."""
        for grant in grants:
            readers = self._asked.pop(grant.read_id, [])
            if grant.index is not None:
                self.granted.append((grant.index, readers))
            else:
                for reader in readers:
                    reader(False)

    def release(self, applied: int) -> None:
        """Call the readers of each round whose index is not above `applied`."""
        ready = [readers for index, readers in self.granted if index <= applied]
        self.granted = [granted for granted in self.granted if granted[0] > applied]
        for readers in ready:
            for reader in readers:
                reader(True)
