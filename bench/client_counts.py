"""Client counts: finds the requests whose cost grows with a crowd in IronKV, but not in Redis.

A *crowd* is a number of things that clients leave on a server, such as idle connections, subscriptions or
consumer groups. Each request runs beside 10 and beside 5,000 of them. No request concerns more than one
member of the crowd, so its cost should stay the same.

On a shared machine, the CPU time of one and the same request can triple within a second. So each of the two
crowds has its own server, and both servers are measured in turns, only milliseconds apart.
"""

import selectors
import socket
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

import hiredis

from bench.connections import DESCRIPTORS_BESIDE, descriptors
from bench.cost import Server
from bench.driver import TIMEOUT_S, chunk_of
from bench.goals import Goal
from bench.key_sizes import GROWTH_MAX, Times
from bench.servers import redis
from ironkv import testing

COUNTS: Final = (10, 5_000)
REPEATS: Final = 20
"""Requests of one measurement."""
ADDED_AT_ONCE: Final = 100
SETTLE_S: Final = 0.5
"""Seconds for the snapshot that adding the larger crowd may have started."""
GROWING: Final = Goal("requests that grow with a crowd, but not in redis", 0)

CONNECT: Final = "(connect)"
"""Stands for a new connection that sends PING and closes."""
IDLE: Final = "(an idle second)"
"""Stands for the periodic work of a server that gets no request."""
_MORE: Final = sentinel("_MORE")


class Probe(NamedTuple):
    """Requests whose cost is measured together."""

    requests: str
    """Requests with `; ` between them. `{n}` is the number of a member, which changes each time."""
    wakes: bool = False
    """Whether they serve one member, which then sends its request again."""
    exception: str = ""
    """Name of the row in docs/performance.md that explains why their cost grows."""


class Crowd(NamedTuple):
    name: str
    member: str
    """Requests that add the member with the number `{n}`."""
    probes: Sequence[Probe]
    setup: str = ""
    """Requests that the measuring connection sends first."""
    has_connections: bool = True
    """Whether each member has its own connection. Otherwise they share one."""
    blocks: bool = False
    """Whether the request of a member waits."""


def _in_script(request: str) -> Probe:
    return Probe(f"EVAL return(redis.call(unpack(ARGV))) 0 {request}")


