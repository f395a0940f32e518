"""Cost of `ironkv proxy`: processor time beside the node's, memory, and the pause at a failover.

`python -m bench.proxy` needs redis-benchmark in PATH. It reads /proc, so it runs on Linux only.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import subprocess
import time
from pathlib import Path
from urllib.parse import urlsplit

from ironkv.admin.client.connection import Client
from ironkv.system.open_files import raise_open_files_limit
from ironkv.testing import Cluster, ShardedCluster

CONNECTIONS = 1000
LOADS = (("set", 1, 0.25), ("set", 16, 1), ("set", 100, 3), ("get", 1, 1), ("get", 16, 5))
"""(Test of redis-benchmark, requests in a pipeline, share of `--requests`)."""


def _processor_s(pid: int) -> float:
    threads = Path(f"/proc/{pid}/task").iterdir()
    return sum(int((each / "schedstat").read_text().split()[0]) for each in threads) / 1e9


def _resident_mb(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmRSS:")) / 1024


def _per_request_us(port: int, pids: list[int], test: str, pipeline: int, count: int) -> list[float]:
    """Return the processor time of each process for one request."""
    words = ["-p", port, "-t", test, "-P", pipeline, "-n", count, "-c", 50, "-d", 64, "-r", 1000, "-q"]
    before = [*map(_processor_s, pids)]
    subprocess.run(["redis-benchmark", *map(str, words)], check=True, capture_output=True)
    return [1e6 * (_processor_s(pid) - each) / count for pid, each in zip(pids, before, strict=True)]


def _pauses_s(cluster: Cluster, client: Client, kills: int) -> list[float]:
    """Return the time from each kill of the leader to the reply to the next write."""
    pauses = []
    for number in range(kills):
        leader = cluster.wait_for_leader()
        assert client.call("INCR", "counter") == 2 * number + 1
        began = time.monotonic()
        leader.kill()
        assert client.call("INCR", "counter") == 2 * number + 2
        pauses.append(time.monotonic() - began)
        cluster.start()
    return pauses


def _compare_with_shards(requests: int) -> None:
    """Print the proxy's time in front of three shards, beside that in front of one node."""
    with Cluster(1) as plain, ShardedCluster(3, size=1) as sharded:
        print("µs for a request   no shards   three shards   ratio")
        for test, pipeline, share in LOADS:
            without, with_three = (
                _per_request_us(proxy.port, [proxy.child.pid], test, pipeline, int(share * requests))[0]
                for proxy in (plain.proxy(), sharded.proxy())
            )
            print(f"{test} -P {pipeline:<10}{without:11.1f}{with_three:15.1f}{with_three / without:8.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=100_000)
    parser.add_argument("--kills", type=int, default=9)
    parser.add_argument("--shards", action="store_true", help="measure only what three shards add")
    options = parser.parse_args()
    if options.shards:
        _compare_with_shards(options.requests)
        return
    raise_open_files_limit(2 * CONNECTIONS)
    with Cluster(3) as cluster, contextlib.ExitStack() as stack:
        port = urlsplit(cluster.url).port or 0
        leader = cluster.wait_for_leader()
        process = leader.process()
        assert process is not None
        pids = [cluster.proxy().child.pid, process.pid]
        print("µs for a request   proxy   leader behind it   leader alone   proxy / leader alone")
        for test, pipeline, share in LOADS:
            count = int(share * options.requests)
            proxy, behind = _per_request_us(port, pids, test, pipeline, count)
            _, alone = _per_request_us(leader.port, pids, test, pipeline, count)
            print(f"{test} -P {pipeline:<10}{proxy:7.1f}{behind:19.1f}{alone:15.1f}{proxy / alone:23.2f}")
        clients = [stack.enter_context(Client("127.0.0.1", port, 60)) for _ in range(CONNECTIONS)]
        for each in clients:
            each.pipeline([("SET", "k", "v"), ("GET", "k")])
        print(f"memory with {CONNECTIONS} connections: {_resident_mb(pids[0]):.0f} MB")
        if pauses := _pauses_s(cluster, clients[0], options.kills):
            print(f"pause after kill -9: median {statistics.median(pauses):.2f} s, most {max(pauses):.2f} s")
            assert all(each.call("GET", "k") == b"v" for each in clients)


if __name__ == "__main__":
    main()
