"""A simulated machine of a shard, the node that runs on it, and connections to that node."""

import shutil
import sys
from collections.abc import Callable, Generator, Iterable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any

import hiredis

from ironkv.errors import FatalError
from ironkv.raft.messages import Message, Persist
from ironkv.replication.disk.recovery import recover
from ironkv.replication.peers import wire
from ironkv.replication.wiring import Wiring
from ironkv.server.connection import Connection
from ironkv.state.tables import feature_level
from ironkv.storage import codec
from ironkv.storage.io_thread import Done
from tests.sim.checks import Violation
from tests.sim.whole import threads
from tests.sim.whole.callers import encode
from tests.sim.whole.computer import Broken, Loop
from tests.sim.whole.lmdb import Disk, PowerCut
from tests.sim.whole.world import WALL_MS, Timer
from tests.support.stopping import VirtualStop
from tests.support.virtual_cluster import Error, OpenNode, Transport

if TYPE_CHECKING:
    from tests.sim.shards.cluster import Shard

HOST = "10.0.0.1"
CLUSTER_PORTS = 20_000
"""Difference between the cluster port and the client port of a node."""
REPLY_MS = 600.0
"""Time after which a caller gives up its connection."""

type Replies = list[Any] | None
"""Replies to all commands of a request; None if the connection has ended first."""
type Wait = Callable[[Callable[[Any], None]], object]
"""Starts something, and calls its argument with the result."""
type Task[T] = Generator[float | Wait, Any, T]
"""Activity of a caller. It yields the ms for which it sleeps, or what it waits for (`Cluster.spawn`)."""


class Machine:
    """One machine. `life` counts the starts and ends of its process, whose events end with it."""

    def __init__(self, shard: Shard, number: int) -> None:
        self.shard, self.cluster, self.world = shard, shard.cluster, shard.cluster.world
        self.id = f"n{number}"
        self.port = 7000 + 10 * shard.number + number
        self.name = f"{shard.name}{self.id}"
        self.disk = Disk()
        self.incarnation = 1
        self.process: Process | None = None
        self.life = 0
        self.held: list[Callable[[], Any]] | None = None
        """Work that waits while the process is paused."""
        self.wall_off_ms = shard.wall_off_ms
        self.disk_hangs_until = 0.0
        self.lines: list[Line] = []
        """Open connections of callers."""
        self._booted_ms = self.world.chance.uniform(0, 1e6)

    @property
    def leads(self) -> bool:
        return self.process is not None and self.process.leading

    @property
    def stop_reason(self) -> str:
        """Why its node has stopped serving; empty if it has not."""
        node = self.process and self.process.parts.shards.node
        return node.history_check.reason if node else ""

    @property
    def is_recovering(self) -> bool:
        """Whether its disk is new, and does not have the whole log yet."""
        record = self.disk.journal(b"node").values.get(b"hard")
        return record is None or codec.decode_hard(record).recovering

    # -- what `tests.sim.whole` asks of a computer

    def monotonic_ms(self) -> float:
        return self._booted_ms + self.world.now

    def wall_ms(self) -> float:
        return WALL_MS + self.wall_off_ms + self.world.now

    def disk_delay(self) -> float:
        hang_ms = max(0.0, self.disk_hangs_until - self.world.now)
        return hang_ms + self.world.chance.expovariate(1 / self.cluster.disk_ms)

    def disk_is_fast(self) -> bool:
        return self.world.now >= self.disk_hangs_until and self.world.chance.random() < 0.5

    def report_delay(self) -> float:
        return threads.REPORT_MS

    def later(self, delay_ms: float, work: Callable[[], Any]) -> Timer:
        """Run work in the process after a delay, unless the process has ended."""
        timer = Timer()
        life = self.life
        self.world.after(delay_ms, lambda: life != self.life or timer.cancelled or self.do(work))
        return timer

    on_disk = later

    # -- the process

    def do(self, work: Callable[[], Any]) -> None:
        """Run work in the process, if there is one: now, or after its pause."""
        if self.held is not None:
            self.held.append(work)
        elif self.process is not None:
            world: Any = self.world
            before = world.turn_of
            world.turn_of = self
            try:
                work()
            except PowerCut:
                self.crash()
                self.world.after(20, self.start)
            finally:
                world.turn_of = before

    def start(self) -> None:
        """Start the process from its disk."""
        if self.process is not None or self.disk.full:
            return
        self.cluster.tell(f"{self.name} starts")
        self.life = self.life + 1
        self.disk.cut_in = 0
        world: Any = self.world
        before = world.turn_of
        world.turn_of = self
        try:
            self.process = Process(self)
            self.process.begin()
        finally:
            world.turn_of = before
        self._tell_peers(up=True)

    def crash(self) -> None:
        """End the process as a power cut does."""
        if self.process is not None:
            self.cluster.tell(f"{self.name} is gone")
            self.process.release()
            self.disk.crash()
            self.process = None
            self.held = None
            self.life = self.life + 1
            for line in [*self.lines]:
                line.end()
            if self.cluster.proxies is not None:
                self.cluster.proxies.lose(self)
            self._tell_peers(up=False)

    def terminate(self) -> None:
        """Stop the process as SIGTERM does, and start it again."""
        if self.process is None or self.process.stopping:
            return
        self.process.stop()
        self.do(self._hand_over)

    def _hand_over(self) -> None:
        def restart() -> None:
            self.crash()
            self.world.after(20, self.start)

        assert self.process is not None
        VirtualStop(self.process, restart)

    def _tell_peers(self, *, up: bool) -> None:
        def notice(peer: Machine) -> None:
            assert peer.process is not None
            if self.id in peer.process.address_book.peers:
                peer.process.peer_events._on_link_change(self.id, up)

        for peer in self.shard.machines:
            if peer is not self:
                peer.later(self.cluster.delay(), lambda peer=peer: notice(peer))  # type: ignore[misc]

    def lose_disk(self) -> None:
        self.crash()
        self.disk = Disk()
        self.incarnation = self.incarnation + 1
        shutil.rmtree(self.cluster.path / self.name, ignore_errors=True)

    def pause(self) -> None:
        if self.process is not None and self.held is None:
            self.held = []

    def resume(self) -> None:
        held = self.held or []
        self.held = None
        life = self.life
        for work in held:
            if life == self.life:
                self.do(work)

    def line(self) -> Line | None:
        """Return a connection that nobody uses; None if the process does not run."""
        if self.process is None:
            return None
        line = next((each for each in self.lines if not each.is_used), None) or Line(self)
        line.is_used = True
        return line

    def ask(self, *commands: list[bytes]) -> Task[Replies]:
        """Send commands together, and return their replies."""
        if (line := self.line()) is None:
            return None
        replies: Replies = yield line.ask(*commands)
        line.is_used = False
        return replies


