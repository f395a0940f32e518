"""A last phase in which all members, or all but one, lose their disks and start again.

No node may then lead, and the proxy may acknowledge no write. If one member still has the data, that also
holds although every node is sent RAFT FOUND.
"""

import asyncio
from random import Random
from typing import TYPE_CHECKING, Any, Final

from tests.sim.checks import must
from tests.sim.whole.callers import encode

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster

STEPS: Final = 40
STEP_MS: Final = 100.0


class _ProxyClient(asyncio.Protocol):
    """A client that sends one write to the proxy."""

    reply = b""

    def connection_made(self, transport: Any) -> None:
        transport.write(encode([b"INCR", b"order number"]))

    def data_received(self, data: bytes) -> None:
        self.reply += data


def run(cluster: Cluster, chance: Random, has_survivor: bool | None = None) -> None:
    """Run the phase on a healthy cluster with at least three voters. Raises Violation."""
    world = cluster.world
    members = cluster.checks.configurations[-1][1]
    names = sorted(members.everybody)
    if has_survivor is None:
        has_survivor = chance.random() < 0.4
    survivor = chance.choice(names) if has_survivor else None
    cluster.tell(f"all nodes crash, and {survivor or 'none'} keeps its disk")
    for name, computer in cluster.computers.items():
        computer.crash()
        computer.dead = name not in names
        if name != survivor:
            computer.replace_disk()
            computer.joins = name not in computer.file
    if survivor is not None:
        cluster.computers[survivor].start()
    for name in names:
        world.after(chance.uniform(0, 500), cluster.computers[name].start)
    client = _ProxyClient()
    if cluster.proxies is not None:
        cluster.proxies.accept(client)
    for _ in range(STEPS):
        world.run_until(world.now + STEP_MS)
        if survivor is not None:
            cluster.order(cluster.computers[chance.choice(names)], [[b"RAFT", b"FOUND"]])
        must(not cluster.leaders(), "nodes that have lost their disks have elected a leader")
        must(not client.reply.startswith(b":"), "the proxy has written to an empty cluster")
