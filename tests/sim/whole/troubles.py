"""The faults of one run: their rates, and their effects on the machines.

- Crashes, orderly stops, power cuts in the middle of a commit, and commits that report an error.
- Full disks, disks that stall, and lost or corrupt disks, one at a time.
- Pauses. If reads trust no clock, the monotonic clock stops as well.
- Partitions of every shape, broken connections, and transfers of leadership.
- Wall clocks that are set by an hour or a year, on one, most or all machines (`clocks`).

Clocks drift by at most 10 %, because the lease is built for 11 %.
"""

import random
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ironkv.errors import NotAvailable
from tests.sim.checks import must

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer


@dataclass(frozen=True, slots=True)
class Weather:
    """Rates of faults. They are probabilities per frame or per write; times are milliseconds."""

    loss: float = 0
    repeat: float = 0
    delay: float = 0.5
    late: float = 0
    """Share of the frames that arrive much later, when everything has changed."""
    late_by: float = 0
    slow_disk: float = 0
    slow_by: float = 0
    drift: float = 0
    """Maximum drift: steady clocks run at rates within 1 ± drift. Leases tolerate 0.11 (raft.reads)."""
    clocks_off: float = 0
    """Maximum error of the wall clocks in ms, also after a jump."""
    trouble_every: float = float("inf")
    """Mean time between two events like a crash, a partition, a pause."""
    troubles: tuple[str, ...] = ()

    def wall_off(self, chance: random.Random) -> float:
        return chance.uniform(-self.clocks_off, self.clocks_off)


CALM = Weather()


def draw(chance: random.Random) -> Weather:
    """Choose the rates independently.

    If all faults were frequent, they would hide bugs that one kind reveals.
    """
    picked = tuple(name for name in TROUBLES if chance.random() < 0.5)
    return Weather(
        loss=chance.choice((0, 0, 0.01, 0.1)),
        repeat=chance.choice((0, 0.02, 0.1)),
        delay=chance.choice((0.3, 1, 5, 20, 60)),
        late=chance.choice((0, 0.005, 0.03)),
        late_by=chance.choice((100, 500, 1500)),
        slow_disk=chance.choice((0, 0.02, 0.2)),
        slow_by=chance.choice((20, 200, 900)),
        drift=chance.choice((0, 0, 0.05, 0.1)),
        clocks_off=chance.choice((0, 0, 5_000, 400_000_000)),
        trouble_every=chance.choice((80, 200, 500)),
        troubles=picked or tuple(TROUBLES),
    )


def crash(cluster: Cluster, computer: Computer) -> None:
    if computer.process is not None:
        computer.crash()
        cluster.start_later(computer, 150)


def blink(cluster: Cluster, computer: Computer) -> None:
    """Restart a process before other nodes notice, to check that it keeps its promises."""
    if computer.process is not None:
        computer.crash()
        cluster.start_later(computer, 15)


def outage(cluster: Cluster, computer: Computer) -> None:
    """Crash all nodes at once, as in a power failure."""
    for each in cluster.computers.values():
        crash(cluster, each)


def orderly(cluster: Cluster, computer: Computer) -> None:
    computer.stop()
    cluster.start_later(computer, 50)


def in_a_commit(cluster: Cluster, computer: Computer) -> None:
    """Let the power fail in the middle of one of the next commits, in any environment."""
    computer.disk.cut_in = cluster.chance.choice((1, 1, 2, 3, 5, 8))
    computer.disk.cut_lands = cluster.chance.random() < 0.5


def failing_commit(cluster: Cluster, computer: Computer) -> None:
    """Let a commit report an error. The node cannot know whether the commit is on the disk."""
    computer.disk.fail = True
    computer.disk.fail_lands = cluster.chance.random() < 0.3


def full_disk(cluster: Cluster, computer: Computer) -> None:
    cluster.tell(f"the disk of {computer.name} is full")
    disk = computer.disk
    disk.full = True

    def room() -> None:
        disk.full = False

    cluster.world.after(cluster.chance.uniform(50, 1500), room)


def stall(cluster: Cluster, computer: Computer) -> None:
    cluster.tell(f"the disk of {computer.name} stalls")
    computer.disk_slow_until = cluster.world.now + cluster.chance.uniform(0, 2000)


