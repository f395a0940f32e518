"""Liveness probes: what a node concludes from a peer that does not answer."""

import socket
import time
from collections.abc import Iterator
from random import Random

import pytest

from ironkv.raft.config import HardState, RaftConfig
from ironkv.raft.core import RaftCore
from ironkv.raft.messages import Append, Entry, PreVote
from ironkv.replication.peers.probes import BUSY_LIMIT_S, CpuTimer, PeerProber
from ironkv.system import clock
from ironkv.testing import free_ports, wait_for
from tests.support.peer_links import End, run, until


@pytest.fixture
def connection() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield both ends of a TCP connection: the probe's, and that of a peer that does not read."""
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as mine,
    ):
        theirs, _ = server.accept()
        with theirs:
            yield mine, theirs


@pytest.mark.smoke
def test_a_peer_that_reads_nothing_is_busy_until_the_limit(
    connection: tuple[socket.socket, socket.socket],
) -> None:
    mine, _ = connection
    probe = PeerProber(mine, lambda: mine.sendall(b"?"))
    began = time.monotonic()
    assert not probe.check(began), "nothing has been asked yet"
    assert not probe.check(began), "it had no time to answer"
    wait_for(lambda: probe.check(time.monotonic()), "the kernel answers for it")
    time.sleep(0.1)
    assert not probe.check(began + BUSY_LIMIT_S + 0.1), "its loop is taken for dead"
    probe.answered()
    time.sleep(0.1)
    assert not probe.check(began + BUSY_LIMIT_S + 1), "it has answered: it is not busy"
    time.sleep(0.1)
    assert probe.check(began + BUSY_LIMIT_S + 2), "busy once more, with a limit of its own"


@pytest.mark.system
def test_a_peer_without_tcp_acknowledgements_is_not_busy(
    connection: tuple[socket.socket, socket.socket],
) -> None:
    mine, _ = connection
    mine.settimeout(0.2)
    with pytest.raises(TimeoutError):
        mine.sendall(bytes(64 << 20))  # more than the other side's kernel takes
    probe = PeerProber(mine, lambda: None)
    assert not any(probe.check(time.monotonic() + number) for number in range(4))


class NoJournal:
    first_index = 1
    last_index = 0

    def term(self, index: int) -> int:
        return 0

    def entries(self, low: int, high: int, max_bytes: int) -> list[Entry]:
        raise AssertionError("nothing is stored")


def follower_of(leader: str, term: int) -> RaftCore:
    core = RaftCore(RaftConfig("n1", frozenset({"n1", "n2", "n3"})), HardState(), NoJournal(), Random(1), 0.0)
    core.step(Append(leader, "n1", term, 0, 0, 0, 1, ()), 0.0)
    return core


def asks_for_votes(core: RaftCore, until: float) -> bool:
    asked = False
    now = 0.0
    while now < until:
        now += 10
        core.tick(now)
        while (ready := core.ready(now)) is not None:
            asked |= any(isinstance(message, PreVote) for message in ready.messages)
            if ready.persist is not None:
                core.persisted(ready.persist.mark, now)
    return asked


@pytest.mark.parametrize(("sender", "term"), [("n3", 5), ("n2", 4), ("n2", 0)])
def test_only_busy_heartbeats_of_the_current_leader_count(sender: str, term: int) -> None:
    silent = follower_of("n2", 5)
    told = follower_of("n2", 5)
    for now in range(0, 200, 10):
        told.on_busy_heartbeat(sender, term, float(now))
    assert told.next_wakeup() == silent.next_wakeup()
    assert asks_for_votes(told, 700.0)


@pytest.mark.parametrize(
    ("own_s", "reports"),
    [(0.01, 2), (0.004, 2), (0.001, 0), (0.5, 20)],
    ids=["alone", "beside a thread", "other threads only", "long calls into C"],
)
def test_the_cpu_timer_checks_the_memory_more_often_than_it_reports(own_s: float, reports: int) -> None:
    """`own_s` is the main thread's CPU time between two calls of the signal's handler."""
    used_s = 0.0
    calls: list[str] = []

    def busy(frame: object, seconds: float) -> None:
        calls.append("busy")
        timer._expired(0, None)  # a nested signal is ignored

    with clock.injected(clock.SYSTEM._replace(cpu_s=lambda: used_s)):
        timer = CpuTimer(busy, lambda frame: calls.append("memory"))
        for _ in range(20):
            used_s += own_s
            timer._expired(0, None)
    assert (calls.count("busy"), calls.count("memory")) == (reports, 20)


@pytest.mark.speed
def test_the_cpu_timer_reports_computing_but_not_sleeping_threads() -> None:
    reports: list[float] = []
    timer = CpuTimer(lambda frame, used_s: reports.append(time.monotonic()), lambda frame: None)
    timer.start()
    try:
        until = time.monotonic() + 60
        while len(reports) < 2:
            assert time.monotonic() < until
        asleep = time.monotonic()
        time.sleep(0.5)
        assert not [at for at in reports if at > asleep + 0.1]
    finally:
        timer.stop()


@pytest.mark.system
def test_a_busy_heartbeat_reaches_probing_peers() -> None:
    async def test() -> None:
        ports = dict(zip("ab", free_ports(2), strict=True))
        a = await End("a", ports).start()
        b = await End("b", ports).start()
        heard: list[int] = []
        b.links.events.on_busy_heartbeat = lambda peer, term: heard.append(term)
        await until(lambda: any(link.probes for link in a.links._accepted), "b has probed")
        a.links.leads = lambda: 7
        a.links.send_busy_heartbeat()
        await until(lambda: 7 in heard, "the busy heartbeat is heard")
        await a.links.close()
        await b.links.close()

    run(test)


def test_a_peer_whose_socket_is_already_closed_is_not_busy() -> None:
    """With TLS, a link learns only one turn of the event loop later that its socket is closed."""
    sock = socket.socket()
    probe = PeerProber(sock, lambda: None)
    assert not probe.check(1.0)
    sock.close()
    assert not probe.check(2.0)