COMMON: Final = (
    Probe("GET other"),
    Probe("SET other 1"),
    Probe(CONNECT),
    Probe("INFO", exception="all clients"),
    Probe(IDLE),
)
"""Probes that run beside every crowd."""
CROWDS: Final = (
    Crowd(
        "idle clients",
        "PING",
        [Probe("ACL SETUSER ada on", exception="changes of users"), Probe("CLIENT INFO")],
    ),
    Crowd(
        "waiters on one key",
        "BLPOP jobs 0",
        [Probe("RPUSH jobs a", wakes=True), _in_script("RPUSH jobs a")._replace(wakes=True)],
        blocks=True,
    ),
    Crowd(
        "waiters on other keys",
        "BLPOP jobs:{n} 3600",
        [Probe("RPUSH jobs:{n} a", wakes=True), Probe("RPUSH list a; BLPOP list 0")],
        blocks=True,
    ),
    Crowd(
        "readers of other streams",
        "XREAD BLOCK 0 STREAMS events:{n} $",
        [Probe("XADD events:{n} * a 1", wakes=True)],
        blocks=True,
    ),
    Crowd(
        "subscribers",
        "SUBSCRIBE news",
        [Probe("PUBLISH other a"), Probe("SUBSCRIBE news; UNSUBSCRIBE news"), Probe("PUBSUB NUMSUB news")],
    ),
    Crowd(
        "channels",
        "SUBSCRIBE news:{n}",
        [Probe("PUBLISH news:0 a"), Probe("SUBSCRIBE other; UNSUBSCRIBE other")],
        has_connections=False,
    ),
    Crowd(
        "patterns",
        "PSUBSCRIBE __keyspace@0__:worker:{n}:*",
        [Probe("PUBLISH other a"), Probe("SET worker:0:state a"), Probe("PSUBSCRIBE a*; PUNSUBSCRIBE a*")],
        setup="CONFIG SET notify-keyspace-events KEA",
        has_connections=False,
    ),
    Crowd(
        "watchers",
        "WATCH shared own:{n}",
        [Probe("WATCH shared; UNWATCH"), Probe("WATCH shared; MULTI; INCR counter; EXEC")],
    ),
    Crowd(
        "tracking clients",
        "HELLO 3; CLIENT TRACKING ON; MGET shared own:{n}",
        [Probe("GET shared"), Probe("CLIENT TRACKING OFF; CLIENT TRACKING ON; GET shared")],
        setup="HELLO 3; CLIENT TRACKING ON NOLOOP",
    ),
    Crowd(
        "tracking prefixes",
        "HELLO 3; CLIENT TRACKING ON BCAST PREFIX user:{n}:",
        [Probe("SET user:0:name a"), Probe("CLIENT TRACKING ON BCAST PREFIX a; CLIENT TRACKING OFF")],
    ),
    Crowd(
        "consumers",
        "XREADGROUP GROUP g consumer:{n} BLOCK 0 STREAMS events >",
        [
            Probe("XADD events * a 1", wakes=True),
            _in_script("XADD events * a 1")._replace(wakes=True),
            Probe("XACK events g 0-1"),
            Probe("XAUTOCLAIM events g other 3600000 0 COUNT 1"),
        ],
        setup="XGROUP CREATE events g $ MKSTREAM",
        blocks=True,
    ),
    Crowd(
        "groups",
        "XGROUP CREATE events group:{n} $ MKSTREAM",
        [
            Probe("XADD events MAXLEN 100 * a 1"),
            _in_script("XADD events * a 1"),
            Probe("XADD events * a 1; XREADGROUP GROUP group:0 c STREAMS events >"),
            Probe("XACK events group:0 0-1"),
        ],
        has_connections=False,
    ),
    Crowd(
        "users",
        "ACL SETUSER user:{n} on >secret ~* +@all",
        [Probe("ACL SETUSER user:0 on", exception="changes of users"), Probe("AUTH user:0 secret")],
        has_connections=False,
    ),
)


class Result(NamedTuple):
    crowd: str
    probe: Probe
    own: Times
    redis: Times

    @property
    def grows(self) -> bool:
        return self.own.growth > GROWTH_MAX * max(self.redis.growth, 1)


