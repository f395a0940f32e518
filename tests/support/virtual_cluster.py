"""Real nodes in virtual time.

Driver, request loop, state machine and journal files are real. The test controls the network, the clocks, the
disk's delay and the event loop. Client transports only record what a connection does.

Nothing happens until the test allows it: `deliver` hands over frames, `finish` ends journal writes, and
`advance` lets time pass. `settle` runs everything that needs no time.
"""

import asyncio
import contextlib
import random
import shutil
import socket
import sys
import tempfile
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from heapq import heappop, heappush
from itertools import count
from math import inf
from pathlib import Path
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any
from unittest import mock

import hiredis

from ironkv.admin.client.connection import encode
from ironkv.config.settings import Settings, validate
from ironkv.errors import FatalError
from ironkv.features.memory.cycles import CycleCollector
from ironkv.features.memory.huge_pages import HugePages
from ironkv.node.node import Node
from ironkv.raft.messages import Message, Persist, Role
from ironkv.replication.disk.recovery import recover
from ironkv.replication.driver import Driver
from ironkv.replication.peers import wire
from ironkv.replication.scheduler import Scheduler
from ironkv.server.budget import Budget
from ironkv.server.connection import Connection
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.storage.io_thread import Done
from ironkv.system import clock
from ironkv.system.clock import ClusterClock
from ironkv.system.hangup import has_accepted_output, has_hung_up, has_unsent_output, is_delivering
from ironkv.system.local_peers import unread_by_peer
from tests.support import versions
from tests.support.exceptions import Planted, Unexpected

STARTED_MS = 1_000_000.0
"""Time of the steady clock at the start of a test, in ms."""
WALL_MS = 1_800_000_000_000.0
"""Time of a correct wall clock at the start of a test, in ms."""
FRAME_MAX = 1 << 30
MEMORY = Path("/dev/shm")
MEMORY_MIN = 2 << 30
"""Free bytes of the file system in memory above which the nodes use it."""


class Timer:
    is_cancelled = False

    def cancel(self) -> None:
        self.is_cancelled = True


class Loop:
    """The part of an event loop that a node uses outside of its sockets."""

    def __init__(self, node: VirtualNode) -> None:
        self._node = node

    def call_soon(self, work: Callable[..., Any], *args: Any) -> None:
        self.call_later(0.0, work, *args)

    call_soon_threadsafe = call_soon

    def call_later(self, delay_s: float, work: Callable[..., Any], *args: Any) -> Timer:
        timer = Timer()

        def run() -> None:
            if self._node.cluster.nodes.get(self._node.id) is self._node:
                self._node.do(lambda: timer.is_cancelled or work(*args))

        self._node.cluster.at(delay_s * 1000.0, run)
        return timer


def fix_script_time(node: OpenNode, ms: float) -> None:
    """Charge each script `ms` of the budgets. Its real time would differ from run to run."""

    class FixedBudget(Budget):
        def spend(self, ns: int) -> None:
            super().spend(int(1_000_000 * ms))

    node.features.scripts.runner.budget = FixedBudget(node.group)
    node.server.reads.budget = FixedBudget(node.group)


@contextlib.contextmanager
def _without_care_for_the_process() -> Iterator[None]:
    """Keep a node that is built in the block from collecting cycles and from moving the process's pages.

    The process belongs to the tests, so its growth says nothing about one node. Each of thousands of nodes
    would otherwise do this work for all of them.
    """

    def nothing(_: object) -> None:
        pass

    with (
        mock.patch.object(CycleCollector, "check", nothing),
        mock.patch.object(HugePages, "check", nothing),
        mock.patch.object(type(process_memory), "return_unused", nothing),
    ):
        yield


