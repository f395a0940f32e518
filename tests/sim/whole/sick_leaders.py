"""Sick leaders: one keeps standing still, or its disk fills up, for long enough that it hands over."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer


def go_on(cluster: Cluster) -> None:
    """Make the present leader sick for a while, and later the next one."""
    if not cluster.stormy:
        return
    cluster.world.reports_threads = True
    chance = cluster.chance
    lasts_ms = chance.uniform(1000, 3000) if cluster.leaders() else 0.0
    for leader in cluster.leaders():
        if chance.random() < 0.7:
            cluster.tell(f"{leader.name} begins to stutter")
            _stutter(cluster, leader, cluster.world.now + lasts_ms)
        else:
            cluster.tell(f"the disk of {leader.name} is nearly full")
            leader.disk.free_bytes = 2 << 20
            cluster.world.after(lasts_ms, leader.disk.make_room)
    cluster.world.after(lasts_ms + chance.uniform(50, 200), lambda: go_on(cluster))


def _stutter(cluster: Cluster, computer: Computer, until_ms: float) -> None:
    """Pause a process again and again, each time for less than an election timeout."""
    if not cluster.stormy or cluster.world.now >= until_ms:
        return
    if not computer.running:  # another trouble has paused or crashed it
        cluster.world.after(50, lambda: _stutter(cluster, computer, until_ms))
        return
    computer.pause()
    life = computer.life

    def resume() -> None:
        if computer.life == life:
            computer.resume()
            cluster.world.after(cluster.chance.uniform(5, 20), lambda: _stutter(cluster, computer, until_ms))

    cluster.world.after(cluster.chance.uniform(80, 130), resume)
