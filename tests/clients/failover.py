"""Client libraries that write while the leader changes: how long they pause, and which errors they report.

`python -m tests.clients.failover [MODE …]` measures what docs/clients.md says about them.
"""

import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from itertools import product
from pathlib import Path
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.retry import Retry
from redis.sentinel import Sentinel

from ironkv.testing import Cluster, wait_for
from tests.clients.conftest import programs
from tests.support import leader_loss

ENOUGH: Final = 20
LIBRARIES: Final = ("ioredis", "node-redis")
KILLS: Final = 3
NEVER: Final = Retry(NoBackoff(), 0)
"""Retry policy of redis-py for Sentinels. Its default waits for seconds for the one that is down."""


class Writer:
    """A client that writes numbered keys until it is stopped. `done` lists the acknowledged numbers."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.done: list[int] = []
        self.errors: list[str] = []
        self.pause_s = 0.0
        """Longest time between two acknowledgements."""
        self._last_s = 0.0

    def acknowledge(self, number: int) -> None:
        now_s = time.monotonic()
        if self._last_s:
            self.pause_s = max(self.pause_s, now_s - self._last_s)
        self._last_s = now_s
        self.done.append(number)

    def wait_for_more(self) -> None:
        wanted = len(self.done) + ENOUGH
        try:
            wait_for(lambda: len(self.done) >= wanted, f"{self.name} writes")
        except AssertionError as error:
            raise AssertionError(f"{error}: {self.errors[-5:]}") from None


class PythonWriter(Writer):
    def __init__(self, name: str, client: Any) -> None:
        super().__init__(name)
        self._client = client
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        i = 0
        while not self._over.is_set():
            i += 1
            try:
                self._client.set(f"{self.name}:{i}", i)
                self.acknowledge(i)
            except redis.RedisError as error:
                self.errors.append(f"{type(error).__name__}: {error}")
            time.sleep(0.01)

    def end(self) -> None:
        self._over.set()
        self._thread.join()
        self._client.close()


class NodeWriter(Writer):
    def __init__(self, library: str, way: str, ports: list[int], directory: Path) -> None:
        super().__init__(f"{library} {way}")
        self._said = (directory / self.name).open("w+")
        self._process = subprocess.Popen(
            ["node", str(programs("node") / "failover.mjs"), library, way, *map(str, ports)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._said,
            text=True,
        )
        self._thread = threading.Thread(target=self._read)
        self._thread.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for line in lines:
                self.acknowledge(int(line))

    def end(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        try:
            self._process.wait(30)
        finally:
            self._process.kill()
            self._thread.join()
            self._said.seek(0)
            self.errors = self._said.read().splitlines()
            self._said.close()


def python_clients(ports: list[int]) -> dict[str, Callable[[], Any]]:
    nodes = [("127.0.0.1", port) for port in ports]
    return {
        "cluster": lambda: RedisCluster(startup_nodes=[ClusterNode(*node) for node in nodes]),
        "sentinel": lambda: Sentinel(nodes, sentinel_kwargs={"retry": NEVER}).master_for("mymaster"),
        "alone": lambda: redis.Redis(*nodes[0]),
    }


def writers(way: str, ports: list[int], directory: Path) -> Iterator[Writer]:
    yield PythonWriter(f"redis-py {way}", python_clients(ports)[way]())
    for library in LIBRARIES:
        yield NodeWriter(library, way, ports, directory)


def main() -> None:
    ways = {"forward": "alone", "redirect": "cluster", "readonly": "sentinel"}
    for mode, loss in product(sys.argv[1:] or ways, dict.fromkeys(leader_loss.WAYS)):
        way = ways[mode]
        pauses: dict[str, list[float]] = {}
        errors: dict[str, Counter[str]] = {}
        settings = {"server": {"on_follower_write": mode}}
        with Cluster(settings=settings) as cluster, tempfile.TemporaryDirectory() as directory:
            for _ in range(KILLS):
                leader = cluster.wait_for_leader()
                cluster.wait_until_level()
                # Followers first: the clients have to look for the leader, or stay connected to a follower.
                ports = [node.port for node in sorted(cluster.nodes, key=lambda node: node is leader)]
                writing = list(writers(way, ports, Path(directory)))
                try:
                    for each in writing:
                        each.wait_for_more()
                        each.pause_s = 0.0
                    leader_loss.depose(leader, loss)
                    for each in writing:
                        each.wait_for_more()
                finally:
                    for each in writing:
                        each.end()
                for each in writing:
                    pauses.setdefault(each.name, []).append(each.pause_s)
                    errors.setdefault(each.name, Counter()).update(each.errors)
                leader_loss.bring_back(leader)
        for name, seconds in pauses.items():
            median = statistics.median(seconds)
            worst = max(seconds)
            print(f"{mode:9} {loss:9} {name:20} median {median:.2f} s, longest {worst:.2f} s", flush=True)
            for error, count in errors[name].items():
                print(f"          {count} × {error}")


if __name__ == "__main__":
    main()