class OpenNode(Node):
    """A node whose sockets, threads and exit belong to the test.

    The methods below replace those of the node's parts.
    """

    def __init__(self, settings: Settings) -> None:
        with _without_care_for_the_process():
            super().__init__(settings)
        group = self.group
        self.parts = SimpleNamespace(**{k: v for part in self.modules.all for k, v in vars(part).items()})
        """The features of all modules, by the names of their attributes in their `ModulePart`."""
        self.links = group.links
        self.scheduler = group.scheduler
        self.cron = group.cron
        self.persistence, self.journal = group.persistence, group.persistence.journal
        self.state_machine = group.machine
        self.proposals = group.proposals
        self.stats = group.stats
        self.peer_events = group.peer_events
        self.address_book = group.address_book
        self._add_internal_error = self.scheduler.internal_errors.add
        self.scheduler.internal_errors.add = self._check_internal_error  # type: ignore[method-assign]
        for part, names in (
            (self.links, ("send", "send_snapshot_part", "send_frame", "forward", "publish")),
            (self.links, ("online", "is_busy", "reconnect_as")),
            (self.scheduler, ("run_in_thread", "guard", "fail", "wall_ms")),
            (group.wiring, ("persist", "applied", "members_changed", "role_changed")),
        ):
            for name in names:
                if hasattr(self, name):
                    setattr(part, name, getattr(self, name))

    def _check_internal_error(self, work: object, error: Exception) -> None:
        """Fail the test for an exception that it has not planted. A real node would survive, and hide it."""
        if not isinstance(error, Planted):
            raise Unexpected(f"{work} has raised {error!r}") from error
        self._add_internal_error(work, error)

    @property
    def driver(self) -> Driver:
        return self.group.driver

    @property
    def leading(self) -> bool:
        return self.group.leading

    @property
    def loading(self) -> bool:
        return self.group.loading


