"""A lasting fault of the liveness phase: the disks hang, while clients time out and retry on new connections.

Each client pushes to a list of its own, again and again, and gives each attempt `TIMEOUT_MS`. Only the last
attempt and those from before the leader held new writes may take effect, however long the disks hang. On the
proxy's fail-fast port, the attempts must be refused once the outage has begun.

In some runs, a long script causes the outage instead of the disks.
"""

import asyncio
from math import inf
from random import Random
from typing import TYPE_CHECKING, Final

from ironkv.request_rules import outage
from tests.sim.checks import must
from tests.sim.whole import outages
from tests.sim.whole.callers import Caller, Request, encode
from tests.sim.whole.tcp import Tcp
from tests.support.sockets import End
from tests.support.virtual_proxy import FAIL_FAST_PORT, PORT

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer
    from tests.sim.whole.proxies import Proxies

TIMEOUT_MS: Final = 2_000.0
COPIES_MAX: Final = 2
"""The first attempt, which is logged before any write is held, and the last one, whose client still waits."""
SCRIPT_SHARE: Final = 0.4
LONG_SCRIPT: Final = b"redis.call('INCR', 'first in the log') return redis.call('DEL', 'last')"
RETRYING_SHARE: Final = 0.85
"""Share of the hang in which clients time out. A client that gave up just as the disks return, which drifting
clocks make up to a tenth earlier, could leave one more copy."""


class _NodeClient(Caller):
    """A client that is connected to a node."""

    timeout_ms = TIMEOUT_MS

    def __init__(self, cluster: Cluster, home: Computer, retries_until: float) -> None:
        super().__init__(cluster, f"the retrying client of {home.name}")
        self.key = self.name.encode()
        self._home = home
        self._retries_until = retries_until

    def attempt(self) -> None:
        if self.cluster.world.now + TIMEOUT_MS > self._retries_until:
            self.timeout_ms = inf
        self.connect(self._home)
        self.send([Request([[b"RPUSH", self.key, b"job"]], None)])

    def gave_up(self, computer: Computer, asked_at: float) -> None:
        self.cluster.world.after(0, self.attempt)


class _ProxyClient(asyncio.Protocol):
    """A client that is connected to one of the proxy's ports."""

    def __init__(self, proxies: Proxies, port: int, retries_until: float) -> None:
        self.name = f"the retrying client of port {port}"
        self.key = self.name.encode()
        self.reply = b""
        self._proxies = proxies
        self._port = port
        self._retries_until = retries_until

    def attempt(self) -> None:
        self._proxies.accept(self, self._port)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, End)
        transport.write(encode([b"RPUSH", self.key, b"job"]))
        if self._proxies.world.now + TIMEOUT_MS <= self._retries_until:
            self._proxies.world.after(TIMEOUT_MS, lambda: self._time_out(transport))

    def data_received(self, data: bytes) -> None:
        self.reply += data

    def _time_out(self, end: End) -> None:
        end.close()
        if not self.reply:
            self.attempt()


def _may_run_script(cluster: Cluster, leader: Computer) -> bool:
    """Draw whether a script causes the outage. With a `busy-reply-threshold`, it would cause none."""
    assert leader.process is not None
    has_threshold = leader.process.settings.limits.busy_reply_threshold > 0
    return not has_threshold and cluster.knobs.chance("long script").random() < SCRIPT_SHARE


def hanging_disks(cluster: Cluster, leader: Computer, chance: Random) -> None:
    """Let all disks hang, or those of the followers, and count the copies of each client's write."""
    world = cluster.world
    assert leader.core is not None
    follower = cluster.computers[chance.choice(sorted(leader.core.other_voters))]
    hang_ms = chance.uniform(9_000, 20_000)
    retries_until = world.now + RETRYING_SHARE * hang_ms
    homes = [leader, follower] if cluster.mode == "forward" else [leader]
    clients: list[_NodeClient | _ProxyClient] = [_NodeClient(cluster, home, retries_until) for home in homes]
    site = None
    if cluster.proxies is not None:
        site = _ProxyClient(cluster.proxies, FAIL_FAST_PORT, retries_until)
        clients += [_ProxyClient(cluster.proxies, PORT, retries_until), site]
    spared = chance.choice((None, leader))
    with Tcp(cluster, chance).applied():
        world.run_until(world.now + 200)
        ends_at = world.now + hang_ms
        if _may_run_script(cluster, leader):
            cluster.script_time.forced_ms = hang_ms
            cluster.order(leader, [[b"EVAL", LONG_SCRIPT, b"0"]])
        else:
            outages.hang(cluster, hang_ms, spared=spared)
            cluster.order(leader, [[b"DEL", b"last"], [b"INCR", b"first in the log"]])
        for client in clients:
            world.after(chance.uniform(0, 2_000 * outage.SLOW_COMMIT_S), client.attempt)
        world.run_until(ends_at - 1_000)
        cluster.script_time.forced_ms = 0.0
        must(site is None or site.reply.startswith(b"-"), "the fail-fast port lets a write wait in an outage")
        world.run_until(ends_at + 2 * TIMEOUT_MS)
        reader = Caller(cluster, "the counter of copies")
        reader.connect(cluster.leaders()[0])
        for client in clients:
            length = Request([[b"LLEN", client.key]], None)
            reader.send([length])
            world.run_until(world.now + 500)
            must(length.whole, "the cluster serves no read after the disks have hung")
            [copies] = length.replies
            must(copies <= COPIES_MAX, f"the write of {client.name} has run {copies} times")