class Writer(threads.Writer):
    """Thread of the journal, without the checks of Raft."""

    def write(self, persist: Persist, done: Done) -> None:
        self.put(lambda: self._write(persist), done)


class Process(OpenNode):
    """A real node with simulated sockets, event loop and exit."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.cluster = machine.cluster
        self._known: dict[str, int] = {}
        """Incarnations of the peers."""
        super().__init__(machine.shard.settings(machine))
        self.persistence.directory.incarnation = machine.incarnation
        self.scheduler._loop = Loop(machine)  # type: ignore[arg-type,assignment]
        self.links.identity.feature_levels |= {
            each.id: feature_level.LEVEL for each in machine.shard.machines
        }

    def begin(self) -> None:
        """Do what `Node._start` does, without the sockets."""
        self.cluster.checks.watch(self)
        with closing(recover(self.group, lambda: False)) as recovering, suppress(StopIteration):
            while True:
                recovering.send(None)
        self.group.start()
        self.cron.start()
        self.group.serve()

    def release(self) -> None:
        """Release the directory's lock, as the system does when a process ends."""
        self.scheduler.close()
        self.persistence.directory.close()

    def fail(self, fault: FatalError) -> None:
        cause = sys.exception()
        reason = str(cause) if isinstance(cause, Violation) else f"{self.machine.name} stops itself: {fault}"
        raise Broken(reason) from cause

    def run_in_thread[T](self, work: Callable[[], T], done: Callable[[T], None]) -> None:
        before_ms, after_ms = self.cluster.script_time.thread_run(20)

        def run() -> None:
            result = work()
            self.scheduler.run_later(after_ms, lambda: done(result))

        self.scheduler.run_later(before_ms, run)

    def role_changed(self) -> None:
        Wiring.role_changed(self.group.wiring)
        if self.leading:
            self.cluster.elected(self.machine)

    # -- links to the nodes of its shard

    def online(self, peer: str) -> bool:
        return self.machine.shard.by_id[peer].process is not None

    def is_busy(self, peer: str) -> bool:
        return False

    def send(self, messages: Iterable[Message], cluster_ms: float) -> None:
        by_peer: dict[str, list[Message]] = {}
        for message in messages:
            by_peer.setdefault(message.to, []).append(message)
        for peer, mail in by_peer.items():
            wall_ms = self.machine.wall_ms()
            cluster_id = self.links.cluster_id
            self.send_frame(peer, wire.raft_messages(wire.plain(mail), wall_ms, cluster_ms, cluster_id))

    def send_snapshot_part(self, peer: str, part: list[Any]) -> None:
        self.send_frame(peer, wire.snapshot_part(part))

    def publish(self, published: wire.Published) -> None:
        """Send nothing: no client publishes."""

    def forward(self, peer: str, frame: bytes) -> bool:
        self.send_frame(peer, frame)
        return True

    def send_frame(self, peer: str, frame: bytes) -> bool:
        sender = self.machine
        to = self.machine.shard.by_id[peer]
        incarnations = sender.incarnation, self._known.get(peer, to.incarnation)

        def receive() -> None:
            assert to.process is not None
            if incarnations[1] == to.incarnation:
                to.process.receive(sender.id, incarnations[0], frame)
            else:  # the connection led to the lost disk, and the next handshake tells of the new one
                sender.later(0, lambda: sender.process and sender.process.meet(peer, to.incarnation))

        self.cluster.post(sender, to, receive)
        return to.process is not None

    def meet(self, peer: str, incarnation: int) -> bool:
        """Note the incarnation of a peer. Return False if it is stale."""
        if incarnation > self._known.get(peer, 0):
            self._known[peer] = incarnation
            self.peer_events.on_incarnation(peer, incarnation)
        return incarnation == self._known[peer]

    def receive(self, peer: str, incarnation: int, frame: bytes) -> None:
        if not self.meet(peer, incarnation):
            return
        mail = wire.parse(frame[wire.HEAD.size :], peer, self.machine.id)
        events = self.peer_events
        if isinstance(mail, wire.RaftMessages):
            events.on_raft_messages(peer, mail)
        elif isinstance(mail, wire.SnapshotPart):
            events.on_snapshot_part(peer, mail.content)
        elif isinstance(mail, wire.Forwarded | wire.Fragment):
            events.on_forwarded(peer, mail)
        elif isinstance(mail, wire.MembershipRequest):
            events.on_membership_request(peer, mail)
        else:
            assert isinstance(mail, wire.MembershipReply)
            events.on_membership_reply(peer, mail)


