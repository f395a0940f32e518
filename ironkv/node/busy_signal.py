"""Busy signal: keeps a node in its cluster, and aborts runaway requests, while the event loop is blocked.

A slow request blocks the event loop, so a leader's timers cannot send heartbeats, and the followers would
elect another leader. But Python runs signal handlers even in the middle of other code. So a timer
(`replication.peers.probes.CpuTimer`) sends signals, and about ten times per second of CPU time the handler:

- sends the peers a *busy heartbeat*, which says that this node is still alive;
- aborts a read that has run for too long;
- makes further requests wait until the event loop has run Raft's overdue timer.

Ten times as often, the handler aborts a read that is using up the free memory, or a write that exceeds its
limits while the leader tests it before logging it (`server.dry_runs`).
"""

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
from ironkv.state.commands.costs.write_meter import meter_of
from ironkv.system import clock

OTHER_WORK_S: Final = 2.0
"""Seconds after which a blocked leader stops sending busy heartbeats, so that the followers replace it.

This does not apply to reads, or to work that any other leader would have to do as well, such as a write.
"""
GROWTH_BYTES: Final = 256 << 10
"""Bytes by which the process must grow during a read before the read is aborted for lack of memory."""


class BusySignal:
    """Handler of the timer signal.

    The handler may interrupt any other code in the middle of an update, so it changes as little state as
    possible.
    """

    def __init__(self, server: Server, runner: Runner, exchange: MessageExchange) -> None:
        self._group = server.group
        self._reads = server.reads
        self._loop = server.loop
        self._admission = server.admission
        self._blocked = server.blocked
        self._runner = runner
        self._exchange = exchange
        self._reading_client: int | None = None
        """Id of the client whose read the last signal has met; 0 for a script, and None for other work."""
        self._size_at_read = 0
        """Bytes of the process at the first of the consecutive signals that have met this client's reads."""

    def handle(self, frame: FrameType | None, used_s: float) -> None:
        """Handle a timer signal that has interrupted the stack frame `frame`.

        `used_s` is the CPU time in seconds that this thread has used since the last call. To abort the
        running request, this method raises an exception, which propagates into the interrupted code.
        """
        blocked_s = clock.boot_s() - self._group.cron.now_s
        if frame is not None and 1000 * blocked_s > 2 * self._group.settings.raft.heartbeat_ms:
            self.on_blocked(frame, blocked_s, used_s)
        if meter_of(frame) is not None and self._is_script_on_loop and self._runner.is_overdue:
            raise TakesLong  # the script begins again in its thread

    def check_memory(self, frame: FrameType | None) -> None:
        """Abort the request that runs in `frame`, as `handle` does, if it is using up the free memory.

        The meter of a write in a dry run also checks that write's CPU time.
        """
        reader = reader_of(frame)
        if (meter := meter_of(frame)) is not None:
            self._reading_client = None
            meter.check_running()
        elif frame is None or reader is None or self._reads.timer.is_exempt:
            self._reading_client = None
        elif self._is_script_on_loop:
            if self._takes_last_memory(0):
                interrupt(frame, TakesLong)  # in the script's thread, the read is aborted like any other
        elif self._takes_last_memory(reader.f_locals["client"].id):
            interrupt(frame, ReadOutOfMemory)

    def _takes_last_memory(self, client_id: int) -> bool:
        """Note that a signal has met a read, and return whether that read has exhausted the free memory.

        The process must have grown while consecutive signals have met reads of this client. Otherwise any GET
        that a signal happens to meet would fail on a full machine.
        """
        size = process_memory.resident_bytes()
        if client_id != self._reading_client:
            self._reading_client = client_id
            self._size_at_read = size
        return size >= self._size_at_read + GROWTH_BYTES and free_for_query() < 0

    @property
    def _is_script_on_loop(self) -> bool:
        return self._runner.context is not None and self._runner.running is None

    def on_blocked(self, frame: FrameType, blocked_s: float, used_s: float) -> None:
        """Send a busy heartbeat or abort the running request, because the event loop is blocked in `frame`.

        The loop has been blocked for `blocked_s` seconds. `used_s` is the CPU time since the last signal.
        """
        self._blocked(frame)
        timer = self._reads.timer
        script = self._runner.context
        reader = reader_of(frame)
        if timer.is_exempt:
            reader = None
        if reader is not None and (script is None or self._runner.running is not None):
            self._on_read(frame, reader, used_s)
            return
        self._loop.suspend_until_heartbeat(frame)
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
        """Charge CPU time to a running read outside of a script, and abort the read if its time is up.

        `reader` is the stack frame of the function that runs the read. Every such function has arguments
        named `client` and `command`, from which this method learns whose read it is.
        """
        timer = self._reads.timer
        command = reader.f_locals["command"]
        timer.count(reader.f_locals["client"].id, command, used_s)
        self._reads.budget.suspend_until_heartbeat()
        # The heartbeats cover the time that an aborted read needs to unwind and to free its memory. They stop
        # if the reads cannot be aborted, so that the followers replace this leader after all.
        if not (timer.is_overrun and timer.is_replaceable):
            self._group.links.send_busy_heartbeat()
        if timer.is_up:
            interrupt(frame, ReadInterrupted)
