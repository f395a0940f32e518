"""A simulated machine: its clock and disk, and the process that runs on it."""

import shutil
import sys
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from copy import deepcopy
from math import inf
from typing import TYPE_CHECKING, Any

from ironkv.config.settings import Settings
from ironkv.errors import FatalError
from ironkv.raft.configuration import Configuration
from ironkv.raft.core import RaftCore
from ironkv.raft.messages import Message, Role
from ironkv.replication.disk.recovery import recover
from ironkv.replication.peers import wire
from ironkv.replication.scheduler import Scheduler
from ironkv.replication.wiring import Wiring
from ironkv.state.tables import feature_level
from ironkv.storage import codec
from tests.sim import describe
from tests.sim.checks import Violation, must
from tests.sim.whole import founding, lifecycle, relocation, threads
from tests.sim.whole.lmdb import Disk, PowerCut, Table
from tests.sim.whole.membership import Joiner
from tests.sim.whole.world import WALL_MS, Timer
from tests.support import versions
from tests.support.virtual_cluster import OpenNode

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

CREEP_MS = 0.05
"""Time that passes with each reading of the clock during a snapshot, so that its time slices end."""
UNUSABLE_SNAPSHOT = ("but the available snapshots are", "cannot be used: the journal begins at")
"""Reasons for which a node may refuse the snapshot that an operator has chosen."""


class Stopped(BaseException):
    """FatalError with which the node stopped itself. The process must not continue."""

    def __init__(self, fault: FatalError) -> None:
        self.fault = fault


class Crash(BaseException):
    """End of a process in the middle of a marked request (`marked`)."""


class Broken(BaseException):
    """Violation inside a node's code. A BaseException, because the node would handle it as its own error."""


