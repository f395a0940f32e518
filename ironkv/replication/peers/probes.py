"""Liveness probes and busy heartbeats: distinguish a busy peer from a dead one.

A heavy command can block a node's event loop for seconds. Such a node is healthy, and an election would only
do harm. Two signs show that it is alive, on a connection that carries nothing else.

Busy heartbeat  The loop's thread uses CPU time but does not return to the loop. Then a signal handler
                in that thread sends the reply that an idle node would send (`CpuTimer`).
Kernel          A single call in C can block Python's signal handlers too. But the kernel acknowledges
                received data as long as the process lives. So a silent peer gets a probe:

    answered                       its loop runs, and it reports which term it leads
    acknowledged, not answered     it is busy; after `BUSY_LIMIT_S` its loop counts as dead
    not acknowledged               its machine or the network has failed
    the connection was closed      the process has exited or crashed

A suspended process (SIGSTOP) looks busy. A suspended machine does not, because its kernel is suspended too.

A leader that is alive does not necessarily make progress, and a stuck one must be replaced. So a leader sends
busy heartbeats only for a few seconds. The exception is a write, because any other leader would have to apply
the same write (`node.busy_signal`). If only its kernel responds, the followers wait for at most
`LEADER_LIMIT_S`.
"""

from __future__ import annotations

import signal
import socket
from collections.abc import Callable
from types import FrameType
from typing import Final

from ironkv.system import clock
from ironkv.system.hangup import unacknowledged

BUSY_LIMIT_S: Final = 5.0
"""Maximum seconds for which a peer that does not answer probes still counts as busy."""
LEADER_LIMIT_S: Final = 2.6
"""Seconds after which followers give up a leader of which only the kernel still responds.

With this value, a call into C that takes 2 s causes no election, and with the default election timeout
another node leads within 4 s.
"""
ANSWER_S: Final = 0.025
"""Seconds that an idle peer may need to answer."""


BUSY_CPU_S: Final = 0.1
"""Seconds of CPU time between two busy heartbeats."""


class CpuTimer:
    """Calls `busy` in the main thread about each time that thread has used `BUSY_CPU_S` of CPU time.

    The handler interrupts that thread anywhere between two bytecode instructions. So `busy` must not change
    anything that other code relies on. It gets the interrupted frame, and the seconds of CPU time that the
    thread has used since the last signal.
    """

    def __init__(self, busy: Callable[[FrameType | None, float], None]) -> None:
        self._busy = busy
        self._used_s = clock.cpu_s()

    def start(self) -> None:
        signal.signal(signal.SIGPROF, self._expired)
        signal.siginterrupt(signal.SIGPROF, False)  # LMDB would treat an interrupted sync as a failed one
        signal.setitimer(signal.ITIMER_PROF, BUSY_CPU_S, BUSY_CPU_S)

    def stop(self) -> None:
        signal.setitimer(signal.ITIMER_PROF, 0.0)

    def _expired(self, number: int, frame: FrameType | None) -> None:
        """Handle the signal. The process has used the time, but perhaps in other threads."""
        before = self._used_s
        self._used_s = clock.cpu_s()
        if self._used_s - before > BUSY_CPU_S / 4:
            self._busy(frame, self._used_s - before)


class PeerProber:
    """Probes of one peer. `ask` sends one."""

    def __init__(self, sock: socket.socket, ask: Callable[[], None]) -> None:
        self._socket = sock
        self._ask = ask
        self._asked_s = 0.0
        self._unanswered_since: float | None = None

    def answered(self) -> None:
        """Record an answer: the peer's event loop runs."""
        self._unanswered_since = None

    def check(self, now: float) -> bool:
        """Return whether the peer is busy according to the newest probe, and send the next one."""
        if self._socket.fileno() < 0:  # with TLS, the link hears of the close one turn of the loop later
            return False
        waits = self._unanswered_since is not None
        if waits and (now - self._asked_s < ANSWER_S or unacknowledged(self._socket)):
            return False
        if self._unanswered_since is None:
            self._unanswered_since = now
        self._asked_s = now
        self._ask()
        return waits and now - self._unanswered_since < BUSY_LIMIT_S