class VirtualNode(OpenNode):
    """A node whose environment the test controls."""

    def __init__(self, cluster: Cluster, settings: Settings) -> None:
        self.cluster = cluster
        self.wall_off_ms = cluster.walls.get(settings.node.id, 0.0)
        self.level = cluster.levels.get(settings.node.id, versions.OLD)
        """Feature level that the node's version supports."""
        self.writing: Persist | None = None
        self.faults: list[FatalError] = []
        self._held: list[Callable[[], None]] | None = None
        super().__init__(settings)
        self.process_bytes = 0
        """Size of the process as a trial sees it. The real size would differ from run to run."""
        self.features.memory.process_bytes = lambda: self.process_bytes  # type: ignore[method-assign]
        self._charge_lua_polls()
        fix_script_time(self, 0.01)
        self.script_ms = 50.0
        self.loop: Any = Loop(self)
        self.scheduler._loop = self.loop
        self.persistence.in_thread = self.in_thread  # type: ignore[method-assign]
        self.group.time = ClusterClock(cluster.now, self.wall_ms())
        try:
            asyncio.run(recover(self.group, lambda: False))
            random.seed(7)
            self.group.start()
            self.group.serve()
            self.cron.start()
        except FatalError:
            self.persistence.close()  # a real process would exit
            raise

    def _charge_lua_polls(self) -> None:
        """Advance the stopwatch whenever Lua polls, because Lua's own work never reads it."""
        scripts = self.features.scripts
        poll = scripts.runner._poll_slice

        def charged_poll() -> None:
            # A command of the script polls through `_admit`, and a transaction without a `Caller.poll`.
            if sys._getframe(1).f_code.co_name == "poll" and sys._getframe(2).f_code.co_name != "_admit":
                clock.sleep(self.cluster.clock.lua_poll_s)
            poll()

        scripts.runner._poll_slice = charged_poll  # type: ignore[method-assign]

    @property
    def id(self) -> str:
        node_id: str = self.settings.node.id
        return node_id

    @property
    def core(self) -> Any:
        return self.driver.core

    # -- pausing, as by SIGSTOP and SIGCONT

    @property
    def paused(self) -> bool:
        return self._held is not None

    def pause(self) -> None:
        self._held = []

    def resume(self) -> None:
        """Resume, and first run the work that `do` has held back."""
        held = self._held or []
        self._held = None
        for work in held:
            work()

    def do(self, work: Callable[[], None]) -> None:
        """Run the work now, or at `resume` if the node is paused."""
        if self._held is None:
            with versions.as_version(self.level):
                work()
        else:
            self._held.append(work)

    # -- its scheduler

    def guard(self, work: Callable[..., None], *arguments: Any) -> None:
        with versions.as_version(self.level):
            Scheduler.guard(self.scheduler, work, *arguments)

    def in_thread(self, work: Callable[[], object], done: Done) -> None:
        """Run the snapshot thread's work at once."""
        try:
            work()
        except Exception as error:
            self.scheduler.run_from_thread(lambda error=error: done(error))  # type: ignore[misc]
        else:
            self.scheduler.run_from_thread(lambda: done(None))

    def run_in_thread[T](self, work: Callable[[], T], done: Callable[[T], None]) -> None:
        """Run a script's thread, which completes after `script_ms`."""
        self.loop.call_later(self.script_ms / 1000, self.guard, lambda: done(work()))

    def wall_ms(self) -> float:
        return WALL_MS + self.wall_off_ms + self.cluster.now - STARTED_MS

    def fail(self, fault: FatalError) -> None:
        self.faults.append(fault)
        raise fault

    # -- its links

    def send(self, messages: Iterable[Message], cluster_ms: float) -> None:
        by_peer: dict[str, list[Message]] = {}
        for message in messages:
            by_peer.setdefault(message.to, []).append(message)
        for peer, mail in by_peer.items():
            self.cluster.post(
                self.id,
                peer,
                wire.raft_messages(wire.plain(mail), self.wall_ms(), cluster_ms, self.links.cluster_id),
            )

    def publish(self, published: wire.Published) -> None:
        for peer in self.cluster.names:
            if peer != self.id:
                frame = wire.published(*published)
                self.cluster.post(self.id, peer, frame)

    def send_snapshot_part(self, peer: str, part: list[Any]) -> None:
        self.cluster.post(self.id, peer, wire.snapshot_part(part))

    def send_frame(self, peer: str, frame: bytes) -> bool:
        self.cluster.post(self.id, peer, frame)
        return True

    forward = send_frame

    def online(self, peer: str) -> bool:
        return peer in self.cluster.nodes

    def reconnect_as(self, incarnation: int) -> None:
        for other in self.cluster.nodes.values():
            if other is not self:
                self.cluster.wires[self.id, other.id].clear()
                self.cluster.wires[other.id, self.id].clear()
                other.peer_events.on_incarnation(self.id, incarnation)

    # -- its journal

    def persist(self, persist: Persist) -> None:
        assert self.writing is None, "one write at a time"
        self.writing = persist

    def finish(self) -> bool:
        """Complete the journal write in progress. Return False if there is none."""
        persist = self.writing
        self.writing = None
        if persist is None:
            return False
        if self.journal.is_misplaced:  # the journal's thread would retry in real time
            self.writing = persist
            self.persistence.writer.full = True
            return False
        ended: SimpleQueue[BaseException | None] = SimpleQueue()
        self.persistence.writer.write(persist, ended.put)  # in the journal's thread, which also trims
        error = ended.get()
        self.guard(lambda: self.group.wiring.on_persisted(persist, error))
        return True

    def trim(self) -> None:
        """Remove released entries now. The journal's thread would do it after a pause in real time."""
        if self.journal.trimming:
            self.persistence.writer._trim()

    def slow_down_scripts(self, ms: float) -> None:
        """Let a script leave the event loop when Lua first polls, and then take `ms` in its thread."""
        self.cluster.clock.lua_poll_s = 1.0
        self.script_ms = ms

    def load_again(self) -> None:
        """Behave as while the state is being recovered, until `Group.serve`."""
        self.group.loading = True
        self.group.events.serving_changed()

    def client(self) -> Client:
        return Client(self)

    def confirmed_client(self) -> Client:
        """Return a client whose login is confirmed, so that a follower forwards its first request at once."""
        client = Client(self)
        self.cluster.settle()
        return client

    def close(self) -> None:
        self.persistence.close()


