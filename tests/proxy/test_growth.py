"""A running proxy in front of real nodes, while their cluster grows, loses leaders, and shrinks again."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count

import pytest

from ironkv.admin.client.connection import Client
from ironkv.admin.local.cluster import wait_for
from ironkv.cli.__main__ import main
from ironkv.testing import Cluster, Sections

KEYS = [f"counter:{number}" for number in range(30)]
PATIENCE_S = 60


def settings(name: str) -> Sections:
    return {
        "server": {"on_follower_write": "redirect"},
        "cluster": {"enabled": True, "name": name, "secret": "s" * 32},
    }


class Workload:
    """Plain clients that never repeat a request, and fail at the first reply that is not exact."""

    def __init__(self, port: int) -> None:
        self.connect = partial(Client, "127.0.0.1", port, PATIENCE_S)
        self.rounds = Counter[str]()
        self.longest_s = 0.0
        self._is_over = threading.Event()

    @contextmanager
    def running(self) -> Iterator[None]:
        turns = (self._pipeline, self._transaction, self._job)
        with ThreadPoolExecutor(len(turns)) as pool:
            futures = [pool.submit(self._repeat, turn) for turn in turns]
            try:
                yield
            finally:
                self._is_over.set()
        for future in futures:
            future.result()

    def _repeat(self, turn: Callable[[Client, int], None]) -> None:
        with self.connect() as client:
            for number in count(1):
                began = time.monotonic()
                turn(client, number)
                self.longest_s = max(self.longest_s, time.monotonic() - began)
                self.rounds[turn.__name__] = number
                if self._is_over.wait(0.005):  # leave the processors to the nodes
                    return

    @staticmethod
    def _pipeline(client: Client, number: int) -> None:
        assert client.pipeline([("INCR", key) for key in KEYS]) == [number] * len(KEYS)
        assert client.call("MGET", *KEYS) == [b"%d" % number] * len(KEYS)

    @staticmethod
    def _transaction(client: Client, number: int) -> None:
        client.call("MULTI")
        client.call("INCR", "{a}count")
        client.call("PUBLISH", "news", number)
        assert client.call("EXEC")[0] == number

    @staticmethod
    def _job(client: Client, number: int) -> None:
        assert client.call("RPUSH", "{c}jobs", number) == 1
        assert client.call("BLPOP", "{c}jobs", 0) == [b"{c}jobs", b"%d" % number]


@pytest.mark.nightly  # tests/proxy/test_shards.py has each step in virtual time
def test_plain_clients_notice_neither_new_shards_nor_a_killed_leader() -> None:
    with ExitStack() as stack:
        first, second, third = (
            stack.enter_context(Cluster(size, settings=settings(f"shard{number}")))
            for number, size in enumerate((3, 3, 1), 1)
        )
        workload = Workload(first.proxy().port)
        subscriber = stack.enter_context(workload.connect())
        subscriber.call("SUBSCRIBE", "news")

        def shards(*words: str) -> None:
            assert main(["shards", *words, "--yes", "-p", str(first.wait_for_leader().port)]) == 0

        with workload.running():
            wait_for(lambda: len(workload.rounds) == 3, "the clients work")
            shards("add", second.nodes[0].address, "--unchecked")
            shards("add", third.nodes[0].address)
            shards("rebalance", "--no-wait")
            first.kill_leader()
            shards("rebalance")
            first.start()
            second.kill_leader()
            shards("remove", "shard2")
            second.close()
            shards("remove", "shard3")
            third.close()
            shards("disable")
            with workload.connect() as client:
                wait_for(lambda: client.pipeline([("MSETNX", "a", 1, "b", 2)]) == [1], "the map is gone")
        published = workload.rounds["_transaction"]
        assert sorted(int(subscriber.read()[2]) for _ in range(published)) == [*range(1, published + 1)]
        assert subscriber.call("PING") == [b"pong", b""]
        print(f"{dict(workload.rounds)}; the longest turn took {workload.longest_s:.2f} s")
