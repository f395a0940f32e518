"""Lasting faults of the liveness phase in which nothing is broken: all disks are slow, or all links are.

They find timers that are shorter than the work that they wait for. Every path works, so the cluster must
finish each job, in a time that follows from the speed of its disks and links.
"""

from collections.abc import Callable
from functools import partial
from itertools import permutations
from random import Random
from typing import TYPE_CHECKING, Any, Final

from ironkv.raft.delivery import AWAY_TIMEOUTS
from ironkv.storage.snapshots import transfer
from tests.sim.checks import must
from tests.sim.whole.callers import Caller, Request
from tests.sim.whole.tcp import Tcp

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer

STEP_MS: Final = 100.0
ELECTION_SYNCS: Final = 40
"""Syncs within which a new leader must commit. One term takes about three, and a vote may be split."""
FULL_SYNCS: Final = 12
"""Syncs within which a full node must accept or refuse a write."""
VALUES: Final = 30
VALUE_BYTES: Final = 4_000
WASTE_MAX: Final = 1.2
"""Bytes that a transfer may carry for each byte of its snapshot."""


def slow_disks(cluster: Cluster, leader: Computer, chance: Random) -> None:
    """Let all disks stall, and stay slow. The leader must stay, and be replaced when it is cut off."""
    world = cluster.world
    sync_ms = chance.choice((700.0, 1_000.0, 2_000.0, 5_000.0))
    stall_ms = chance.choice((0.0, 10_000.0))
    tcp = Tcp(cluster, chance)
    with tcp.applied():
        world.run_until(world.now + 200)
        cluster.tell(f"all disks stall for {stall_ms:g} ms, and then need {sync_ms:g} ms for each sync")
        for computer in cluster.computers.values():
            computer.disk_slow_until = world.now + stall_ms
            computer.sync_ms = sync_ms
        term = leader.promised().term
        caller = Caller(cluster, "a client of slow disks")
        caller.timeout_ms = stall_ms + 8 * sync_ms
        caller.connect(leader)
        write = Request([[b"DEL", b"last"]], None)
        caller.send([write])
        _await(cluster, lambda: write.whole, caller.timeout_ms, "slow disks do not complete a write")
        must(type(write.replies[0]) is int, f"a write to slow disks has failed: {write.replies}")
        must(leader.leads and leader.promised().term == term, "the leader has gone for slow disks")
        for path in permutations(cluster.names, 2):
            if leader.name in path:
                tcp.lose_all(path)

        def has_successor() -> bool:
            cores = [each.core for each in cluster.leaders() if each is not leader]
            return any(core is not None and core.log.term(core.commit) > term for core in cores)

        _await(cluster, has_successor, ELECTION_SYNCS * sync_ms, "slow disks elect no leader")


def slow_disks_of_full_node(cluster: Cluster, leader: Computer, chance: Random) -> None:
    """Let keys expire steadily on a full leader whose disks are slow. A write must still get a reply."""
    world = cluster.world
    process = leader.process
    assert process is not None
    sync_ms = chance.choice((1_100.0, 2_000.0))
    # Only one key expires during each sync, because a seed may let an entry free no more than that.
    brief = [
        [b"SET", b"brief %d" % n, b"x", b"PX", b"%d" % (sync_ms * (n + 1))] for n in range(2 * FULL_SYNCS)
    ]
    cluster.order(leader, brief)
    world.run_until(world.now + 500)
    cluster.tell(f"{leader.name} is full, and all disks need {sync_ms:g} ms for each sync")
    for computer in cluster.computers.values():
        computer.sync_ms = sync_ms
    world.run_until(world.now + 2 * sync_ms)
    leader.do(partial(process.server.live_settings.change, {"limits.maxmemory": 1}))
    caller = Caller(cluster, "a client of a full node")
    caller.timeout_ms = FULL_SYNCS * sync_ms
    caller.connect(leader)
    write = Request([[b"SET", b"last", b"word"]], None)
    caller.send([write])
    _await(cluster, lambda: write.whole, caller.timeout_ms, "a full node on slow disks answers no write")
    reply = write.replies[0]
    must(reply == b"OK" or str(reply).startswith("OOM"), f"a full node on slow disks replies {reply}")


def slow_links(cluster: Cluster, leader: Computer, chance: Random) -> None:
    """Let a follower catch up over slow links that break once. It mostly needs a snapshot."""
    world = cluster.world
    assert leader.core is not None
    follower = cluster.computers[chance.choice(sorted(leader.core.other_voters))]
    _leave_behind(cluster, leader, follower, chance)
    assert follower.process is not None
    machine = follower.process.state_machine
    persistence = follower.process.persistence
    receive = persistence.on_snapshot_part
    arrived: dict[tuple[int, bytes], list[int]] = {}

    def count_records(peer: str, content: list[Any]) -> None:
        if content[0] == transfer.RECORDS:
            for key, record in content[3]:
                arrived.setdefault((content[1], key), []).append(len(record))
        receive(peer, content)

    persistence.on_snapshot_part = count_records  # type: ignore[method-assign]
    goal = leader.core.commit
    tcp = Tcp(cluster, chance)
    tcp.bytes_per_ms = chance.choice((20.0, 40.0))
    cluster.tell(f"{follower.name} catches up over links of {tcp.bytes_per_ms:g} kB/s")
    with tcp.applied():
        world.after(chance.uniform(500, 3_000), lambda: tcp.reset_connections((leader.name, follower.name)))
        _await(cluster, lambda: machine.applied >= goal, 120_000, f"{follower.name} does not catch up")
        world.run_until(world.now + 7_000)  # duplicates may still be on their way
    del persistence.on_snapshot_part
    size = sum(sizes[0] for sizes in arrived.values())
    carried = sum(map(sum, arrived.values()))
    must(carried <= WASTE_MAX * size, f"a slow link has carried {carried} bytes for a snapshot of {size}")


def _leave_behind(cluster: Cluster, leader: Computer, follower: Computer, chance: Random) -> None:
    """Cut a follower off, write values that cannot be compressed, and trim their entries."""
    process = leader.process
    assert process is not None
    cluster.cuts |= {path for path in permutations(cluster.names, 2) if follower.name in path}
    process.settings.snapshot.trailing_log_entries = 0
    values = [[b"SET", b"bulk %d" % number, chance.randbytes(VALUE_BYTES)] for number in range(VALUES)]
    cluster.order(leader, values)
    cluster.world.run_until(cluster.world.now + AWAY_TIMEOUTS * process.settings.raft.election_timeout_ms)
    leader.do(process.persistence.save_soon)
    cluster.world.run_until(cluster.world.now + 1_000)


def _await(cluster: Cluster, is_done: Callable[[], bool], limit_ms: float, failure: str) -> None:
    until = cluster.world.now + limit_ms
    while not is_done():
        must(cluster.world.now < until, f"{failure} within {limit_ms / 1000:g} s")
        cluster.world.run_until(cluster.world.now + STEP_MS)