class Cluster:
    """Nodes, the frames between them, and the time."""

    def __init__(
        self,
        path: Path,
        size: int = 3,
        reads: str = "lease",
        walls: Mapping[str, float] | None = None,
        snapshot: Mapping[str, int] | None = None,
        on_follower_write: str = "reject",
        compare_every_s: int = 300,
        sharded: bool = False,
        server: Mapping[str, object] | None = None,
        **limits: int,
    ) -> None:
        self.now = STARTED_MS
        self.clock = VirtualClock(lambda: self.now)
        self.path = path
        self.name, self.first_port = "c", 7000
        """Name of the cluster, and client port of its first node. Cluster ports are higher by 1,000."""
        self.reads = reads
        self.walls = walls or {}
        """Error of each node's wall clock, in ms."""
        self.levels: dict[str, int] = {}
        """Feature levels of nodes that run another version than this one, from their next start on."""
        self.limits = limits
        self.on_follower_write = on_follower_write
        self.compare_every_s = compare_every_s
        self.sharded = sharded
        self.server = server or {}
        """Further settings of the section `server`."""
        self.snapshot = dict(snapshot or {})
        self.raft = {"heartbeat_ms": 50, "election_timeout_ms": 300}
        self.names = [f"node{n + 1}" for n in range(size)]
        self.is_shard = False
        """Whether even a single node has `cluster.enabled`, as a shard must."""
        self.nodes: dict[str, VirtualNode] = {}
        self.wires: defaultdict[tuple[str, str], deque[bytes]] = defaultdict(deque)
        self.cut: set[tuple[str, str]] = set()
        """Pairs of sender and receiver whose frames wait."""
        self._events: list[tuple[float, int, Callable[[], Any]]] = []
        self._order = count()
        self.automatic_disk = True
        self.is_new = True
        """Whether no node has had a log yet. Until then, each node that boots is told to found a cluster."""

    def boot(self, *names: str) -> Cluster:
        for name in names or self.names:
            with versions.as_version(self.levels.get(name, versions.OLD)):
                node = self.nodes[name] = VirtualNode(self, self._settings(name))
            self._note_logs()
            if self.is_new:
                node.core.found(inf)
            for other in self.nodes.values():
                if other is not node:
                    self._introduce(other, node)
                    self._introduce(node, other)
        return self

    def _note_logs(self) -> None:
        self.is_new &= all(node.core.is_blank for node in self.nodes.values())

    @staticmethod
    def _introduce(node: VirtualNode, peer: VirtualNode) -> None:
        node.links.identity.feature_levels[peer.id] = peer.level
        node.do(lambda: node.peer_events.on_incarnation(peer.id, peer.persistence.directory.incarnation))
        node.do(lambda: node.group.skips.tell(peer.id))
        node.do(lambda: node.group.events.peer_connected(peer.id))

    def crash(self, name: str) -> None:
        """Stop a node as by SIGKILL. Data that is not on disk is lost, and so are the frames to the node."""
        self._note_logs()
        self.nodes.pop(name).close()
        for pair in self.wires:
            if pair[1] == name:
                self.wires[pair].clear()

    def _settings(self, name: str) -> Settings:
        members = [
            {
                "id": n,
                "host": "10.0.0.1",
                "port": self.first_port + i,
                "cluster_port": self.first_port + 1000 + i,
            }
            for i, n in enumerate(self.names)
        ]
        me = members[self.names.index(name)]
        return validate(
            {
                "node": {"id": name, "data_dir": str(self.path / name)},
                "server": {
                    "bind": "10.0.0.1",
                    "port": me["port"],
                    "on_follower_write": self.on_follower_write,
                    **self.server,
                },
                "cluster": {
                    "enabled": self.is_shard or len(self.names) > 1,
                    "name": self.name,
                    "port": me["cluster_port"],
                    "nodes": members,
                    "allow_insecure": True,
                    "compare_every_s": self.compare_every_s,
                    "sharded": self.sharded,
                },
                "raft": {**self.raft, "reads": self.reads},
                "limits": self.limits,
                "journal": {"map_size": 1 << 30},  # a test may write much while no periodic job runs
                "snapshot": self.snapshot,
            }
        )

    # -- network

    def at(self, delay_ms: float, work: Callable[[], Any]) -> None:
        heappush(self._events, (self.now + delay_ms, next(self._order), work))

    def post(self, sender: str, to: str, frame: bytes) -> None:
        self.wires[sender, to].append(frame)

    def deliver(self, sender: str, to: str, maximum: int = 1 << 30) -> bool:
        """Deliver frames of one direction, the oldest first."""
        waiting = self.wires[sender, to]
        some = False
        node = self.nodes.get(to)
        while waiting and maximum and not (node and node.paused):
            maximum -= 1
            body = waiting.popleft()[wire.HEAD.size :]
            if node is not None:
                mail = wire.parse(body, sender, to)
                if isinstance(mail, wire.Published):
                    node.peer_events.on_published(mail)
                elif isinstance(mail, wire.SnapshotPart):
                    node.peer_events.on_snapshot_part(sender, mail.content)
                elif isinstance(mail, wire.MembershipRequest):
                    node.peer_events.on_membership_request(sender, mail)
                elif isinstance(mail, wire.MembershipReply):
                    node.peer_events.on_membership_reply(sender, mail)
                elif isinstance(mail, wire.Forwarded | wire.Fragment):
                    node.do(lambda mail=mail: node.peer_events.on_forwarded(sender, mail))  # type: ignore[misc]
                else:
                    assert isinstance(mail, wire.RaftMessages)
                    node.peer_events.on_raft_messages(sender, mail)
            some = True
        return some

    def isolate(self, name: str) -> None:
        """Hold back all frames from and to `name`."""
        for other in self.names:
            if other != name:
                self.cut |= {(name, other), (other, name)}

    def heal(self, *, lose: bool = False) -> None:
        """Let frames flow again. Those held back arrive late, or never if `lose` is set."""
        if lose:
            for pair in self.cut:
                self.wires[pair].clear()
        self.cut.clear()

    # -- time

    def turn(self) -> bool:
        """Run the event loops' work that is due now."""
        some = False
        while self._events and self._events[0][0] <= self.now:
            heappop(self._events)[2]()
            some = True
        return some

    def settle(self) -> Cluster:
        """Run everything that needs no time."""
        busy = True
        while busy:
            busy = self.turn()
            for pair in [*self.wires]:
                if pair not in self.cut:
                    busy |= self.deliver(*pair)
            if self.automatic_disk:
                for node in [*self.nodes.values()]:
                    if not node.paused:
                        busy |= node.finish()
                        node.trim()
        return self

    def advance(self, ms: float) -> Cluster:
        """Let time pass, and run everything that happens meanwhile."""
        end = self.now + ms
        self.settle()
        while self._events and self._events[0][0] <= end:
            self.now = max(self.now, self._events[0][0])
            self.settle()
        self.now = max(self.now, end)
        return self.settle()

    # -- leadership

    def leader(self) -> VirtualNode:
        leaders = [n for n in self.nodes.values() if n.core.role is Role.LEADER]
        assert leaders, "nobody leads"
        return max(leaders, key=lambda n: n.core.term)

    def elect(self, name: str | None = None) -> VirtualNode:
        """Make `name`, or any node, the leader with a lease, and return it. Empty nodes found a cluster."""
        if all(node.core.is_blank for node in self.nodes.values()):
            for node in self.nodes.values():
                node.core.found(inf)
        for _ in range(100):
            self.advance(100)
            # A node that started with an empty directory does not vote until it has caught up.
            ready = not any(n.core.recovering for n in self.nodes.values())
            if ready and any(n.core.role is Role.LEADER for n in self.nodes.values()):
                leader = self.leader()
                if name is None or leader.id == name:
                    return leader
                leader.core.transfer(name, self.now)
        raise AssertionError("nobody was elected")

    def followers(self) -> list[VirtualNode]:
        leader = self.leader()
        return [node for node in self.nodes.values() if node is not leader]