class Computer:
    """One machine. `life` counts the starts of its process, and events from before a restart are dropped."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster = cluster
        self.world = cluster.world
        self.name = name
        self.disk = Disk()
        self.lost: list[Disk] = []
        """Disks that the node has lost since it last completed a recovery."""
        self.path = cluster.path / name
        self.incarnation = next(cluster.incarnations)
        self.known: dict[str, int] = {}
        """Incarnations of the other nodes that this process knows."""
        self.process: Process | None = None
        self.life = 0
        self.held: list[Callable[[], None]] | None = None
        """Work that waits while the process is paused (SIGSTOP)."""
        self.rate = 1.0
        self._offset = 0.0
        self.wall_off_ms = cluster.weather.wall_off(self.world.chance)
        self.disk_slow_until = 0.0
        self.sync_ms = 0.0
        """Time that each write takes in addition to the usual delays."""
        self.beyond_help: str | None = None
        """Reason why the process cannot start any more."""
        self.dead = False
        """Whether the node is not started again."""
        self.file = cluster.founders
        """Names of the nodes in its settings."""
        self.joins = name not in cluster.founders
        """Whether the node has to join before it starts with an empty disk."""
        self.told: Configuration | None = None
        """Configuration that it received when it joined."""
        self.joiner = Joiner(self)
        self.visitor = lifecycle.Visitor(self) if cluster.is_attended else None
        self.level = versions.OLD
        """Feature level of the installed version."""
        self.draw_clock()

    @property
    def running(self) -> bool:
        return self.process is not None and self.held is None

    @property
    def core(self) -> RaftCore | None:
        return self.process.driver.core if self.process is not None else None

    @property
    def leads(self) -> bool:
        return self.core is not None and self.core.role is Role.LEADER

    @property
    def entries(self) -> Table:
        """The journal's entries on the disk."""
        return self.disk.journal(b"entries")

    def promised(self) -> codec.Hard:
        """Return term, vote and recovery flag as they are on the disk."""
        record = self.disk.journal(b"node").values.get(b"hard")
        return codec.decode_hard(record) if record is not None else codec.Hard(recovering=True)

    # -- clocks

    def draw_clock(self) -> None:
        """Choose a new steady clock, as after a boot."""
        drift = self.cluster.weather.drift
        self.rate = 1 + self.world.chance.uniform(-drift, drift)
        self._offset = self.world.chance.uniform(0, 1e6)
        self._stood_at: float | None = None
        """Time at which the clock stopped, as in a paused virtual machine; None while it runs."""

    def monotonic_ms(self) -> float:
        now = self.world.now if self._stood_at is None else self._stood_at
        return self._offset + self.rate * now

    def wall_ms(self) -> float:
        return WALL_MS + self.wall_off_ms + self.world.now

    # -- work in the process

    def do(self, work: Callable[[], Any]) -> None:
        """Run work in the process. If the process is paused, run it after the pause."""
        if self.process is None:
            return
        if self.held is not None:
            self.held.append(work)
            return
        self._take_turn(work)

    def _take_turn(self, work: Callable[[], Any]) -> None:
        before = self.world.turn_of
        self.world.turn_of = self
        try:
            if self.level == feature_level.LEVEL:
                work()
            else:
                with versions.as_version(self.level):
                    work()
        except PowerCut:
            self.cluster.tell(f"{self.name} loses power in the middle of a commit")
            self.crash()
            self.cluster.start_later(self)
        except Crash:
            self.crash()
            self.cluster.start_later(self)
        except Stopped as stopped:
            self.cluster.checks.stopped(self, stopped.fault)
            self.crash()
            self.cluster.start_later(self)
        finally:
            self.world.turn_of = before

    def later(self, delay_ms: float, work: Callable[[], Any]) -> Timer:
        """Run work after a delay by the process's own clock, unless the process restarts."""
        timer = Timer()
        life = self.life

        def run() -> None:
            if life == self.life and not timer.cancelled:
                self.do(work)

        self.world.after(delay_ms / self.rate, run)
        return timer

    on_disk = later

    def disk_delay(self) -> float:
        weather = self.cluster.weather
        chance = self.world.chance
        delay = chance.expovariate(1 / 0.7)
        if chance.random() < weather.slow_disk:
            delay += chance.uniform(0, weather.slow_by)
        return delay + self.sync_ms + max(0.0, self.disk_slow_until - self.world.now)

    def disk_is_fast(self) -> bool:
        """Return whether the disk ends a write while a follower waits for it."""
        is_slow = self.sync_ms or self.world.now < self.disk_slow_until
        return not is_slow and self.world.chance.random() < 0.5

    def report_delay(self) -> float:
        return self.world.chance.choice((0.0, threads.REPORT_MS, threads.REPORT_MS, 2.0))

    # -- start and stop

    def start(self, snapshot: int = 0) -> None:
        """Start the process: it recovers from its disk, or this snapshot, and connects to the cluster."""
        if self.process is not None or self.beyond_help is not None or self.dead:
            return
        if self.joins and self.told is None:
            self.joiner.begin()
            return
        self.life += 1
        self.known = {}
        self.held = None
        self.cluster.tell(f"{self.name} starts")
        before = self.world.turn_of
        self.world.turn_of = self
        process = None
        failed = self.disk.failed
        try:
            with versions.as_version(self.level):
                process = Process(self, self.cluster.settings(self, snapshot))
                process.begin()
        except (FatalError, Stopped) as fault:
            reason = str(fault.fault if isinstance(fault, Stopped) else fault)
            self.cluster.tell(f"{self.name} does not start: {reason}")
            self.cluster.cycles.search()
            if process is not None:
                process.release()
            outdated = self.cluster.checks.is_outdated(self, reason)
            is_unusable = snapshot and any(text in reason for text in UNUSABLE_SNAPSHOT)
            if outdated or is_unusable or self.disk.full or self.disk.failed > failed:  # the next may succeed
                self.disk.crash()
                self.life += 1
                self.cluster.start_later(self)
                return
            self.cluster.checks.refused(self, reason)
            self.beyond_help = reason
            return
        except PowerCut:
            assert process is not None
            process.release()
            self.disk.crash()
            self.life += 1
            self.cluster.start_later(self)
            return
        finally:
            self.world.turn_of = before
        self.process = process
        self.cluster.checks.started(self)
        self.do(process.join)
        founding.after_start(self)
        self.cluster.connections(self.name, up=True)

    def crash(self) -> None:
        """End the process without a shutdown, as a power cut or SIGKILL does."""
        if self.process is None:
            return
        self.cluster.tell(f"{self.name} is gone")
        self.process.release()
        self._gone()

    def stop(self) -> None:
        """End the process in order, as SIGTERM does when nothing is in flight."""
        if not self.running:
            return
        assert self.process is not None
        self.cluster.tell(f"{self.name} is stopped in good order")
        self.do(self.process.persistence.note_commit)
        if self.process is not None:
            self.process.release()
            self._gone()

    def _gone(self) -> None:
        self.disk.crash()
        self.process = None
        self.held = None
        self._stood_at = None
        self.life += 1
        self.cluster.streams.gone(self)
        self.cluster.connections(self.name, up=False)
        self.cluster.clients_lose(self)

    def replace_disk(self) -> None:
        """Replace the disk by an empty one, with which the process can start again."""
        self.crash()
        self.cluster.tell(f"{self.name} gets an empty disk")
        self._lose(Disk())
        self.beyond_help = self.told = None
        self.joins = self.cluster.has_to_join(self)
        shutil.rmtree(self.path, ignore_errors=True)

    def lose_journal(self) -> None:
        """Lose the journal, but keep the snapshots."""
        self.crash()
        self.cluster.tell(f"{self.name} loses its journal")
        left = Disk()
        left.environments["snapshots"] = deepcopy(self.disk.environments.get("snapshots", {}))
        if len(self.cluster.founders) > 1:  # an only founder would stop, because it knows no other node
            left.mark = self.disk.mark
        self._lose(left)
        shutil.rmtree(self.path / "journal", ignore_errors=True)

    def _lose(self, left: Disk) -> None:
        gone = self.disk.as_it_was()
        if not self.promised().recovering:
            self.lost.clear()
        self.lost.append(gone)
        self.disk = left
        self.incarnation = next(self.cluster.incarnations)

    def pause(self) -> None:
        if self.running:
            self.cluster.tell(f"{self.name} is paused")
            self.held = []
            self._stood_at = self.world.now if self.cluster.clocks_stop else None

    def resume(self) -> None:
        """Continue after a pause, and do the work that has arrived meanwhile."""
        if self.held is None:
            return
        self.cluster.tell(f"{self.name} goes on")
        held = self.held
        self.held = None
        if self._stood_at is not None:
            self._offset -= self.rate * (self.world.now - self._stood_at)
            self._stood_at = None
        life = self.life
        for work in held:
            if life == self.life:
                self.do(work)

    # -- the network

    def receive(self, sender: Computer, frame: bytes, incarnations: tuple[int, int], life: int) -> None:
        """Receive a frame unless one of its incarnations is stale. In real nodes, peers.links checks this."""
        if incarnations[1] != self.incarnation or not self.meet(sender.name, incarnations[0]):
            return
        process = self.process
        assert process is not None
        if life == sender.life:
            process.links.identity.feature_levels[sender.name] = sender.level
            process.on_first_message(sender)
        mail = wire.parse(frame[wire.HEAD.size :], sender.name, self.name)
        if self.visitor is not None:
            self.visitor.frames[type(mail)] = sender, frame, incarnations, life
        if isinstance(mail, wire.SnapshotPart):
            process.peer_events.on_snapshot_part(sender.name, mail.content)
        elif isinstance(mail, wire.Published):
            process.peer_events.on_published(mail)
        elif isinstance(mail, wire.MembershipRequest):
            process.peer_events.on_membership_request(sender.name, mail)
        elif isinstance(mail, wire.MembershipReply):
            process.peer_events.on_membership_reply(sender.name, mail)
        else:
            assert isinstance(mail, wire.RaftMessages)
            if self.cluster.trace:
                for message in mail.messages:
                    self.cluster.tell(f"{sender.name} → {self.name} {describe.message(message)}")
            process.peer_events.on_raft_messages(sender.name, mail)

    def meet(self, peer: str, incarnation: int) -> bool:
        """Note the peer's incarnation from a handshake or a frame. Return False if it is stale."""
        known = self.known.get(peer, 0)
        if incarnation > known:
            if known:
                self.cluster.tell(f"{self.name} sees that {peer} began anew")
            self.known[peer] = incarnation
            assert self.process is not None
            self.process.peer_events.on_incarnation(peer, incarnation)
        return incarnation >= known


