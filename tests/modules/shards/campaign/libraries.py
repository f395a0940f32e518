"""Cluster clients of redis-py, ioredis, node-redis and valkey-glide while shards are added and removed."""

import argparse
import contextlib
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import count
from typing import Any, Final

import redis

from ironkv.testing import ShardedCluster, wait_for
from tests.clients.conftest import programs
from tests.modules.shards.campaign.router import Router, ironkv
from tests.programs import ANY_REDIS

LIBRARIES: Final = ("redis-py", "ioredis", "node-redis", "valkey-glide")
KEYS: Final = 200
INCREMENT: Final = "return redis.call('INCR', KEYS[1])"


def _python(url: str, rounds: Counter[str], over: threading.Event, rest_s: float) -> None:
    """Do what `rebalance.mjs` does with the other libraries."""
    client: Any = redis.RedisCluster.from_url(url)
    with client:
        for number in count():
            if over.wait(rest_s):
                return
            key = f"redis-py:{{{number % KEYS}}}"
            before = 4 * (number // KEYS)
            assert client.incr(key) == before + 1
            assert client.eval(INCREMENT, 1, key) == before + 2
            assert (
                client.pipeline(transaction=True).incr(key).set(f"{key}:b", number).execute()[0] == before + 3
            )
            assert client.pipeline().incr(key).get(f"{key}:b").execute() == [before + 4, b"%d" % number]
            rounds["redis-py"] += 1


@contextlib.contextmanager
def working(cluster: ShardedCluster, rest_ms: int) -> Iterator[Counter[str]]:
    """Run all libraries, and yield their numbers of rounds. Any error or wrong reply fails at the end."""
    rounds = Counter[str]()
    over = threading.Event()
    words = ["node", str(programs("node") / "rebalance.mjs"), str(cluster.nodes[0].port), str(rest_ms)]
    with (
        subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node,
        ThreadPoolExecutor(2) as pool,
    ):
        assert node.stdin is not None

        def read() -> None:
            for line in node.stdout or ():
                if line.strip() in LIBRARIES:  # valkey-glide also logs each MOVED here
                    rounds[line.strip()] += 1
            assert node.wait() == 0, "a library of Node.js has failed"

        def wait_for_rounds() -> None:
            before = rounds.copy()
            wait_for(
                lambda: (
                    any(map(Future.done, work)) or all(rounds[name] > before[name] + 5 for name in LIBRARIES)
                ),
                "all libraries work",
            )

        work = [pool.submit(read), pool.submit(_python, cluster.url, rounds, over, rest_ms / 1000)]
        try:
            wait_for_rounds()
            yield rounds
            wait_for_rounds()
        finally:
            over.set()
            node.stdin.close()
        for each in work:
            each.result()


def check_with_redis_cli(cluster: ShardedCluster) -> None:
    words = [ANY_REDIS.require().program("cli"), "--cluster", "check", cluster.nodes[0].address]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stdout
    assert "[OK] All nodes agree" in done.stdout
    assert "[OK] All 16384 slots covered" in done.stdout
    assert "WARNING" not in done.stdout


def run(options: argparse.Namespace) -> bool:
    with ShardedCluster(2, settings={"raft": {"election_timeout_ms": 3_000}}) as cluster:
        at = ("-p", cluster.nodes[0].port, "--yes")
        third = cluster.spare()
        with Router([port for _, port in cluster.addresses]) as router:
            for first in range(0, options.keys, 5_000):
                router.run([("SET", b"key:%d" % n, n) for n in range(first, first + 5_000)])
        with working(cluster, 1) as rounds:
            ironkv("shards", "add", third.nodes[0].address, *at)
            ironkv("shards", "rebalance", *at)
            check_with_redis_cli(cluster)
            ironkv("shards", "remove", "shard2", *at)
            check_with_redis_cli(cluster)
    print(f"ok    no error in these rounds of commands, scripts, transactions and pipelines: {dict(rounds)}")
    return True