class Socket:
    family = socket.AF_INET

    def setsockopt(self, *_: Any) -> None:
        pass

    def fileno(self) -> int:
        return 99


class Transport:
    """Transport that records what a connection does to its socket."""

    def __init__(self) -> None:
        self.sent = bytearray()
        self.peer: tuple[str, int] = ("127.0.0.1", 5555)
        self.writes = 0
        self.closed = self.aborted = self.reading_paused = False
        self.protocol: Any = None
        self.high = 1 << 62
        self.stuck = False
        """Set while the client does not read: written data stays in the buffer."""
        self.buffered = 0
        self.is_hung_up = False
        """Whether the end of the client's input has arrived. The node may not have read it."""
        self.has_left = False
        """Whether the client has closed its socket, which answers any output with a reset."""

    def get_extra_info(self, name: str) -> Any:
        known = {"socket": Socket(), "peername": self.peer, "sockname": ("10.0.0.1", 7000)}
        return known.get(name)

    def set_write_buffer_limits(self, high: int) -> None:
        self.high = high

    def get_write_buffer_size(self) -> int:
        return self.buffered

    def write(self, data: bytes) -> None:
        assert type(data) is bytes
        assert not self.closed, "written after close"
        assert not self.aborted, "written after abort"
        self.writes += 1
        if not self.stuck:
            self.sent += data
            return
        before = self.buffered
        self.buffered = self.buffered + len(data)
        self.sent += data
        if before <= self.high < self.buffered:
            self.protocol.pause_writing()

    def drain(self) -> None:
        """Empty the buffer, as if the client had read everything."""
        was = self.buffered
        self.buffered = 0
        if was > self.high:
            self.protocol.resume_writing()

    def pause_reading(self) -> None:
        self.reading_paused = True

    def resume_reading(self) -> None:
        self.reading_paused = False

    def close(self) -> None:
        self.closed = True

    def can_write_eof(self) -> bool:
        return False

    def abort(self) -> None:
        self.aborted = True


