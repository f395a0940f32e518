"""Liveness phase: a majority stays healthy, all other faults are permanent, and clients must be served.

The calm heals every fault, so it cannot find a cluster that hangs for as long as a fault lasts. This phase
follows the calm, as in TigerBeetle's simulator. It picks a majority of the voters, whose paths to each other
keep working. Any other path may get a fault of `tcp`, and any other node may freeze.

Each node of the majority has a client, which writes a value that needs a large packet, and reads it back.

- Within `BOUND_MS`, one of these clients must be served promptly, many times in a row.
- If the leader belongs to the majority, all of them must be. A leader outside of it may stay while it can
  commit, and then does not serve the nodes that it cannot reach.
- Every request must get a reply within `REPLY_MS`, even if that is an error.

Some seeds get a fault of `slowness` or of `retrying_clients` instead, which affects all nodes. Others
end with `lost_disks`, or with the stale machines of `edited_users`.
"""

from itertools import permutations
from random import Random
from typing import TYPE_CHECKING, Final

from ironkv.raft.voters import majority
from tests.sim.checks import must
from tests.sim.whole import lost_disks, retrying_clients, seeds, slowness
from tests.sim.whole.backlog import Backlog
from tests.sim.whole.callers import Caller, Request, Wire
from tests.sim.whole.tcp import PACKET_MAX, Tcp

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

BOUND_MS: Final = 15_000.0
"""Time in which service must return, for each node outside of the majority. Each may lead for a while."""
REPLY_MS: Final = 25_000.0
"""A request may wait for a leader for the failover timeout, and then as long for that leader's answer."""
PROMPT_MS: Final = 500.0
EVERY_MS: Final = 200.0
IN_A_ROW: Final = 10
FAULTS: Final = (Tcp.lose_all, Tcp.lose_large_packets, Tcp.refuse_connections, Tcp.kill_connections_silently)
SLOW_SHARE: Final = 0.3
"""Share of the seeds that get a fault of `slowness`."""
HANGING_SHARE: Final = 0.2
"""Share of the other seeds whose disks hang under `retrying_clients`."""
FOUNDING_SHARE: Final = 0.25
"""Share of the remaining seeds in which the voters lose their disks."""
STALE_SHARE: Final = 0.6
"""Share of the remaining seeds with users and fixed members in which stale machines replace most voters."""
BACKLOG_SHARE: Final = 0.4
"""Share of the remaining runs of the serial oracle that end with `backlog`."""


class Customer(Caller):
    """Client of one node of the majority. If that node does not forward, it goes to the node's leader."""

    timeout_ms = REPLY_MS

    def __init__(self, cluster: Cluster, home: Computer) -> None:
        super().__init__(cluster, f"the customer of {home.name}")
        self._home = home
        self._count = 0
        self._asked_at = 0.0
        self.in_a_row = 0
        """Number of the latest requests that were served promptly."""

    def go_on(self) -> None:
        cluster = self.cluster
        if self.stopped:
            return
        cluster.world.after(EVERY_MS, self.go_on)
        target = self._target()
        if self.waiting and cluster.world.now > self._asked_at + PROMPT_MS:
            self.in_a_row = 0
        if self.computer is not target or not target.running:
            self.hang_up()
            self.in_a_row = 0
            self.connect(target)
        if self.computer is not None and not self.waiting:
            self._count += 1
            self._asked_at = cluster.world.now
            key = b"liveness " + self._home.name.encode()
            value = (b"%d" % self._count).ljust(2 * PACKET_MAX)
            self.send([Request([[b"SET", key, value], [b"GET", key]], None)])

    def _target(self) -> Computer:
        assert self._home.core is not None
        leader = self._home.core.leader
        return (
            self._home if leader is None or self.cluster.mode == "forward" else self.cluster.computers[leader]
        )

    def told(self, transport: Wire, data: bytes) -> None:
        super().told(transport, data)
        # A node may begin the GET only after it has answered the SET, and each request has its own timeout.
        if self.computer is not None and self.waiting and self.waiting[0].replies:
            self.start_timeout(self.computer)

    def take(self, request: Request) -> None:
        written, read = request.replies
        is_served = written == b"OK" and not isinstance(read, Exception)
        if is_served:
            must(read == request.commands[0][2], f"{self.name} does not read its own write")
        is_prompt = self.cluster.world.now <= self._asked_at + PROMPT_MS
        self.in_a_row = self.in_a_row + 1 if is_served and is_prompt else 0

    def gave_up(self, computer: Computer, asked_at: float) -> None:
        must(False, f"{self.name} has no reply from {computer.name} after {REPLY_MS / 1000:g} s")


