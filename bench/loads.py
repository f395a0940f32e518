"""Load generators, and the throughput that a server reaches under them."""

from __future__ import annotations

import random
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from bench.servers import benchmark_program
from ironkv.admin.client.connection import Client, info
from ironkv.testing import Node, wait_for

VALUE_BYTES: Final = 64
CHUNK: Final = 1_000
LOAD_MAX: Final = 20_000_000
"""Maximum requests of a load, in case it is never stopped."""


@contextmanager
def load(port: int, keys: int) -> Iterator[None]:
    """Let redis-benchmark overwrite keys. It leaves most processor time to the server."""
    numbers = {"-p": port, "-n": LOAD_MAX, "-r": keys, "-d": VALUE_BYTES, "-P": 16}
    words = [
        benchmark_program(),
        "-t",
        "set",
        "-q",
        *(str(word) for pair in numbers.items() for word in pair),
    ]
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
    with node.connect() as client:
        return int(info(client.call("INFO", "stats"))["total_commands_processed"])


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