has_hung_up.register(Transport, lambda transport: transport.is_hung_up)
has_accepted_output.register(Transport, lambda transport: not (transport.has_left or transport.aborted))
has_unsent_output.register(Transport, lambda transport: False)
unread_by_peer.register(Transport, lambda transport: None)
is_delivering.register(Transport, lambda transport: transport.get_write_buffer_size() > 0)


class Client:
    """A client of a virtual node. Time stands still unless the test advances it."""

    def __init__(self, node: VirtualNode) -> None:
        self.node = node
        self.transport = Transport()
        self.connection = Connection(node.server)
        self.transport.protocol = self.connection
        self.connection.connection_made(self.transport)  # type: ignore[arg-type]
        self._reader = hiredis.Reader(replyError=Error)
        self._taken = 0
        self.replies: list[Any] = []

    def send(self, *commands: str | bytes) -> Client:
        """Send all commands in one chunk. Each is given as words."""
        return self.raw(b"".join(encode(c.split()) for c in commands))

    def raw(self, data: bytes) -> Client:
        self.node.do(lambda: self.connection.data_received(data))
        return self

    def half_close(self) -> None:
        if not self.connection.eof_received():
            self.transport.close()

    def vanish(self) -> None:
        """Lose the connection as TCP keepalive does when the client's machine is gone."""
        self.connection.connection_lost(TimeoutError())

    def take(self) -> list[Any]:
        """Return the replies since the last call."""
        self._reader.feed(bytes(self.transport.sent[self._taken :]))
        self._taken = len(self.transport.sent)
        recovering = []
        while (reply := self._reader.gets()) is not False:
            recovering.append(f"-{reply}" if isinstance(reply, Error) else reply)
        self.replies += recovering
        return recovering

    def ask(self, *commands: str | bytes) -> list[Any]:
        """Send commands, run everything that needs no time, and return the replies."""
        self.send(*commands)
        self.node.cluster.settle()
        return self.take()

    def call(self, *args: bytes) -> Any:
        """Do the same for one command whose arguments may hold any bytes, and return its reply."""
        self.raw(encode(args)).node.cluster.settle()
        (reply,) = self.take()
        return reply