def rot(cluster: Cluster, computer: Computer) -> None:
    """Damage a record of a stopped node. The node must detect it, and then gets an empty disk."""
    if not cluster.may_lose_a_disk(computer):
        return
    computer.crash()
    tables = [
        computer.disk.table(environment, name)
        for environment, name in (
            ("journal", b"entries"),
            ("journal", b"node"),
            ("snapshots", b"images"),
            ("snapshots", b"manifests"),
        )
    ]
    chance = cluster.chance
    damaged = computer.disk.damage(chance, chance.choice([table for table in tables if table.keys] or tables))
    if not damaged:
        cluster.start_later(computer, 100)
        return
    cluster.tell(f"a record on the disk of {computer.name} is damaged")
    _find_damage(cluster, computer, must_stop=False)


def cut_wal(cluster: Cluster, computer: Computer) -> None:
    """Take the last records from the write-ahead log of a stopped node. It must refuse to start."""
    if not cluster.may_lose_a_disk(computer) or computer.disk.damaged:
        return
    computer.crash()
    if computer.disk.damage_wal(cluster.chance):
        cluster.tell(f"the write-ahead log of {computer.name} loses records")
        _find_damage(cluster, computer, must_stop=True)
    else:
        cluster.start_later(computer, 100)


def _find_damage(cluster: Cluster, computer: Computer, *, must_stop: bool) -> None:
    """Start a node on its damaged disk, and then replace the disk."""
    cluster.damaged += 1
    disk = computer.disk

    def found_out() -> None:
        if computer.disk is not disk:
            return
        computer.start()
        must(computer.process is None or not must_stop, f"{computer.name} starts without its last writes")
        # A start does not read every record. An operator replaces the disk in any case.
        computer.crash()
        computer.replace_disk()
        cluster.start_later(computer, 100)

    cluster.world.after(cluster.chance.expovariate(1 / 60), found_out)


def wipe(cluster: Cluster, computer: Computer) -> None:
    """Lose a disk, or only the journal on it.

    Only one may be lost at a time: the next only after the node of the last one has recovered.
    """
    if cluster.may_lose_a_disk(computer):
        cluster.wiped += 1
        if computer.life % 3 or computer.beyond_help or computer.disk.damaged:
            computer.replace_disk()
        else:
            computer.lose_journal()
        cluster.start_later(computer, 100)


