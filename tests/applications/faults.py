"""The rows of the table: each fault of a cluster, and the nearest fault of a Redis server.

A fault is a generator. It prepares itself, yields once the fault has begun, and returns when the fault is
over. It raises AssertionError if the fault has not had its effect on the store.
"""

import os
import time
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import redis

from ironkv.admin.local.proxy import accepts_connections
from ironkv.testing import wait_for
from tests.applications.stores import IronKV, Redis, Store

FROZEN_LEADER_S: Final = 3
"""Seconds for which a frozen leader interrupts a cluster."""
CATCH_UP_MBIT: Final = 4


class Fault(NamedTuple):
    """A row of the table."""

    title: str
    of_ironkv: Callable[[IronKV, float], Iterator[None]]
    control: str
    of_redis: Callable[[Redis, float], Iterator[None]]
    duration_s: tuple[int, int] = (15, 70)
    """The range from which the seed draws the duration."""
    stops_writes: bool = True
    """Whether no write can succeed during the fault, on either store."""
    needs_network: bool = False


def _nothing(_: Store, seconds: float) -> Iterator[None]:
    yield
    time.sleep(seconds)


# -- IronKV


def _kill_leader(store: IronKV, seconds: float) -> Iterator[None]:
    leader = store.cluster.kill_leader()
    yield
    time.sleep(seconds)
    store.cluster.wait_for_leader(other_than=leader)
    leader.start()


def _freeze_leader(store: IronKV, seconds: float) -> Iterator[None]:
    leader = store.cluster.wait_for_leader()
    leader.pause()
    yield
    time.sleep(seconds)
    store.cluster.wait_for_leader(other_than=leader)
    leader.resume()


def _kill_majority(store: IronKV, seconds: float, *, restarts_proxy: bool = False) -> Iterator[None]:
    leader = store.cluster.wait_for_leader()
    victims = [store.cluster.followers(leader)[0], leader]
    for node in victims:
        node.kill()
    yield
    time.sleep(seconds / 3)
    if restarts_proxy:
        store.proxy.stop()
        store.proxy.start()
    time.sleep(seconds * 2 / 3)
    for node in victims:
        node.start()


def _restart_proxy_in_outage(store: IronKV, seconds: float) -> Iterator[None]:
    return _kill_majority(store, seconds, restarts_proxy=True)


def _kill_all(store: IronKV, seconds: float) -> Iterator[None]:
    store.cluster.kill_all()
    yield
    time.sleep(seconds)
    for node in store.cluster.nodes:
        node.start()


def _hang_disks(store: Store, names: list[str], seconds: float) -> Iterator[None]:
    for name in names:
        store.hang_disk(name)
    yield
    time.sleep(seconds)
    for name in names:
        store.repair_disk(name)


def _hang_all_disks(store: IronKV, seconds: float) -> Iterator[None]:
    return _hang_disks(store, [node.id for node in store.cluster.nodes], seconds)


def _hang_disks_of_followers(store: IronKV, seconds: float) -> Iterator[None]:
    return _hang_disks(store, [node.id for node in store.cluster.followers()], seconds)


def _stall_follower(store: IronKV, seconds: float) -> Iterator[None]:
    """Stall the follower with the most clients. A proxy of version 0.10.0 has its subscriptions there."""
    clients = {}
    for node in store.cluster.followers():
        with node.connect() as client:
            clients[node] = len(client.call("CLIENT", "LIST").splitlines())
    follower = max(clients, key=clients.__getitem__)
    yield
    for _ in range(round(seconds / 0.7)):
        follower.pause()
        time.sleep(0.6)
        follower.resume()
        time.sleep(0.1)


def _return_lagging_follower(store: IronKV, seconds: float) -> Iterator[None]:
    """Replace the only follower by one that has missed as much data as its link carries in `seconds`."""
    assert store.network is not None
    leader = store.cluster.wait_for_leader()
    lagging, other = store.cluster.followers(leader)
    lagging.kill()
    count = round(seconds * CATCH_UP_MBIT * 1e6 / 8 / 100_000)
    with redis.Redis(port=leader.port, socket_timeout=None) as client:
        writes = client.pipeline(transaction=False)  # one at a time would outlast the applications' backlogs
        for number in range(count):
            writes.set(f"missed:{number}", os.urandom(100_000))
        writes.execute()
    ports = [node.settings.cluster_port for node in store.cluster.nodes]
    other.kill()
    with store.network.throttling_ports(ports, CATCH_UP_MBIT):
        lagging.start()
        began = time.monotonic()
        yield
        store.wait_until_writable()
    assert time.monotonic() - began > seconds / 2, "the follower has caught up too soon"
    other.start()


def _cut_off(store: Store, ports: list[int], seconds: float) -> Iterator[None]:
    assert store.network is not None
    with store.network.blocking_ports(ports):
        yield
        time.sleep(seconds)


def _cut_off_proxy(store: IronKV, seconds: float) -> Iterator[None]:
    return _cut_off(store, [node.port for node in store.cluster.nodes], seconds)


