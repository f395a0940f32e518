"""Planted jitter (`tools/bench jitter`): each node's disk and links take random times, as in a cloud.

Python imports this module at its start if this folder is in PYTHONPATH. `BENCH_DISK` delays the completion of
each journal write, and `BENCH_LINK` the arrival of each Raft message. A value such as `2 0.5 0.02 20` means a
log-normal delay with a median of 2 ms and a sigma of 0.5, to which 2 % of the cases add 20 ms.
"""

import asyncio
import os
import random
from collections import defaultdict, deque
from collections.abc import Callable
from functools import partial
from typing import Any


class Delay:
    """Delays calls by random times, and keeps their order."""

    def __init__(self, text: str) -> None:
        self._median_ms, self._sigma, self._spike_share, self._spike_ms = map(float, text.split())
        self._waiting: deque[list[Any]] = deque()
        """[Whether its time has come, the call], oldest first."""

    def call(self, work: Callable[[], None]) -> None:
        delay_ms = self._median_ms * random.lognormvariate(0, self._sigma)
        if random.random() < self._spike_share:
            delay_ms += self._spike_ms
        waiting = [False, work]
        self._waiting.append(waiting)
        asyncio.get_running_loop().call_later(delay_ms / 1000, self._release, waiting)

    def _release(self, waiting: list[Any]) -> None:
        waiting[0] = True
        while self._waiting and self._waiting[0][0]:
            self._waiting.popleft()[1]()


def plant() -> None:
    from ironkv.replication.peer_events import PeerEvents
    from ironkv.replication.wiring import Wiring

    disk = Delay(os.environ["BENCH_DISK"])
    links: defaultdict[str, Delay] = defaultdict(lambda: Delay(os.environ["BENCH_LINK"]))
    on_persisted = Wiring.on_persisted
    on_raft_messages = PeerEvents.on_raft_messages

    def persisted_later(wiring: Wiring, *arguments: Any) -> None:
        disk.call(partial(wiring.scheduler.guard, on_persisted, wiring, *arguments))

    def received_later(events: PeerEvents, peer: str, content: Any) -> None:
        links[peer].call(partial(on_raft_messages, events, peer, content))

    Wiring.has_persisted = lambda wiring: False  # type: ignore[assignment]
    Wiring.on_persisted = persisted_later  # type: ignore[assignment]
    PeerEvents.on_raft_messages = received_later  # type: ignore[assignment]


if __name__ == "sitecustomize":
    plant()