def cut(cluster: Cluster, computer: Computer) -> None:
    side = cluster.chance.sample(cluster.names, cluster.chance.randint(1, len(cluster.names) // 2))
    cluster.tell(f"cut off: {side}")
    for a in side:
        for b in cluster.names:
            if b not in side:
                cluster.cuts |= {(a, b), (b, a)}


def isolate(cluster: Cluster, computer: Computer, ms: float) -> None:
    """Cut one node off from all others for a time."""
    others = [name for name in cluster.names if name != computer.name]
    pairs = {pair for name in others for pair in ((computer.name, name), (name, computer.name))}
    cluster.cuts |= pairs
    cluster.world.after(ms, lambda: cluster.cuts.difference_update(pairs))


def one_way(cluster: Cluster, computer: Computer) -> None:
    other = cluster.chance.choice(cluster.names)
    pair = cluster.chance.choice(((computer.name, other), (other, computer.name)))
    cluster.tell(f"cut one way: {pair}")
    cluster.cuts.add(pair)


def bridge(cluster: Cluster, computer: Computer) -> None:
    """Partition the nodes into two halves that are connected through one node only."""
    others = [name for name in cluster.names if name != computer.name]
    half = len(others) // 2
    cluster.tell(f"only {computer.name} sees all")
    for a in others[:half]:
        for b in others[half:]:
            cluster.cuts |= {(a, b), (b, a)}


def deaf(cluster: Cluster, computer: Computer) -> None:
    """Cut one follower off from the leader's messages, so that it starts elections."""
    for leader in cluster.leaders():
        if leader is not computer:
            cluster.tell(f"{computer.name} does not hear {leader.name}")
            cluster.cuts.add((leader.name, computer.name))


def mute(cluster: Cluster, computer: Computer) -> None:
    """Drop all messages of the leader, which still receives those of the others."""
    for leader in cluster.leaders():
        cluster.tell(f"nobody hears {leader.name}")
        cluster.cuts |= {(leader.name, name) for name in cluster.names if name != leader.name}


def heal(cluster: Cluster, computer: Computer) -> None:
    cluster.tell("the network heals")
    cluster.cuts.clear()


def pause(cluster: Cluster, computer: Computer) -> None:
    if computer.running:
        computer.pause()
        life = computer.life

        def go_on() -> None:
            if computer.life == life:
                computer.resume()

        cluster.world.after(cluster.chance.expovariate(1 / cluster.chance.choice((60, 300, 1000))), go_on)


def busy(cluster: Cluster, computer: Computer) -> None:
    """Block the event loops of several nodes at once, each for a different time, as a long entry does."""
    for name in cluster.chance.sample(cluster.names, cluster.chance.randint(1, len(cluster.names))):
        held = cluster.computers[name]
        if not held.running:
            continue
        held.pause()

        def done(held: Computer = held, life: int = held.life) -> None:
            if held.life == life:
                held.resume()

        cluster.world.after(cluster.chance.choice((200, 800, 2500)) * cluster.chance.uniform(0.5, 1.5), done)


def flap(cluster: Cluster, computer: Computer) -> None:
    """Break and restore a connection, on one side only."""
    peer = cluster.chance.choice(cluster.names)
    if peer != computer.name:
        cluster.connection(computer, peer, up=False)
        computer.later(
            cluster.chance.expovariate(1 / 50), lambda: cluster.connection(computer, peer, up=True)
        )


def transfer(cluster: Cluster, computer: Computer) -> None:
    """Hand the leadership over to a random node."""
    for leader in cluster.leaders():
        target = cluster.chance.choice((None, *(name for name in cluster.names if name != leader.name)))

        def hand_over(leader: Computer = leader, target: str | None = target) -> None:
            assert leader.process is not None
            driver = leader.process.driver
            cluster.tell(f"{leader.name} is asked to hand over to {target}")
            try:
                driver.core.transfer(target, leader.monotonic_ms())
            except NotAvailable:
                return
            driver.on_client_requests()

        leader.do(hand_over)


def clock_jump(cluster: Cluster, computer: Computer) -> None:
    """Set the wall clock of one machine, of most or of all wrong, by 0.9 s, an hour or a year."""
    off_ms = cluster.chance.choice((-1, 1)) * cluster.chance.choice((900, 3_600_000, 3.2e10))
    cluster.clocks.step(computer, off_ms)


def die(cluster: Cluster, computer: Computer) -> None:
    """Stop a node for good unless it is added again. Only one node at a time is dead."""
    if not any(each.dead for each in cluster.computers.values()):
        computer.crash()
        computer.dead = True
        cluster.tell(f"{computer.name} is dead")


def back(cluster: Cluster, computer: Computer) -> None:
    """Start dead nodes again. They may not know that they were removed."""
    for each in cluster.computers.values():
        if each.dead:
            each.dead = False
            if each.life:
                each.start()


def recruit(cluster: Cluster, computer: Computer) -> None:
    """Start a new node, which asks to join."""
    new = [
        each for each in cluster.computers.values() if each.process is None and each.joins and not each.dead
    ]
    if new:
        cluster.chance.choice(new).start()


OF_MEMBERS = {"die": die, "back": back, "recruit": recruit}
"""Additional faults for runs in which members change."""

TROUBLES = {
    "crash": crash,
    "blink": blink,
    "outage": outage,
    "orderly": orderly,
    "in a commit": in_a_commit,
    "failing commit": failing_commit,
    "full disk": full_disk,
    "stall": stall,
    "rot": rot,
    "cut wal": cut_wal,
    "wipe": wipe,
    "cut": cut,
    "one way": one_way,
    "bridge": bridge,
    "deaf": deaf,
    "mute": mute,
    "heal": heal,
    "pause": pause,
    "busy": busy,
    "flap": flap,
    "transfer": transfer,
    "clock jump": clock_jump,
}