class Error(Exception):
    pass


class VirtualClock:
    """The clock of virtual nodes. `now_ms` returns the steady time, which only the test advances.

    Work takes no steady time, but it does take time on the stopwatch, which also stands for the processor
    time. Each reading adds `tick_ns`, so that a loop with a time limit ends, always after the same step.
    """

    def __init__(self, now_ms: Callable[[], float]) -> None:
        self._now_ms = now_ms
        self.ns = 0
        """Time on the stopwatch. A test adds to it to make some work slow."""
        self.tick_ns = 2_000
        self.lua_poll_s = 0.002
        """Seconds that Lua has computed whenever it polls. So a long script leaves the event loop."""
        self.thread_cores = 1.0
        """Share of the steady time in which the thread of a script has a processor."""
        self.process_cores = 0.0
        """Share of one core that each process seems to use. Set it before the nodes start."""
        self.thread_shares: tuple[float, float] | None = None
        """Shares of the steady time in which the kernel says that a node runs, and that it waits for a CPU.

        None stands for a kernel that does not say, so that no pause counts as a stall.
        """

    def stop_stopwatch(self) -> None:
        """Let work take no time from now on."""
        self.tick_ns = 0
        self.lua_poll_s = 0.0

    def _read_ns(self) -> int:
        self.ns += self.tick_ns
        return self.ns

    def _read_s(self) -> float:
        return self._read_ns() / 1e9

    def _thread_times(self) -> dict[int, clock.ThreadTime]:
        if self.thread_shares is None:
            return {}
        return {1: clock.ThreadTime(*(share * self._now_ms() / 1000.0 for share in self.thread_shares))}

    def _sleep(self, seconds: float) -> None:
        self.ns += round(1e9 * seconds)

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Inject this clock during the block, and make the election timeouts repeatable."""
        virtual = clock.Clock(
            boot_s=lambda: self._now_ms() / 1000.0,
            wall_s=lambda: (WALL_MS + self._now_ms() - STARTED_MS) / 1000.0,
            stopwatch_ns=self._read_ns,
            stopwatch_s=self._read_s,
            cpu_s=self._read_s,
            other_cpu_s=lambda: self.thread_cores * self._now_ms() / 1000.0,
            process_cpu_s=lambda: self.process_cores * self._now_ms() / 1000.0,
            sleep=self._sleep,
            thread_times=self._thread_times,
        )
        # The election timeouts decide which node leads and when. A test must meet the same ones in each run.
        seeds = count()
        chance = SimpleNamespace(Random=lambda: random.Random(next(seeds)))
        with clock.injected(virtual), mock.patch("ironkv.replication.raft_core.random", chance):
            yield


Maker = Callable[..., Cluster]


def directory_for_nodes(path: Path) -> tempfile.TemporaryDirectory[str]:
    """Return a directory in memory, or in `path` if there is little.

    A virtual node never loses what it has written, so a disk would only make the tests slower.
    """
    if MEMORY.is_dir() and shutil.disk_usage(MEMORY).free > MEMORY_MIN:
        path = MEMORY
    return tempfile.TemporaryDirectory(prefix="ironkv-virtual-", dir=path)


def clusters(path: Path) -> Iterator[Maker]:
    """Yield a function that makes clusters."""
    made: list[Cluster] = []
    with directory_for_nodes(path) as directory, contextlib.ExitStack() as stack:

        def make(size: int = 3, **more: Any) -> Cluster:
            cluster = Cluster(Path(directory) / str(len(made)), size, **more)
            cluster.path.mkdir()
            stack.enter_context(cluster.clock.applied())
            made.append(cluster)
            return cluster

        yield make
        for cluster in made:
            for node in cluster.nodes.values():
                node.close()