class Loop:
    """Event loop with the methods that a node uses apart from sockets."""

    def __init__(self, computer: Computer) -> None:
        self._computer = computer

    def call_soon(self, work: Callable[..., Any], *args: Any) -> Timer:
        return self.call_later(0.0, work, *args)

    call_soon_threadsafe = call_soon

    def call_later(self, delay_s: float, work: Callable[..., Any], *args: Any) -> Timer:
        return self._computer.later(delay_s * 1000.0, lambda: work(*args))


class FailingLoop(Loop):
    """Event loop whose guarded and contained work may get a planted exception (`exceptions`)."""

    def call_later(self, delay_s: float, work: Callable[..., Any], *args: Any) -> Timer:
        if getattr(work, "__func__", None) in (Scheduler.guard, Scheduler.contain):
            args = (self._computer.cluster.exceptions.run, self._computer, *args)
        return super().call_later(delay_s, work, *args)


class Process(OpenNode):
    """A real node with simulated sockets, event loop and exit."""

    def __init__(self, computer: Computer, settings: Settings) -> None:
        self.computer = computer
        self._released = False
        self.may_hang = False
        """Whether an exception has interrupted some background work, so that the node needs a restart."""
        self._sent_ms = 0.0
        """Last cluster time that the node has sent in this term as its leader."""
        self.late_reads: list[Callable[[], None]] | None = None
        """Reads of sockets that the event loop does directly after the end of a script's thread, if any."""
        self.guests: dict[str, int] = {}
        """Peers that have connected although this node does not dial them, with the number of their start.

        The node sends its replies over these connections.
        """
        super().__init__(settings)
        self.persistence.directory.incarnation = computer.incarnation
        self.loop: Any = FailingLoop(computer)
        self.scheduler._loop = self.loop
        backlogs = computer.cluster.knobs.chance(f"backlogs of {computer.name}")
        self.links.has_backlog = lambda: backlogs.random() < 0.7  # type: ignore[method-assign]
        self._creep = 0.0
        self.persistence.monotonic_ms = self._creeping_ms  # type: ignore[method-assign]

    def _check_internal_error(self, work: object, error: Exception) -> None:
        """Allow a further exception once a planted one has left some work half done, as a real node does."""
        if self.may_hang and not isinstance(error, Violation):
            self._add_internal_error(work, error)
        else:
            super()._check_internal_error(work, error)

    def _creeping_ms(self) -> float:
        """Return a time that advances with each call.

        Otherwise a snapshot would be taken in one time slice.
        """
        self._creep += CREEP_MS
        return self.group.wiring.monotonic_ms() + self._creep

    def begin(self) -> None:
        """Do what `Node._start` does, without the sockets."""
        with closing(recover(self.group, lambda: False)) as recovering, suppress(StopIteration):
            while True:
                if self.computer.visitor is not None:
                    self.computer.visitor.visit(self)
                recovering.send(None)
        self.group.start()
        self.computer.cluster.checks.watch(self.computer, self)
        if self.computer.cluster.marked is not None:
            self.computer.cluster.marked.watch(self.computer, self)

    def join(self) -> None:
        self.computer.cluster.exceptions.disturb_jobs(self)
        self.cron.start()
        self.group.serve()

    def stop(self) -> None:
        """Do what `Node.run` does after SHUTDOWN. The process is then started again."""
        if self.computer.cluster.stormy and not self.stopping:
            super().stop()
            self.loop.call_soon(lambda: lifecycle.continue_stop(self, self._hand_over()))

    def release(self) -> None:
        """Release the directory's lock, as the system does when a process ends."""
        if not self._released:
            self._released = True
            self.computer.cluster.cycles.search()
            self.scheduler.close()
            self.persistence.directory.close()

    def run_in_thread[T](self, work: Callable[[], T], done: Callable[[T], None]) -> None:
        """Simulate a script's thread. Requests arrive before its commands run, and after them."""
        cluster = self.computer.cluster
        # The last write has a time limit, and waits for scripts.
        before_ms, after_ms = cluster.script_time.thread_run(inf if cluster.stormy else 20)

        def run() -> None:
            result = work()
            self.loop.call_later(after_ms / 1000, end, result)

        def end(result: T) -> None:
            reads = self.late_reads or []
            self.late_reads = None
            self.scheduler.guard(done, result)
            for read in reads:
                read()

        self.late_reads = [] if cluster.script_time.delays_reads() else None
        if self.late_reads is not None and cluster.serial is not None:
            cluster.world.after(0, lambda: cluster.serial and cluster.serial.meet_script(self.computer))
        self.loop.call_later(before_ms / 1000, self.scheduler.guard, run)

    def fail(self, fault: FatalError) -> None:
        cause = sys.exception()
        while cause is not None and not isinstance(cause, Violation):
            cause = cause.__cause__
        if cause is not None:
            raise Broken(str(cause)) from cause  # a check failed inside the node's code
        raise Stopped(fault)

    # -- links to peers

    def send(self, messages: Iterable[Message], cluster_ms: float) -> None:
        by_peer: dict[str, list[Message]] = {}
        checks = self.computer.cluster.checks
        if cluster_ms:
            if cluster_ms < self._sent_ms:
                raise Broken(
                    f"the clock of {self.computer.name} goes back by {self._sent_ms - cluster_ms} ms"
                )
            self._sent_ms = cluster_ms
        for message in messages:
            checks.leaving(self.computer, message)
            by_peer.setdefault(message.to, []).append(message)
        for peer, mail in by_peer.items():
            if self.online(peer):
                self.computer.cluster.post(
                    self.computer,
                    peer,
                    wire.raft_messages(
                        wire.plain(mail), self.scheduler.wall_ms(), cluster_ms, self.links.cluster_id
                    ),
                )

    def send_snapshot_part(self, peer: str, part: list[Any]) -> None:
        self.send_frame(peer, wire.snapshot_part(part))

    def publish(self, published: wire.Published) -> None:
        for peer in sorted(self.address_book.peers):
            self.send_frame(peer, wire.published(*published))

    def send_frame(self, peer: str, frame: bytes) -> bool:
        cluster = self.computer.cluster
        if not self.online(peer) or cluster.computers[peer].process is None:
            return False
        cluster.post(self.computer, peer, frame)
        return True

    def forward(self, peer: str, frame: bytes) -> bool:
        return self.computer.cluster.streams.send(self.computer, peer, frame)

    # -- changes of links when members change

    def online(self, peer: str) -> bool:
        """Return whether this node dials the peer, or the peer dials this node and has sent a frame."""
        if peer in self.links.peers:  # a removed peer stays here until it has received the last messages
            return True
        other = self.computer.cluster.computers[peer]
        return other.process is not None and self.guests.get(peer) == other.life

    def is_busy(self, peer: str) -> bool:
        """Do what `Links.is_busy` does, except that the reply of a peer that is not busy takes no time."""
        other = self.computer.cluster.computers[peer]
        cuts = self.computer.cluster.cuts
        if other.process is None or {(self.computer.name, peer), (peer, self.computer.name)} & cuts:
            return False
        if other.running:
            self.peer_events.on_busy_heartbeat(peer, other.process.links.leads())
        return not other.running

    def on_first_message(self, sender: Computer) -> None:
        name = sender.name
        if name not in self.address_book.peers and self.guests.get(name) != sender.life:
            dials = sender.process is not None and self.computer.name in sender.process.address_book.peers
            if dials:
                self.guests[name] = sender.life
                self.peer_events.on_connect(name)

    def members_changed(self) -> None:
        computer = self.computer
        before = set(self.address_book.peers)
        Wiring.members_changed(self.group.wiring)
        relocation.check_dialled(self)
        if self.loading:
            return
        cluster = computer.cluster
        cluster.checks.members(computer)
        cluster.tell(f"{computer.name} goes by {describe.members(self.driver.core.configuration)}")
        for peer in sorted(before - self.address_book.peers.keys()):
            cluster.part(computer, cluster.computers[peer])

    def reconnect_as(self, incarnation: int) -> None:
        raise Broken(f"{self.computer.name} is taken for a node with an older copy of its directory")

    def role_changed(self) -> None:
        self._sent_ms = 0.0
        Wiring.role_changed(self.group.wiring)
        core = self.driver.core
        self.computer.cluster.tell(
            f"{self.computer.name} is {core.role.name} in term {core.term}, leader {core.leader}"
        )
        if core.role is Role.LEADER:
            self.computer.cluster.checks.elected(self.computer)

    def applied(self, index: int, size: int, took_ms: float) -> None:
        Wiring.applied(self.group.wiring, index, size, took_ms)
        self._creep = 0.0
        must(index == self.state_machine.applied, "the machine and the driver disagree")
        self.computer.cluster.checks.members(self.computer)
