"""A last phase in which a member's machine is replaced by one that founds a second cluster.

The new machine's settings list only itself. It acknowledges a write, and then the first cluster reaches it
over real links. With the whole proof of `ironkv.replication.divergence.lone_founder`, the node must exit,
keep its write, and refuse to start again. If any part of the proof is missing, it must go on serving. In both
cases, the first cluster must get all writes of the proxy, and none of the second cluster.
"""

from __future__ import annotations

import asyncio
import shutil
from copy import copy
from functools import partial
from itertools import permutations
from random import Random
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

from ironkv.replication.peers import channel
from tests.sim.checks import must
from tests.sim.whole import outages, troubles
from tests.sim.whole.callers import Caller, Request, encode
from tests.sim.whole.checks import SECOND_CLUSTER, Checks
from tests.sim.whole.clocks import WallClocks
from tests.sim.whole.computer import Computer
from tests.sim.whole.membership import added
from tests.sim.whole.streams import Streams
from tests.sim.whole.tcp import Tcp

if TYPE_CHECKING:
    from ironkv.errors import FatalError
    from tests.sim.whole.cluster import Cluster

GAPS: Final = ("other address", "other secret", "restored", "had members", "removed", "added", "no majority")
"""Ways in which the proof can be incomplete."""
EXIT_MS: Final = 3_000.0
"""Time within which the node must exit, while the first cluster's disks work."""
HANG_MS: Final = 4_000.0
ASTRAY: Final = b"written to the second cluster"
PROXIED: Final = b"written through the proxy"


class _FounderChecks(Checks):
    """The invariants of the second cluster, whose node may exit if it has the proof."""

    gap = ""

    def stopped(self, computer: Computer, fault: FatalError) -> None:
        self.cluster.tell(f"the new {computer.name} stops itself: {fault}")
        must(SECOND_CLUSTER in str(fault), f"the new {computer.name} stops itself: {fault}")
        must(not self.gap, f"the new {computer.name} exits without the whole proof: {self.gap}")

    def refused(self, computer: Computer, reason: str) -> None:
        must(SECOND_CLUSTER in reason, f"the new {computer.name} does not start: {reason}")


class _ProxyClient(asyncio.Protocol):
    """A client that sends one write to the proxy."""

    reply = b""

    def connection_made(self, transport: Any) -> None:
        transport.write(encode([b"SET", PROXIED, b"1"]))

    def data_received(self, data: bytes) -> None:
        self.reply += data


def run(cluster: Cluster, chance: Random, gap: str) -> None:
    """Run the phase on a healthy cluster. `gap` is one of `GAPS`, or empty. Raises Violation."""
    world = cluster.world
    members = cluster.checks.configurations[-1][1]
    lost = cluster.computers[chance.choice(sorted(members.everybody))]
    assert lost.process is not None
    address = lost.process.address_book.own
    if not gap and dict(members.addresses).get(lost.name, address) != address:
        gap = "other address"  # `membership.added` sometimes gives a member an address that is not its own
    if not gap and lost.name not in members.electors:
        gap = "learner"
    cluster.tell(f"the machine of {lost.name} is replaced; the gap in the proof is {gap or 'none'}")
    lost.crash()
    lost.beyond_help = "it is replaced"
    founder = _found(cluster, lost, gap, chance)
    (leader,) = cluster.leaders()
    if gap in ("removed", "added"):
        must(_ask(leader, [b"RAFT", b"REMOVE", lost.name.encode()]) == b"OK", f"{lost.name} is not removed")
    if gap == "added":  # by an operator who has mistaken the second cluster for an empty node
        words = [b"RAFT", b"ADD", *(str(each).encode() for each in (lost.name, *address))]
        must(_ask(leader, words) == b"OK", f"{lost.name} is not added")
    tcp = Tcp(cluster, chance)
    until = world.now + EXIT_MS
    if gap == "no majority":
        _split(cluster, tcp, leader, founder)
    else:
        until += _disturb(cluster, leader, chance)
    client = _ProxyClient()
    if cluster.proxies is not None:
        cluster.proxies.accept(client)
    # A node takes no fragments from a stranger, and only a drawn size of frames would cut a claim into some.
    with tcp.applied(), mock.patch.object(channel, "FRAME_BYTES", max(channel.FRAME_BYTES, 1_000)):
        world.run_until(until)
        if gap:
            must(_ask(founder, [b"GET", ASTRAY]) == b"1", f"the second cluster stops serving: {gap}")
        else:
            must(founder.process is None, f"the new {lost.name} goes on serving a second cluster")
            must(founder.beyond_help is not None, f"the new {lost.name} may start again")
            must(_has_logged(founder.cluster, ASTRAY), "the second cluster's write is gone")
            is_kept = any(ASTRAY in record for record in founder.entries.values.values())
            must(is_kept or bool(founder.cluster.snapshots), "the second cluster's write is not on its disk")
        if gap != "no majority":
            (leader,) = cluster.leaders()
            must(_ask(leader, [b"DEL", ASTRAY]) == 0, "the first cluster has a write of the second")
    must(not _has_logged(founder.cluster, PROXIED), "the proxy has written to the second cluster")
    must(client.reply != b"+OK\r\n" or _has_logged(cluster, PROXIED), "a write through the proxy is lost")