class _Connection:
    """A connection that may have unread replies. Any error reply ends the program."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # Close by a reset. Otherwise the connections of all crowds would use up the local ports.
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self._reader = hiredis.Reader(notEnoughData=_MORE)

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def send(self, requests: Sequence[str]) -> None:
        self._socket.sendall(chunk_of([request.split() for request in requests]).data)

    def read(self) -> object:
        while (reply := self._reader.gets()) is _MORE:
            if not (data := self._socket.recv(1 << 16)):
                raise SystemExit("a server has closed its connection")
            self._reader.feed(data)
        if isinstance(reply, Exception):
            raise SystemExit(f"a server has refused a request: {reply}")
        return reply

    def ask(self, requests: Sequence[str]) -> list[object]:
        self.send(requests)
        return [self.read() for _ in requests]


def _requests(text: str, number: int = 0) -> list[str]:
    return text.format(n=number).split("; ") if text else []


class _Bench:
    """One server with a crowd of `count` members."""

    def __init__(self, server: Server, crowd: Crowd, count: int, closing: ExitStack) -> None:
        self._server = server
        self._crowd = crowd
        self._closing = closing
        self._client = self._connect()
        self._client.ask(_requests(crowd.setup))
        self._shared = self._connect()
        self._count = count
        self._waiting = closing.enter_context(selectors.DefaultSelector())
        """Connections of the members that wait, each with (the connection, the member's number)."""
        self._turn = 0
        self._add_members()

    def _connect(self) -> _Connection:
        connection = _Connection(self._server.port)
        self._closing.callback(connection.close)
        return connection

    def _add_members(self) -> None:
        crowd = self._crowd
        count = self._count
        for first in range(0, count, ADDED_AT_ONCE):
            owed = []
            for number in range(first, min(first + ADDED_AT_ONCE, count)):
                connection = self._connect() if crowd.has_connections else self._shared
                requests = _requests(crowd.member, number)
                if crowd.blocks:
                    connection.send(["PING", *requests])
                    owed.append(connection)
                    self._waiting.register(connection, selectors.EVENT_READ, (connection, number))
                else:
                    connection.send(requests)
                    owed += [connection] * len(requests)
            for connection in owed:
                connection.read()
        if crowd.blocks:
            testing.wait_for(
                lambda: f"blocked_clients:{count}" in str(self._client.ask(["INFO clients"])),
                "all members wait",
            )

    def measure(self, probe: Probe) -> float:
        """Return the CPU time of a probe in one round, in µs."""
        repeats = 1 if probe.requests == IDLE else REPEATS
        before = self._server.cpu_us()
        for _ in range(repeats):
            self._run(probe)
        self._client.ask(["PING"])  # the kernel counts the time of a thread only when that thread waits
        return max((self._server.cpu_us() - before) / repeats, 1.0)

    def _run(self, probe: Probe) -> None:
        if probe.requests == IDLE:
            time.sleep(1)
        elif probe.requests == CONNECT:
            connection = _Connection(self._server.port)
            connection.ask(["PING"])
            connection.close()
        else:
            self._turn = (self._turn + 1) % self._count
            for request in _requests(probe.requests, self._turn):
                self._client.ask([request])
            if probe.wakes:
                [(key, _)] = self._waiting.select(TIMEOUT_S)
                member, number = key.data
                member.read()
                member.send(_requests(self._crowd.member, number))


def _start_node(parent: Path, closing: ExitStack) -> Server:
    node = closing.enter_context(testing.Server(parent=parent))
    return Server(node.port, [node.start().pid])


def _start_redis(parent: Path, closing: ExitStack) -> Server:
    other = closing.enter_context(redis(parent))
    return Server(other.port(), [other.process])


def _in_turns(few: _Bench, many: _Bench, probe: Probe, rounds: int) -> Times:
    """Return the lowest times of a probe beside both crowds in several rounds."""
    if probe.requests == IDLE:
        rounds = 2
    found = [Times(few.measure(probe), many.measure(probe)) for _ in range(rounds)]
    return Times(min(each.small for each in found), min(each.huge for each in found))


def _times(
    start: Callable[[Path, ExitStack], Server], parent: Path, crowd: Crowd, rounds: int
) -> list[Times]:
    """Return the times of the common probes, and then those of the crowd's own."""
    with ExitStack() as closing:
        few, many = (_Bench(start(parent, closing), crowd, count, closing) for count in COUNTS)
        time.sleep(SETTLE_S)
        return [_in_turns(few, many, probe, rounds) for probe in (*COMMON, *crowd.probes)]


def measure(
    parent: Path, rounds: int, is_wanted: Callable[[str], bool], log: Callable[[str], None]
) -> list[Result]:
    """Return the results of all probes beside the wanted crowds, the worst first."""
    if descriptors() < COUNTS[-1] + DESCRIPTORS_BESIDE:
        log(f"crowds: skipped, because {COUNTS[-1]:,} connections need a higher `ulimit -n`")
        return []
    rounds = max(rounds, 3)
    results = []
    for crowd in CROWDS:
        if not is_wanted(crowd.name):
            continue
        log(f"{COUNTS[0]:,} and {COUNTS[-1]:,} {crowd.name}")
        own = _times(_start_node, parent, crowd, rounds)
        its = _times(_start_redis, parent, crowd, rounds)
        results += [
            Result(crowd.name, *each) for each in zip((*COMMON, *crowd.probes), own, its, strict=True)
        ]
    return sorted(results, key=lambda result: -result.own.growth)


def goals(results: list[Result]) -> list[tuple[Goal, float]]:
    """Return the goal with its value. Documented exceptions do not count."""
    return [(GROWING, sum(each.grows and not each.probe.exception for each in results))] if results else []


def answers(results: list[Result]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table."""
    return [f"µs beside {COUNTS[0]:,} / {COUNTS[-1]:,}", "requests", "IronKV", "redis", "growth", ""], [
        [
            each.crowd,
            each.probe.requests,
            str(each.own),
            str(each.redis),
            f"{each.own.growth:.1f}",
            (each.probe.exception or "grows") if each.grows else "",
        ]
        for each in results
    ]
