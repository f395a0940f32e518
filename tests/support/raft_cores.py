"""Single Raft cores in a known state."""

import random

from ironkv.raft.config import HardState, RaftConfig
from ironkv.raft.core import RaftCore
from ironkv.raft.messages import Append, Entry, Role
from tests.sim.disk import Disk

THREE = frozenset({"a", "b", "c"})


def follower(seed: int) -> RaftCore:
    """Return a new node "a" that has heard from leader "b" in term 1."""
    core = RaftCore(RaftConfig("a", THREE), HardState(), Disk(), random.Random(seed), 0.0)
    core.step(Append("b", "a", 1, 0, 0, 0, 1, ()), 1.0)
    return core


def alone(**limits: int) -> tuple[RaftCore, Disk]:
    """Return the leader of a cluster of one node, and its disk."""
    disk = Disk()
    config = RaftConfig("a", frozenset("a"), **limits)
    core = RaftCore(config, HardState(), disk, random.Random(1), 0.0)
    turn(core, disk)
    assert core.role is Role.LEADER
    return core, disk


def turn(core: RaftCore, disk: Disk) -> list[Entry]:
    """Process everything that is ready, with a disk that takes no time. Return the committed entries."""
    committed: list[Entry] = []
    while (ready := core.ready(0.0)) is not None:
        committed += ready.committed
        if ready.persist is not None:
            disk.begin(ready.persist)
            core.persisted(disk.finish().mark, 0.0)
    return committed
