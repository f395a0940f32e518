"""TCP between the computers, for the liveness phase. The nodes run their real links on it.

During the storm, the simulation replaces `Links`, and loses or reorders single frames. That finds more faults
of safety, but it hides those of liveness: on a real connection, one packet that never arrives also holds back
all later ones, while probes on a second connection still pass. So here the handshake, the probes and the
checks of the links are real. Only the kernel and the loop that dials are simulated.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import partial
from math import inf
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

from ironkv.raft.messages import Message
from ironkv.replication.peers import connections, links, peer_link, probes
from ironkv.system.hangup import is_delivering
from ironkv.system.keepalive import unacknowledged_s
from tests.support.virtual_cluster import Socket

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

PACKET_MAX: Final = 1_400
"""Bytes of the largest write that passes a path with a wrong MTU."""
DELAY_MS: Final = 0.5
TIMEOUT_MS: Final = 1000 * peer_link.UNACKNOWLEDGED_S
"""Time after which the kernel closes a connection on which nothing is acknowledged."""

Path = tuple[str, str]
"""Sender and receiver."""


class End(Socket):
    """One end of a connection: the transport of a link, and also its socket."""

    other: End

    def __init__(self, tcp: Tcp, computer: Computer, link: peer_link.PeerLink) -> None:
        self._tcp = tcp
        self.computer = computer
        self.link: peer_link.PeerLink | None = link
        """The link; None once it is closed."""
        self.unacknowledged = 0
        self.is_blocked = False
        """Whether a write was lost, so that no later one can arrive."""
        self.is_swallowed = False
        """Whether a relay acknowledges all writes, and discards them."""
        self._sent_at = 0.0
        """Time at which all written bytes have left."""
        self._arrives_at = 0.0

    def get_extra_info(self, name: str) -> Any:
        return self if name == "socket" else None

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return self.link is None

    def write(self, data: bytes) -> None:
        if self.link is None or self.is_swallowed:
            return
        tcp = self._tcp
        path = self.computer.name, self.other.computer.name
        self.is_blocked |= path in tcp.cut or (path in tcp.narrow and len(data) > PACKET_MAX)
        if self.is_blocked or path[::-1] in tcp.cut:
            if not self.unacknowledged:
                self.computer.later(TIMEOUT_MS, partial(self._lose, TimeoutError()))
            self.unacknowledged += len(data)
        if self.is_blocked:
            return
        step = PACKET_MAX if tcp.bytes_per_ms < inf else len(data)
        for at in range(0, len(data), step):
            packet = bytes(data[at : at + step])
            now = self.computer.world.now
            self._sent_at = max(self._sent_at, now) + len(packet) / tcp.bytes_per_ms
            self._carry(self._sent_at - now + DELAY_MS, partial(self.other._receive, packet))

    def _carry(self, delay_ms: float, arrive: Callable[[], None]) -> None:
        world = self.computer.world
        self._arrives_at = max(self._arrives_at + 0.001, world.now + delay_ms)
        world.after(self._arrives_at - world.now, partial(self.other.computer.do, arrive))

    def _receive(self, data: bytes) -> None:
        if self.link is not None:
            self.link.data_received(data)

    def abort(self) -> None:
        self._lose(None)

    close = abort

    def _lose(self, error: Exception | None) -> None:
        link = self.link
        if link is None:
            return
        self.link = None
        self.computer.later(0, partial(link.connection_lost, error))
        if self.is_swallowed:
            return
        if self.is_blocked or (self.computer.name, self.other.computer.name) in self._tcp.cut:
            self._carry(2 * TIMEOUT_MS, partial(self.other._lose, TimeoutError()))  # by its keepalive
        else:
            self._carry(DELAY_MS, partial(self.other._lose, ConnectionResetError("reset")))


is_delivering.register(End, lambda end: end.unacknowledged > 0)
unacknowledged_s.register(End, lambda end: 0.0)  # `is_delivering` already counts every byte


class Tcp:
    """All connections, and the faults of the paths. A fault never ends."""

    def __init__(self, cluster: Cluster, chance: Random) -> None:
        self._cluster = cluster
        self._chance = chance
        self._dialled: list[End] = []
        """The dialling end of each connection that was ever made."""
        self.cut: set[Path] = set()
        """Paths that lose all packets."""
        self.narrow: set[Path] = set()
        """Paths that lose large packets."""
        self._closed: set[Path] = set()
        """Paths on which no connection can be opened."""
        self._mortal: set[Path] = set()
        """Paths whose connections soon die silently."""
        self.bytes_per_ms = inf
        """Throughput of each connection."""

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Let all running nodes replace their connections by real links."""

        def running_loop() -> SimpleNamespace:
            computer = self._cluster.world.turn_of
            assert computer is not None
            assert computer.process is not None
            return SimpleNamespace(call_later=computer.process.loop.call_later, create_future=Future)

        with (
            mock.patch.object(asyncio, "get_running_loop", running_loop),
            mock.patch.object(probes, "unacknowledged", lambda end: end.unacknowledged),
        ):
            for computer in map(self._cluster.machine, self._cluster.names):
                computer.do(partial(self._use_real_links, computer))
            yield

    def _use_real_links(self, computer: Computer) -> None:
        process = computer.process
        assert process is not None
        real = process.links
        for name in ("send_snapshot_part", "send_frame", "forward", "publish", "online", "is_busy"):
            delattr(real, name)

        def send(messages: Iterable[Message], cluster_ms: float) -> None:
            for message in messages:
                computer.cluster.checks.leaving(computer, message)
            links.Links.send(real, messages, cluster_ms)

        def check_links() -> None:
            real._check_links()
            computer.later(1000 * connections.CHECK_S, check_links)

        real.send = send  # type: ignore[method-assign]
        real.incarnation = computer.incarnation
        computer.later(self._chance.uniform(0, 1000 * connections.CHECK_S), check_links)
        for peer in sorted(real.peers):
            process.peer_events.on_disconnect(peer)
            for kind in (peer_link.DialledLink, peer_link.ProbingLink):
                computer.later(0, partial(self._dial, computer, self._cluster.machine(peer), kind))

    def _dial(self, caller: Computer, callee: Computer, kind: type[peer_link.DialledLink]) -> None:
        """Do what `Links._keep_dialled` does."""
        again = partial(self._dial, caller, callee, kind)
        path = caller.name, callee.name
        if path in self._closed or {path, path[::-1]} & self.cut or callee.process is None:
            caller.later(1000 * peer_link.HELLO_S, again)
            return
        assert caller.process is not None
        dialled = kind(caller.process.links, callee.name)
        dialled.closed.add_done_callback(lambda _: caller.later(1000 * connections.RETRY_FIRST_S, again))
        accepted = peer_link.AcceptedLink(callee.process.links)
        here = End(self, caller, dialled)
        there = End(self, callee, accepted)
        here.other = there
        there.other = here
        self._dialled.append(here)
        callee.do(partial(accepted.connection_made, there))
        dialled.connection_made(here)  # type: ignore[arg-type]
        if path in self._mortal:
            self._doom(here)

    def _of(self, path: Path) -> list[End]:
        return [end for end in self._dialled if (end.computer.name, end.other.computer.name) == path]

    def _doom(self, end: End) -> None:
        """Let a firewall forget a connection soon, or a relay that goes on acknowledging its bytes."""
        is_relayed = self._chance.random() < 0.5

        def die() -> None:
            for each in (end, end.other):
                each.is_swallowed = is_relayed
                each.is_blocked = True

        self._cluster.world.after(self._chance.uniform(0, 1_000), die)

    # -- faults

    def lose_all(self, path: Path) -> None:
        self.cut.add(path)

    def lose_large_packets(self, path: Path) -> None:
        self.narrow.add(path)

    def refuse_connections(self, path: Path) -> None:
        """Reset the connections that the sender has opened, and let it open no others."""
        self._closed.add(path)
        for end in self._of(path):
            end.computer.do(partial(end._lose, ConnectionResetError("reset")))

    def reset_connections(self, path: Path) -> None:
        """Reset both ends of the sender's connections once, and lose the bytes that are on their way."""
        for end in self._of(path):
            for each in (end, end.other):
                each.computer.do(partial(each._lose, ConnectionResetError("reset")))

    def kill_connections_silently(self, path: Path) -> None:
        self._mortal.add(path)
        for end in self._of(path):
            self._doom(end)