def _found(cluster: Cluster, lost: Computer, gap: str, chance: Random) -> Computer:
    """Start a new machine in place of a lost one, let it found a cluster, and return it."""
    for path in (lost.path, lost.path.with_suffix(".members")):
        shutil.rmtree(path, ignore_errors=True)
    second = _second_world(cluster, lost.name, gap)
    founder = cluster.replacements[lost.name] = second.computers[lost.name]
    founder.level = lost.level
    founder.start()
    cluster.world.run_until(cluster.world.now + 2_000)
    must(_ask(founder, [b"SET", ASTRAY, b"1"]) == b"OK", f"the new {lost.name} founds no cluster")
    if gap == "had members":
        other = next(name for name in cluster.names if name != lost.name)
        for words in ([*added(second, other), b"STANDBY"], [b"REMOVE", other.encode()]):
            must(_ask(founder, [b"RAFT", *words]) == b"OK", "the second cluster cannot change its members")
    if gap == "restored":  # the directory's id then differs from that of its cluster
        founder.incarnation = next(cluster.incarnations)
    if gap in ("restored", "had members") or chance.random() < 0.5:
        founder.crash()
        founder.start()
        cluster.world.run_until(cluster.world.now + 1_000)
    assert founder.process is not None
    # The simulation's nodes accept any peer, and so never learn whether a peer knows the secret.
    founder.process.links.identity.allow_insecure = gap == "other secret"
    if gap == "other secret":
        founder.process.links.identity.secret = b"the secret of the second cluster"
    return founder


def _second_world(cluster: Cluster, name: str, gap: str) -> Cluster:
    """Return a copy of the run with the same time and settings, but with machines and checks of its own."""
    second = copy(cluster)
    second.founders = [name]
    second.first_cluster_port += 500 * (gap == "other address")
    second.marked = None
    second.snapshots = 0
    second.streams = Streams(second)
    second.checks = _FounderChecks(second)
    second.checks.gap = gap
    second.computers = {each: Computer(second, each) for each in cluster.names}
    second.clocks = WallClocks(second)
    return second


def _split(cluster: Cluster, tcp: Tcp, leader: Computer, founder: Computer) -> None:
    """Cut the first cluster's nodes off from each other, and wait until the leader's lease has ended."""
    for path in permutations((name for name in cluster.names if name != founder.name), 2):
        cluster.cuts.add(path)
        tcp.lose_all(path)
    world = cluster.world
    while leader.core is not None and leader.core.has_valid_lease(leader.monotonic_ms()):
        world.run_until(world.now + 5)


def _disturb(cluster: Cluster, leader: Computer, chance: Random) -> float:
    """Perhaps let the first cluster hand over, or its disks hang. Return the ms for which they hang."""
    if chance.random() < 0.4:
        cluster.world.after(chance.uniform(0, 500), partial(troubles.transfer, cluster, leader))
    if chance.random() < 0.6:
        return 0.0
    outages.hang(cluster, HANG_MS, spared=chance.choice((None, leader)))
    cluster.order(leader, [[b"INCR", b"first in the log"]])
    cluster.world.run_until(cluster.world.now + chance.uniform(0, HANG_MS / 2))
    cluster.order(leader, [[b"INCR", b"held"]])
    return HANG_MS


def _ask(computer: Computer, command: list[bytes]) -> Any:
    """Return a node's reply to a command, or None if there is none within a second."""
    world = computer.world
    caller = Caller(computer.cluster, "an operator")
    request = Request([command], None)
    caller.connect(computer)
    if caller.computer is not None:
        caller.send([request])
    until = world.now + 1_000
    while not request.whole and world.now < until:
        world.run_until(world.now + 5)
    return request.replies[0] if request.whole else None


def _has_logged(cluster: Cluster, key: bytes) -> bool:
    return any(key in entry.data for entry in cluster.checks.entries)
