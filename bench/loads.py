"""Load generators, and the throughput that a server reaches under them."""

from __future__ import annotations

import random
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Self

from bench.servers import benchmark_program
from ironkv.admin.client.connection import Client, info
from ironkv.testing import Node, wait_for

VALUE_BYTES: Final = 64
CHUNK: Final = 1_000
LOAD_MAX: Final = 20_000_000
"""Maximum requests of a load, in case it is never stopped."""


class Pings:
    """Client that sends PING repeatedly during a load. Its latency shows how long the loop is blocked."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._slowest = 0.0

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def slowest_ms(self) -> float:
        """Return the slowest PING since the last call, in ms."""
        slowest = self._slowest
        self._slowest = 0.0
        return slowest * 1000

    def _run(self) -> None:
        with Client("127.0.0.1", self._port, timeout=120) as client:
            while not self._over.wait(0.002):
                began = time.monotonic()
                client.call("PING")
                self._slowest = max(self._slowest, time.monotonic() - began)


@contextmanager
def load(port: int, keys: int) -> Iterator[None]:
    """Let redis-benchmark overwrite keys. It leaves most processor time to the server."""
    words = _benchmarking(port, LOAD_MAX, keys, pipeline=16)
    process = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.kill()
        process.wait()


def rate(node: Node, seconds: float = 0.0, until: Callable[[], bool] | None = None) -> float:
    """Return commands per second, measured for `seconds` or until `until` is true."""
    began = time.monotonic()
    before = _processed(node)
    if until is None:
        time.sleep(seconds)
    else:
        wait_for(until, "the end of the measurement", 180, pause=0.05)
    return (_processed(node) - before) / (time.monotonic() - began)


def _processed(node: Node) -> int:
    return int(facts(node)["total_commands_processed"])


def key(number: int) -> str:
    """Return the name that redis-benchmark gives to key `number`."""
    return f"key:{number:012d}"


def fill(port: int, keys: int) -> None:
    """Write `keys` keys, which a load then overwrites."""
    rng = random.Random(1)
    with Client("127.0.0.1", port, timeout=120) as client:
        for start in range(0, keys, CHUNK):
            client.pipeline(
                [("SET", key(n), rng.randbytes(VALUE_BYTES)) for n in range(start, min(keys, start + CHUNK))]
            )


def overwrite(port: int, names: list[str]) -> None:
    rng = random.Random(2)
    with Client("127.0.0.1", port, timeout=120) as client:
        for start in range(0, len(names), CHUNK):
            client.pipeline(
                [("SET", name, rng.randbytes(VALUE_BYTES)) for name in names[start : start + CHUNK]]
            )


def _benchmarking(port: int, requests: int, keys: int, pipeline: int) -> list[str]:
    """Return the redis-benchmark command that overwrites keys."""
    program = benchmark_program()
    numbers = {"-p": port, "-n": requests, "-r": keys, "-d": VALUE_BYTES, "-P": pipeline}
    return [program, "-t", "set", "-q", *(str(word) for pair in numbers.items() for word in pair)]


def benchmark(port: int, requests: int, keys: int) -> None:
    """Overwrite keys with `requests` SETs in total."""
    words = _benchmarking(port, requests, keys, pipeline=64)
    subprocess.run(words, stdout=subprocess.DEVNULL, timeout=900, check=True)


def facts(node: Node) -> dict[str, str]:
    """Return the node's INFO."""
    with node.connect() as client:
        return info(client.call("INFO"))
