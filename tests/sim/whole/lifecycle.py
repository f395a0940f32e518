"""The ends of a process's life, at which it already or still talks: it loads its state, or hands over."""

import contextlib
import types
from collections.abc import Callable, Coroutine, Generator, Iterator
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

from ironkv.node import graceful_stop
from ironkv.replication.group import Group
from tests.sim.checks import must
from tests.sim.whole.bystanders import Actor

if TYPE_CHECKING:
    from tests.sim.whole.computer import Computer, Process

POLL_MS: Final = 5.0
WHILE_LOADING: Final = (
    "PING; INFO; ROLE",
    "INFO everything; RAFT STATUS; RAFT MEMBERS; IRONKV LEADER",
    "HELLO 3; AUTH default x; AUTH guest secret; CLIENT ID; SELECT 1",
    "MULTI; GET a; EXEC; WATCH a; SUBSCRIBE news; MONITOR",
    "RAFT TRANSFER; RAFT SNAPSHOT; IRONKV ENTRIES 1; CONFIG GET maxmemory; WAIT 1 1",
)


class Visitor(Actor):
    """A client and the peers of a node that loads its state. No virtual time passes meanwhile."""

    is_repeatable = False

    def __init__(self, computer: Computer) -> None:
        cluster = computer.cluster
        super().__init__(cluster, f"visitor of {computer.name}", cluster.knobs.chance(computer.name))
        self._visited = computer
        self._start = 0
        self.frames: dict[type, tuple[Computer, bytes, tuple[int, int], int]] = {}
        """Newest frame of each kind that the node has received. The network may repeat it."""

    def visit(self, process: Process) -> None:
        """Sometimes ask the process, which must serve no data, and give it frames, which it must survive."""
        computer = self._visited
        chance = self._chance
        is_first = self._start != computer.life
        self._start = computer.life
        if chance.random() > (0.3 if is_first else 0.03):  # a node may pause at each entry
            return
        computer.process = process
        try:
            self.connect(computer)
            self.play("GET a")
            must(self._heard.startswith(b"-LOADING"), f"{self.name} is told {self._heard!r}")
            self.play(chance.choice(WHILE_LOADING))
            for sender, frame, incarnations, life in [*self.frames.values()]:
                if incarnations[0] == sender.incarnation and chance.random() < 0.5:
                    computer.receive(sender, frame, incarnations, life)
                    if chance.random() < 0.2:
                        process.peer_events.on_busy_heartbeat(sender.name, 0)
                        process.peer_events.on_disconnect(sender.name)
                        process.peer_events.on_connect(sender.name)
        finally:
            computer.process = None


def continue_stop(process: Process, steps: Coroutine[float, None, None]) -> None:
    """Run `Node._hand_over` up to its next wait. At its end, stop the process."""
    try:
        process.computer.later(steps.send(None), lambda: continue_stop(process, steps))
    except StopIteration:
        process._listener.close_clients()
        process.computer.stop()
        process.computer.cluster.start_later(process.computer, 50)


@types.coroutine
def _sleep(seconds: float) -> Generator[float]:
    yield 1000 * seconds


async def _wait_until(
    group: Group, reached: Callable[[], bool], limit_s: float = graceful_stop.DRAIN_S
) -> None:
    until_ms = group.scheduler.monotonic_ms() + 1000 * limit_s
    while not reached() and group.scheduler.monotonic_ms() < until_ms:
        await _sleep(POLL_MS / 1000)


@contextlib.contextmanager
def applied() -> Iterator[None]:
    """Let a hand-over wait in virtual time during the block."""
    sleeping: Any = types.SimpleNamespace(sleep=_sleep)
    with mock.patch.multiple(graceful_stop, asyncio=sleeping, wait_until=_wait_until):
        yield
