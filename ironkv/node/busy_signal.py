"""Busy signal: what a node does while its event loop is blocked.

`replication.peers.probes.CpuTimer` interrupts the loop's thread about ten times per second of CPU time. The
node then sends its peers a busy heartbeat. The node also aborts any read that has blocked it for too long, or
that is taking the last of its free memory. If other requests block the event loop, further requests wait for
the Raft timer. A leader also aborts a write on a draft that exceeds its limits (`server.dry_runs`).
"""

from __future__ import annotations

from types import FrameType
from typing import Final

from ironkv.features.memory.machine_memory import free_for_query
from ironkv.features.pubsub.exchange import MessageExchange
from ironkv.features.scripts.runner import Runner, TakesLong
from ironkv.interruption import interrupt, reader_of
from ironkv.replication.writes.batch import RUNNING
from ironkv.server.read_timer import ReadInterrupted, ReadOutOfMemory
from ironkv.server.server import Server
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.commands.costs.write_meter import WriteMeter, meter_of
from ironkv.system import clock

OTHER_WORK_S: Final = 2.0
"""Seconds after which a leader that is blocked by neither a read nor a write lets itself be replaced."""
GROWTH_BYTES: Final = 256 << 10
"""Growth of the process between two signals from which a read is blamed when memory runs out."""


class BusySignal:
    """Handler of the signal.

    It may run between any two instructions of other code, and so changes very little.
    """

    def __init__(self, server: Server, runner: Runner, exchange: MessageExchange) -> None:
        self._group = server.group
        self._reads = server.reads
        self._loop = server.loop
        self._admission = server.admission
        self._blocked = server.blocked
        self._runner = runner
        self._exchange = exchange
        self._size = process_memory.resident_bytes()
        """Bytes of the process at the last signal."""
        self._has_grown = False
        """Whether the process has grown by `GROWTH_BYTES` since the signal before that one."""

    def handle(self, frame: FrameType | None, used_s: float) -> None:
        """Handle a signal that has interrupted `frame`. Raises the exception that aborts a request, if any.

        `used_s` is the CPU time of this thread since the last signal.
        """
        blocked_s = clock.boot_s() - self._group.cron.now_s
        size = process_memory.resident_bytes()
        self._has_grown = size >= self._size + GROWTH_BYTES
        self._size = size
        if frame is not None and 1000 * blocked_s > 2 * self._group.settings.raft.heartbeat_ms:
            self.on_blocked(frame, blocked_s, used_s)
        if (meter := meter_of(frame)) is not None:
            self._on_write(meter)

    def _on_write(self, meter: WriteMeter) -> None:
        """Abort a write on a draft that exceeds a limit, or whose script must leave the event loop."""
        meter.check_running()
        if self._runner.context is not None and self._runner.running is None and self._runner.is_overdue:
            raise TakesLong

    def on_blocked(self, frame: FrameType, blocked_s: float, used_s: float) -> None:
        """Handle an event loop that has been blocked for `blocked_s`, of which `frame` has used `used_s`."""
        self._blocked(frame)
        timer = self._reads.timer
        script = self._runner.context
        reader = reader_of(frame)
        if reader is not None and (script is None or self._runner.running is not None):
            self._on_read(frame, reader, used_s)
            return
        self._loop.hold(frame)
        # Every other leader would have to check and apply the same write, so an election would only do
        # harm. Other work, such as parsing a huge request, may be a fault of this node alone.
        is_writing = self._group.keyspace.applying or (script is not None and script.has_written)
        if reader is None and self._runner.running is None:
            # A draft runs the writes of a batch before they are logged.
            is_writing |= any(batch.state is RUNNING for batch in self._group.proposals.closed[:1])
        # Nor would another leader spare this node the messages for its subscribers.
        is_unavoidable = is_writing or self._admission.is_checking or self._exchange.is_delivering
        if is_unavoidable or blocked_s < OTHER_WORK_S or not timer.is_replaceable:
            self._group.links.send_busy_heartbeat()
        if reader is not None and self._runner.is_overdue:
            interrupt(frame, TakesLong)  # the script begins again in its thread

    def _on_read(self, frame: FrameType, reader: FrameType, used_s: float) -> None:
        """Count the time of a read outside of a script.

        `reader` is the frame that runs the read. Every such function has the arguments `client` and
        `command`.
        """
        timer = self._reads.timer
        command = reader.f_locals["command"]
        timer.count(reader.f_locals["client"].id, command, used_s)
        self._reads.budget.hold()
        # The heartbeats cover the time that an aborted read needs to unwind and to free its memory. They stop
        # if the reads cannot be aborted, so that the followers replace this leader after all.
        if not (timer.is_overrun and timer.is_replaceable):
            self._group.links.send_busy_heartbeat()
        if timer.is_up:
            interrupt(frame, ReadInterrupted)
        elif self._has_grown and free_for_query() < 0:
            # A read can take hundreds of megabytes before its time is up. Without the growth, any GET that a
            # signal happens to meet would fail on a full machine.
            interrupt(frame, ReadOutOfMemory)