class Line(Transport):
    """Connection of a caller to a node, with one request at a time."""

    def __init__(self, machine: Machine) -> None:
        super().__init__()
        assert machine.process is not None
        self.machine = machine
        self.is_used = False
        self._reader = hiredis.Reader(replyError=Error)
        self._replies: list[Any] = []
        self._wanted = 0
        self._done: Callable[[Replies], None] | None = None
        self.protocol = Connection(machine.process.server)
        machine.lines.append(self)
        machine.do(lambda: self.protocol.connection_made(self))

    def ask(self, *commands: list[bytes]) -> Wait:
        def begin(done: Callable[[Replies], None]) -> None:
            machine = self.machine
            if self.closed:
                machine.world.after(0, lambda: done(None))
                return
            self._replies = []
            self._wanted = len(commands)
            self._done = done
            machine.cluster.tell(f"→ {machine.name} {str(commands)[:500]}" if machine.cluster.trace else "")
            machine.world.after(REPLY_MS, lambda: self._done is done and self.close())
            machine.do(lambda: self.protocol.data_received(b"".join(map(encode, commands))))

        return begin

    def write(self, data: bytes) -> None:
        self.machine.cluster.note(self.machine, data)
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            self._replies.append(reply)
        if len(self._replies) >= self._wanted:
            self._finish(self._replies)

    def _finish(self, replies: Replies) -> None:
        done = self._done
        self._done = None
        if done is not None:
            self.machine.world.after(0, lambda: done(replies))

    def close(self) -> None:
        if not self.closed:
            self.machine.later(0, lambda: self.protocol.connection_lost(None))
            self.end()

    abort = close

    def end(self) -> None:
        self.closed = True
        self.machine.lines.remove(self)
        self._finish(None)
