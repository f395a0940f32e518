"""Mass expiry: many keys expire together, and the leader is above `maxmemory` until half of them are freed.

The keys that are alive always fit. So the writes of all clients must wait, and none may get OOM.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from ironkv.state.slots import slot_of
from tests.sim.whole.inspection import database_of

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer, Process

KEYS: Final = 40
KEY_BYTES: Final = 2_000
TAG: Final = b"{mass expiry}"
POLL_MS: Final = 2.0


def go_on(cluster: Cluster, round_: int = 0) -> None:
    """Write the keys of a round in one transaction, which gives all of them the same deadline."""
    if not cluster.stormy:
        return
    if not cluster.leaders():
        cluster.world.after(50, partial(go_on, cluster, round_))
        return
    commands = [[b"MULTI"]]
    for key in _keys_of(round_):
        commands += [[b"SETRANGE", key, b"%d" % KEY_BYTES, b"x"], [b"PEXPIRE", key, b"100"]]
    cluster.order(cluster.leaders()[0], [*commands, [b"EXEC"]])
    _await_expiry(cluster, round_, cluster.world.now + 1_500)


def _keys_of(round_: int) -> list[bytes]:
    """Return the keys of one round.

    A restarted leader may still hold some keys of the previous round. With the same names, those would look
    like the rest of this round's keys, and `maxmemory` would be lowered just before all are written anew.
    """
    return [b"%b %d" % (TAG, round_ * KEYS + number) for number in range(KEYS)]


def _keys_left(process: Process, round_: int) -> int:
    """Return how many keys of a round a node still holds, whether or not they have expired."""
    values = database_of(process.keyspace, 0).values[slot_of(TAG)]
    return len({*_keys_of(round_)}.intersection(values or ()))


def _await_expiry(cluster: Cluster, round_: int, until_ms: float) -> None:
    """Lower `maxmemory` once a leader has freed the first keys, which proves that all have expired."""
    for leader in cluster.leaders() if cluster.stormy else ():
        process = leader.process
        assert process is not None
        if 0.75 * KEYS <= _keys_left(process, round_) < KEYS:
            before = process.settings.limits.maxmemory
            _set_limit(leader, process.keyspace.size_bytes() - KEYS * KEY_BYTES // 2)
            _await_purge(leader, process, round_, before)
            return
    if cluster.world.now < until_ms:
        cluster.world.after(POLL_MS, partial(_await_expiry, cluster, round_, until_ms))
    else:
        go_on(cluster, round_ + 1)


def _await_purge(computer: Computer, process: Process, round_: int, maxmemory: int) -> None:
    """Give the node its former limit back once it has freed all keys, and later begin again."""
    cluster = computer.cluster
    if computer.process is process:  # a restart has already brought the former limit back
        if cluster.stormy and _keys_left(process, round_):
            cluster.world.after(POLL_MS, partial(_await_purge, computer, process, round_, maxmemory))
            return
        _set_limit(computer, maxmemory)
    cluster.world.after(cluster.chance.uniform(0, 300), partial(go_on, cluster, round_ + 1))


def _set_limit(computer: Computer, maxmemory: int) -> None:
    process = computer.process
    assert process is not None
    computer.cluster.tell(f"{computer.name} gets a maxmemory of {maxmemory}")
    computer.do(partial(process.server.live_settings.change, {"limits.maxmemory": maxmemory}))
