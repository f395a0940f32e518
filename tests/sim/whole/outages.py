"""Outages in the storm: the disks hang under a leader, for long enough that new writes are held.

The other faults of a storm mostly depose the leader first. Here it stays, so that held writes and the proxy's
fail-fast port meet whatever else the run has, such as scripts, subscribers or changes of members.
"""

from functools import partial
from typing import TYPE_CHECKING

from tests.sim.whole import troubles

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer


def go_on(cluster: Cluster) -> None:
    """Let all disks hang for a while, or those of the followers, and do so again later."""
    if not cluster.stormy:
        return
    world = cluster.world
    chance = cluster.chance
    lasts_ms = 0.0
    for leader in cluster.leaders()[:1]:
        lasts_ms = min(chance.uniform(300, 1_500), cluster.calm_from - world.now)
        hang(cluster, lasts_ms, spared=chance.choice((None, leader)))
        if chance.random() < 0.4:
            world.after(chance.uniform(0, lasts_ms), partial(troubles.transfer, cluster, leader))
    world.after(lasts_ms + chance.uniform(100, 700), partial(go_on, cluster))


def hang(cluster: Cluster, ms: float, *, spared: Computer | None) -> None:
    """Let the disks of all computers but `spared` complete no write in the next `ms`."""
    cluster.tell(f"the disks of {'the followers' if spared else 'all nodes'} hang for {ms:.0f} ms")
    for computer in cluster.computers.values():
        if computer is not spared:
            computer.disk_slow_until = cluster.world.now + ms
