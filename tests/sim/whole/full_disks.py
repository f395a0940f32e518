"""Full disks that the random troubles seldom arrange: those of all nodes, and that of the only voter."""

from typing import TYPE_CHECKING, Final

from tests.sim.whole import troubles

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

TIGHT_BYTES: Final = (64 << 20) + 30_000
"""Free space that leaves so little beside the reserve that a node's own data reaches the limit."""


def go_on(cluster: Cluster) -> None:
    """Restart the only voter on a full disk, if there is one. Otherwise sometimes fill all disks."""
    if not cluster.stormy:
        return
    chance = cluster.chance
    alone = [
        computer
        for computer in cluster.leaders()
        if computer.process is not None and computer.process.group.driver.core.members.voters.alone
    ]
    if alone:
        troubles.full_disk(cluster, alone[0])
        troubles.blink(cluster, alone[0])
    elif chance.random() < 0.1:
        for computer in cluster.computers.values():
            troubles.full_disk(cluster, computer)
    elif chance.random() < 0.2:
        for computer in cluster.computers.values():
            computer.disk.free_bytes = TIGHT_BYTES
            cluster.world.after(chance.uniform(300, 1500), computer.disk.make_room)
    cluster.world.after(chance.uniform(100, 700), lambda: go_on(cluster))