def run(cluster: Cluster) -> None:
    """Run the phase on a cluster that is healthy, and that has passed all other checks. Raises Violation."""
    chance = cluster.knobs.chance("liveness")
    world = cluster.world
    (leader,) = cluster.leaders()
    assert leader.core is not None
    voters = sorted(leader.core.configuration.voters)
    if len(voters) < 3:
        return
    for caller in cluster.callers:
        caller.stop()
        caller.hang_up()
    slow = cluster.knobs.chance("slowness")
    if cluster.seed not in seeds.WITHOUT_SLOWNESS and slow.random() < SLOW_SHARE:
        faults = [slowness.slow_disks, slowness.slow_links]
        if cluster.seed not in seeds.WITHOUT_FAILING_TIMERS:
            faults.append(slowness.slow_disks_of_full_node)
        slow.choice(faults)(cluster, leader, slow)
        cluster.checks.logs_match()
        return
    hanging = cluster.knobs.chance("hanging disks")
    if cluster.seed not in seeds.WITHOUT_HELD_WRITES and hanging.random() < HANGING_SHARE:
        retrying_clients.hanging_disks(cluster, leader, hanging)
        cluster.checks.logs_match()
        return
    founding = cluster.knobs.chance("second cluster")
    if cluster.seed not in seeds.WITHOUT_PAIRS and founding.random() < FOUNDING_SHARE:
        lost_disks.run(cluster, founding)
        return
    stale = cluster.knobs.chance("stale machines")
    edits = None if cluster.changing or cluster.seed in seeds.WITHOUT_USER_EDITS else cluster.user_edits
    if edits is not None and stale.random() < STALE_SHARE:
        edits.replace_by_stale_machines(voters, stale)
        return
    filling = cluster.knobs.chance("backlog")
    # The other runs may have eviction or tight limits, or clients that write without a record for the oracle.
    if cluster.is_serial and cluster.seed not in seeds.WITHOUT_BACKLOG and filling.random() < BACKLOG_SHARE:
        Backlog(cluster, filling).run()
        return
    # Faults of the leader reveal more.
    candidates = voters if chance.random() < 0.2 else [name for name in voters if name != leader.name]
    healthy = sorted(chance.sample(candidates, majority(len(voters))))
    tcp = Tcp(cluster, chance)
    with tcp.applied():
        world.run_until(world.now + 200)
        cluster.tell(f"from now on, only {', '.join(healthy)} are healthy")
        _break_the_rest(cluster, tcp, healthy, chance)
        customers = [Customer(cluster, cluster.computers[name]) for name in healthy]
        for customer in customers:
            customer.go_on()
        bound_ms = BOUND_MS * (len(voters) - len(healthy))
        until = world.now + bound_ms + IN_A_ROW * EVERY_MS
        while not _is_served(cluster, customers, healthy):
            must(world.now < until, f"the clients of {healthy} are not served within {bound_ms / 1000:g} s")
            world.run_until(world.now + EVERY_MS)
        for customer in customers:
            customer.stop()
        while any(each.waiting and each.computer and each.computer.name in healthy for each in customers):
            world.run_until(world.now + EVERY_MS)
        cluster.checks.logs_match()


def _break_the_rest(cluster: Cluster, tcp: Tcp, healthy: list[str], chance: Random) -> None:
    for name in cluster.names:
        if name in healthy:
            continue
        luck = chance.random()
        if luck < 0.05:
            cluster.computers[name].pause()
        # One fault of a machine affects all its paths. Independent faults would seldom agree like that.
        fault = chance.choice(FAULTS) if luck < 0.7 else None
        sides = chance.choice(((0,), (1,), (0, 1)))
        for path in permutations(cluster.names, 2):
            if fault is not None and any(path[side] == name for side in sides):
                cluster.tell(f"{fault.__name__}: {path}")
                fault(tcp, path)
            elif fault is None and name in path and chance.random() < 0.5:
                drawn = chance.choice(FAULTS)
                cluster.tell(f"{drawn.__name__}: {path}")
                drawn(tcp, path)


def _is_served(cluster: Cluster, customers: list[Customer], healthy: list[str]) -> bool:
    served = [each.in_a_row >= IN_A_ROW for each in customers]
    return all(served) if any(each.name in healthy for each in cluster.leaders()) else any(served)
