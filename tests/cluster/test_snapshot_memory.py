"""Snapshots with real memory: they cost no key and no write, also in a container."""

import os
import random
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

import pytest

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.state.keyspace.victims import POLICIES
from ironkv.testing import TIMEOUT, Cluster, wait_for
from tests.long_run.containers import NoContainer, control_group
from tests.support.real_nodes import excess, facts

MB: Final = 1 << 20
SESSIONS: Final = 1_000
PIPELINE_BYTES: Final = 500_000


@contextmanager
def leader_of(nodes: int, maxmemory_mb: int, policy: str, container_mb: int = 0) -> Iterator[Client]:
    """Start a cluster, and yield a client of its leader. No node may exit meanwhile."""
    limits = {"maxmemory": maxmemory_mb * MB, "maxmemory_policy": policy}
    with ExitStack() as stack:
        cluster = Cluster(nodes, settings={"limits": limits})
        for node in cluster.nodes if container_mb else ():
            try:
                inside = stack.enter_context(control_group(node.id, container_mb))
            except NoContainer as error:
                cluster.close()
                pytest.skip(str(error))
            node.command = (*inside, sys.executable, "-m", "ironkv")
        stack.enter_context(cluster)
        yield stack.enter_context(cluster.wait_for_leader().connect(TIMEOUT))
        assert all(node.process() is not None for node in cluster.nodes)


def write(client: Client, keys: list[str], size: int, *options: str) -> int:
    """Set keys to random values with these options of SET, and return the number of refusals."""
    refusals = 0
    count = max(PIPELINE_BYTES // (size + 200), 1)
    for at in range(0, len(keys), count):
        replies = client.pipeline([["SET", key, os.urandom(size), *options] for key in keys[at : at + count]])
        refusals += sum(isinstance(reply, ErrorReply) for reply in replies)
    return refusals


def write_sessions(client: Client) -> None:
    client.pipeline([["SET", f"session:{number}", "s" * 100, "EX", 3_600] for number in range(SESSIONS)])


def fill(client: Client, share: float, size: int, tag: str) -> list[str]:
    """Write sessions with a TTL, and then pages up to a share of `maxmemory`. Return the pages' keys."""
    write_sessions(client)
    free = (1 - share) * int(facts(client)["maxmemory"])
    keys: list[str] = []
    while (missing := -excess(client) - free) > MB / 2:
        more = [f"{tag}page:{len(keys) + number}" for number in range(int(missing / 3 / (size + 200)) + 1)]
        assert not write(client, more, size)
        keys += more
        wait_for_snapshots(client)
    return keys


def wait_for_snapshots(client: Client) -> None:
    wait_for(lambda: facts(client)["rdb_bgsave_in_progress"] == "0", "the snapshot has ended")


def overwrite_during_snapshots(
    client: Client, keys: list[str], size: int, *options: str, rounds: int
) -> None:
    for seed in range(rounds):
        random.Random(seed).shuffle(keys)
        client.call("BGSAVE", "SCHEDULE")
        assert write(client, keys, size, *options) == 0
    wait_for_snapshots(client)
    assert facts(client)["evicted_keys"] == "0"
    assert client.call("DBSIZE") == len(keys) + SESSIONS


@pytest.mark.system
@pytest.mark.slow
def test_overwrites_during_a_snapshot_evict_no_session() -> None:
    with leader_of(1, 64, "volatile-lru") as client:
        overwrite_during_snapshots(client, fill(client, 0.91, 10_000, ""), 10_000, rounds=2)


@pytest.mark.nightly
@pytest.mark.parametrize("tag", ["", "{t}"])
@pytest.mark.parametrize(("share", "size"), [(0.7, 10_000), (0.97, 10_000), (0.97, 300), (0.9, 20 * MB)])
@pytest.mark.parametrize("policy", POLICIES)
def test_overwrites_cost_no_key_and_no_write(policy: str, share: float, size: int, tag: str) -> None:
    with leader_of(1, 64, policy) as client:
        keys = fill(client, share - size / (64 * MB), size, tag)
        overwrite_during_snapshots(client, keys, size, rounds=3)


@pytest.mark.nightly
@pytest.mark.parametrize("tag", ["", "{t}"])
@pytest.mark.parametrize("options", [(), ("EX", "3600")], ids=["plain", "ttl"])
@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru", "allkeys-lfu"])
def test_overwrites_of_tiny_keys_cost_no_key_and_no_write(
    policy: str, options: tuple[str, ...], tag: str
) -> None:
    """The expiry index and the access records matter most when the values are tiny."""
    with leader_of(1, 256, policy) as client:
        write_sessions(client)
        keys = [f"{tag}tiny:{number}" for number in range(300_000)]
        assert not write(client, keys, 30, *options)
        client.call("CONFIG", "SET", "maxmemory", int((256 * MB + excess(client)) / 0.97))
        overwrite_during_snapshots(client, keys, 30, *options, rounds=2)


@pytest.mark.nightly
@pytest.mark.parametrize("tag", ["", "{t}"])
@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_overwrites_in_containers_cost_no_key_and_no_write(nodes: int, policy: str, tag: str) -> None:
    with leader_of(nodes, 192, policy, container_mb=512) as client:
        overwrite_during_snapshots(client, fill(client, 0.95, 10_000, tag), 10_000, rounds=3)


@pytest.mark.nightly
@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_data_that_grows_during_snapshots_in_a_container_meets_the_limit(policy: str) -> None:
    with leader_of(1, 192, policy, container_mb=512) as client:
        fill(client, 0.9, 10_000, "")
        first = facts(client)["ironkv_snapshot_index"]
        most_keys = 0
        for part in range(60):
            client.call("BGSAVE", "SCHEDULE")
            write(client, [f"new:{part}:{number}" for number in range(1_000)], 10_000)
            most_keys = max(most_keys, int(client.call("DBSIZE")))  # type: ignore[call-overload]
        assert (most_keys - SESSIONS) * 10_000 < (192 + 64) * MB
        assert facts(client)["ironkv_snapshot_index"] != first, "a full cache gets its snapshots"
