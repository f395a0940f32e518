"""Real libraries with their default retries count each increment while a process stops in order."""

import contextlib
import json
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import pytest
import redis

from ironkv.admin.local.cluster import TIMEOUT
from ironkv.admin.local.proxy import accepts_connections
from ironkv.testing import Cluster, Node, ShardedCluster, free_ports, surroundings, wait_for
from tests.clients.conftest import programs
from tests.cluster.conftest import CALM
from tests.programs import NODE
from tests.support import leader_loss

pytestmark = pytest.mark.system

PIPELINES: Final[dict[str, list[tuple[Any, ...]]]] = {
    "redis-py:single": [("INCR", "redis-py:single")],
    "redis-py:blocking": [("INCR", "redis-py:blocking"), ("BLPOP", "nothing", 2)],
    "redis-py:long": [("INCR", "redis-py:long"), ("EXISTS", "x" * 4000)] * 250,
}
"""Pipeline for each counter. The long one has 1 MB."""
COUNTERS: Final = (*PIPELINES, "ioredis:stream", "ioredis:blocking", "ioredis:long")
LONG_SCRIPT: Final = """
local began = os.clock()
while os.clock() < began + ARGV[1] do end
return redis.call('rpush', KEYS[1], 'work')
"""


def _stored(port: int) -> dict[str, int]:
    with redis.Redis("127.0.0.1", port, socket_timeout=TIMEOUT) as client:
        return {key: int(client.get(key) or 0) for key in COUNTERS}


def _wait_for_each_counter(port: int) -> None:
    before = _stored(port)
    wait_for(lambda: all(now > before[key] for key, now in _stored(port).items()), "increments", pause=0.1)


@contextlib.contextmanager
def counting(port: int) -> Iterator[None]:
    """Increment during the block. Afterwards each counter must equal its acknowledged increments."""
    over = threading.Event()
    counts = Counter(_stored(port))

    def count(key: str) -> None:
        with redis.Redis("127.0.0.1", port, socket_timeout=TIMEOUT) as client:
            while not over.wait(0.005):
                pipeline = client.pipeline(transaction=False)
                for request in PIPELINES[key]:
                    pipeline.execute_command(*request)
                # The retries may end before a restart does. Nothing of the pipeline may have happened then.
                with contextlib.suppress(redis.ConnectionError):
                    pipeline.execute()
                    counts[key] += PIPELINES[key].count(("INCR", key))

    words = [NODE.require(), str(programs("node") / "counting.mjs"), str(port)]
    with (
        subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as ioredis,
        ThreadPoolExecutor(len(PIPELINES)) as pool,
    ):
        running = [pool.submit(count, key) for key in PIPELINES]
        try:
            _wait_for_each_counter(port)
            yield
            _wait_for_each_counter(port)
            over.set()
            report = json.loads(ioredis.communicate(timeout=TIMEOUT)[0])
        finally:
            over.set()
            ioredis.kill()
    for each in running:
        each.result()
    counts.update(report["counts"])
    assert _stored(port) == dict(counts)
    assert report["errors"] == []


@contextlib.contextmanager
def _proxy(port: int, nodes: Sequence[Node]) -> Iterator[subprocess.Popen[bytes]]:
    """Run a proxy, which replaces any other one at this port."""
    words = [sys.executable, "-m", "ironkv.cli", "proxy", "--replace", f"--port={port}"]
    with subprocess.Popen([*words, *(node.address for node in nodes)], env=surroundings()) as child:
        try:
            wait_for(lambda: accepts_connections(port), "the proxy listens")
            yield child
        finally:
            child.kill()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path, settings=CALM) as running:
        yield running


@pytest.mark.parametrize(
    "role",
    [pytest.param("leader", marks=pytest.mark.slow), pytest.param("follower", marks=pytest.mark.nightly)],
)
def test_restart_of_a_node_cuts_no_pipeline(cluster: Cluster, role: str) -> None:
    leader = cluster.wait_for_leader()
    node = leader if role == "leader" else cluster.followers(leader)[0]
    with counting(node.port):
        leader_loss.depose(node, leader_loss.SIGTERM)
        cluster.start()


@pytest.mark.parametrize(
    "has_shards", [pytest.param(False, marks=pytest.mark.slow), pytest.param(True, marks=pytest.mark.nightly)]
)
def test_restart_and_replacement_of_a_proxy_cut_no_pipeline(tmp_path: Path, has_shards: bool) -> None:
    (port,) = free_ports(1)
    with contextlib.ExitStack() as stack:
        if has_shards:
            nodes = stack.enter_context(ShardedCluster(2, 1, parent=tmp_path)).first.nodes
        else:
            nodes = stack.enter_context(Cluster(1, parent=tmp_path)).nodes
        first = stack.enter_context(_proxy(port, nodes))
        with counting(port):
            second = stack.enter_context(_proxy(port, nodes))
            assert first.wait(TIMEOUT) == 0
            _wait_for_each_counter(port)
            second.terminate()
            assert second.wait(TIMEOUT) == 0
            stack.enter_context(_proxy(port, nodes))


@pytest.mark.nightly
def test_clients_of_a_proxy_notice_no_planned_change_of_a_shard(tmp_path: Path) -> None:
    with ShardedCluster(2, parent=tmp_path, settings=CALM) as sharded, counting(sharded.proxy().port):
        for shard in sharded.shards.values():
            for way in (leader_loss.SIGTERM, leader_loss.TRANSFER):
                leader_loss.depose(shard.wait_for_leader(), way)
                shard.start()
            removed = shard.wait_for_leader()
            with removed.connect() as operator:
                operator.call("RAFT", "REMOVE", removed.id)
            removed.stop()


@pytest.mark.nightly
@pytest.mark.parametrize("way", [leader_loss.KILL, leader_loss.SIGTERM, leader_loss.TRANSFER])
def test_long_script_continues_at_the_next_leader(cluster: Cluster, way: str) -> None:
    leader = cluster.wait_for_leader()
    with (
        redis.Redis.from_url(cluster.url, socket_timeout=TIMEOUT) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        pipeline = client.pipeline(transaction=False)
        pipeline.eval(LONG_SCRIPT, 1, "steps", 1.5)
        pipeline.rpush("steps", "done")
        with leader.connect() as operator:
            replies = pool.submit(pipeline.execute)
            wait_for(lambda: "duration_ms" in str(operator.call("FUNCTION", "STATS")), "the script runs")
        leader_loss.depose(leader, way)
        assert replies.result(TIMEOUT) == [1, 2]
        assert client.lrange("steps", 0, -1) == [b"work", b"done"]