def _replace_proxy(store: IronKV, seconds: float) -> Iterator[None]:
    """Replace the proxy again and again, because it is chance what the clients are doing at that moment."""
    yield
    ends_at = time.monotonic() + seconds
    while time.monotonic() < ends_at:
        store.replace_proxy()


def _lose_machine_of_proxy(store: IronKV, seconds: float) -> Iterator[None]:
    """Let the proxy vanish without closing a connection. Another takes its address, as in Kubernetes."""
    assert store.network is not None
    store.proxy.pause()
    ports = [store.port, store.fail_fast_port, *(node.port for node in store.cluster.nodes)]
    store.network.forget_connections_to(ports)
    store.proxy.kill()
    store.proxy.start()
    yield
    time.sleep(seconds)


# -- Redis


def _kill_redis(store: Redis, seconds: float) -> Iterator[None]:
    store.server.kill()
    yield
    time.sleep(seconds)
    store.server.start()


def _restart_redis(store: Redis, seconds: float) -> Iterator[None]:
    yield from _kill_redis(store, 0)
    time.sleep(seconds)


def _freeze_redis(store: Redis, seconds: float) -> Iterator[None]:
    store.server.pause()
    yield
    time.sleep(seconds)
    store.server.resume()


def _freeze_redis_briefly(store: Redis, seconds: float) -> Iterator[None]:
    yield from _freeze_redis(store, FROZEN_LEADER_S)
    time.sleep(max(0, seconds - FROZEN_LEADER_S))


def _hang_disk_of_redis(store: Redis, seconds: float) -> Iterator[None]:
    return _hang_disks(store, ["redis"], seconds)


def _cut_off_redis(store: Redis, seconds: float) -> Iterator[None]:
    return _cut_off(store, [store.port], seconds)


def _forget_connections_to_redis(store: Redis, seconds: float) -> Iterator[None]:
    assert store.network is not None
    store.network.forget_connections_to([store.port])
    yield
    time.sleep(seconds)


def _restart_frozen_redis(store: Redis, seconds: float) -> Iterator[None]:
    store.server.pause()
    yield
    time.sleep(seconds / 3)
    store.server.kill()
    store.hang_disk("redis")  # or else the server might take a write before it is frozen again
    store.server.start()
    wait_for(lambda: accepts_connections(store.port), "Redis listens")
    store.server.pause()
    time.sleep(seconds * 2 / 3)
    store.repair_disk("redis")
    store.server.resume()


_SHORT: Final = (15, 30)
_LONG: Final = (45, 70)
"""Long enough for the slowest timers of the libraries, and for several retries of each request."""
NO_FAULT: Final = "none"
STALLING_FOLLOWER: Final = "stalling-follower"
PROXY_GONE: Final = "proxy-gone"
PROXY_REPLACED: Final = "proxy-replaced"
FAULTS: Final = {
    NO_FAULT: Fault("none", _nothing, "healthy", _nothing, _SHORT, stops_writes=False),
    "leader-killed": Fault(
        "the leader is killed", _kill_leader, "killed, and started at once", _restart_redis, _SHORT,
        stops_writes=False,
    ),
    "leader-frozen": Fault(
        "the leader is frozen", _freeze_leader, f"frozen for {FROZEN_LEADER_S} s", _freeze_redis_briefly,
        _SHORT, stops_writes=False,
    ),
    "no-majority": Fault("no majority", _kill_majority, "frozen", _freeze_redis, _LONG),
    "all-killed": Fault("all nodes are killed", _kill_all, "killed", _kill_redis),
    "all-disks": Fault("all disks hang", _hang_all_disks, "its disk hangs", _hang_disk_of_redis, _LONG),
    "follower-disks": Fault(
        "the followers' disks hang", _hang_disks_of_followers, "its disk hangs", _hang_disk_of_redis, _LONG
    ),
    STALLING_FOLLOWER: Fault(
        "a follower stalls for 0.6 s of every 0.7 s", _stall_follower, "healthy", _nothing, (30, 45),
        stops_writes=False,
    ),
    "returning-follower": Fault(
        "a returning follower must catch up first", _return_lagging_follower, "frozen", _freeze_redis,
        needs_network=True,
    ),
    "proxy-cut-off": Fault(
        "the proxy is cut off", _cut_off_proxy, "cut off", _cut_off_redis, needs_network=True
    ),
    PROXY_REPLACED: Fault(
        "the proxy is replaced", _replace_proxy, "killed, and started at once", _restart_redis, _SHORT,
        stops_writes=False,
    ),
    "proxy-restarted": Fault(
        "the proxy is restarted in an outage", _restart_proxy_in_outage, "frozen, and restarted meanwhile",
        _restart_frozen_redis, (30, 70),
    ),
    PROXY_GONE: Fault(
        "a remote proxy's machine dies", _lose_machine_of_proxy, "behind a load balancer whose machine dies",
        _forget_connections_to_redis, (60, 70), stops_writes=False, needs_network=True,
    ),
}  # fmt: skip
