"""Liveness probes and busy heartbeats: distinguish a busy peer from a dead one.

A heavy command can block a node's event loop for seconds, so that it sends no Raft heartbeats. Such a node is
healthy, and an election would only do harm. There are two signs that it is still alive. Both use a separate
connection that carries nothing else.

**Busy heartbeats.** While the event loop's thread keeps using CPU time, a timer signal interrupts it
(`CpuTimer`). The signal handler sends the peers a small message, the *busy heartbeat*.

**TCP acknowledgements.** One long call into C blocks Python's signal handlers too. But the kernel
acknowledges received data as long as the process exists. So a silent peer is sent a small message, a *probe*:

    the probe is answered            The peer's event loop runs. The answer says which term it leads.
    acknowledged, but not answered   The peer is busy. After `BUSY_LIMIT_S`, it counts as dead.
    not acknowledged                 Its machine or the network has failed.
    the connection is closed         Its process has exited or crashed.

A process under SIGSTOP looks busy. A suspended machine does not, because its kernel is suspended too.

A leader that is alive may still be stuck, and must then be replaced. So a leader stops sending busy
heartbeats after a few seconds (`node.busy_signal`). The exception is a leader that is applying a write.
Replacing it would not help, because the next leader would have to apply the same write. If a leader sends
nothing, and only its kernel acknowledges the probes, the followers wait for at most `LEADER_LIMIT_S` before
they start an election.
"""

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
"""Seconds after which followers give up on a leader that only acknowledges probes at the TCP level.

With this value, a call into C that takes 2 s causes no election. With the default election timeout, a frozen
leader is still replaced within 4 s.
"""
ANSWER_S: Final = 0.025
"""Seconds that an idle peer may need to answer."""


BUSY_CPU_S: Final = 0.1
"""Seconds of CPU time between two busy heartbeats."""
SIGNAL_CPU_S: Final = 0.01
"""Seconds of CPU time between two signals, each of which checks the memory of the running request.

An XRANGE can allocate more than 500 MB in a second. With a check only every `BUSY_CPU_S`, it would use up the
node's reserve between two checks, and get the node OOM-killed.
"""


class CpuTimer:
    """Calls `busy` from a signal handler each time the main thread has used about `BUSY_CPU_S` of CPU time.

    The handler can interrupt the main thread between any two bytecode instructions. So `busy` must not change
    anything that the interrupted code relies on. Its arguments are the interrupted stack frame, and the
    seconds of CPU time that the thread has used since the last call. `check_memory` gets that frame at every
    signal, and the same rule applies to it.
    """

    def __init__(
        self,
        busy: Callable[[FrameType | None, float], None],
        check_memory: Callable[[FrameType | None], None],
    ) -> None:
        self._busy = busy
        self._check_memory = check_memory
        self._used_s = clock.cpu_s()
        self._signals = 0
        """Number of signals since `_used_s` was measured."""
        self._is_handling = False

    def start(self) -> None:
        signal.signal(signal.SIGPROF, self._expired)
        signal.siginterrupt(signal.SIGPROF, False)  # LMDB would treat an interrupted sync as a failed one
        signal.setitimer(signal.ITIMER_PROF, SIGNAL_CPU_S, SIGNAL_CPU_S)

    def stop(self) -> None:
        signal.setitimer(signal.ITIMER_PROF, 0.0)

    def _expired(self, number: int, frame: FrameType | None) -> None:
        if self._is_handling:  # an abort from a nested signal could cut off a heartbeat
            return
        self._is_handling = True
        try:
            self._report_if_due(frame)
            self._check_memory(frame)
        finally:
            self._is_handling = False

    def _report_if_due(self, frame: FrameType | None) -> None:
        """Call `busy` if the process has used `BUSY_CPU_S`, unless other threads have used nearly all."""
        self._signals += 1
        used_s = clock.cpu_s() - self._used_s
        # All signals during one call into C arrive as one, so their number alone can be too low.
        if max(self._signals * SIGNAL_CPU_S, used_s) < BUSY_CPU_S:
            return
        self._signals = 0
        self._used_s += used_s
        if used_s > BUSY_CPU_S / 4:
            self._busy(frame, used_s)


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
