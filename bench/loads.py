"""Load generators, and the throughput that a server reaches under them."""

import random
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, Self

from bench.servers import benchmark_program
from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply, info
from ironkv.testing import Node, NodeSet, wait_for

VALUE_BYTES: Final = 64
CHUNK: Final = 1_000
LOAD_MAX: Final = 20_000_000
"""Maximum requests of a load, in case it is never stopped."""


class SteadyLoad(threading.Thread):
    """SETs at a fixed rate, in a pipeline every 10 ms, through whichever node leads.

    `pair` returns the key and the value of a write by its number. The load makes up for the writes that it
    has missed during a pause only if `catches_up` is set.
    """

    INTERVAL_S: Final = 0.01

    def __init__(
        self,
        cluster: NodeSet,
        per_second: float,
        pair: Callable[[int], tuple[str, bytes]],
        *,
        catches_up: bool = True,
    ) -> None:
        super().__init__(daemon=True)
        self._client = cluster.follow_leader(patience_s=0)
        self._per_second = per_second
        self._pair = pair
        self._catches_up = catches_up
        self._over = threading.Event()
        self.acknowledged: list[tuple[float, range]] = []
        """Monotonic time of each acknowledged pipeline, and the numbers of its writes."""
        self.count = 0
        """Number of acknowledged writes."""

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self.join()

    def run(self) -> None:
        began = next_at = time.monotonic()
        numbers = range(0)
        with self._client as client:
            while not self._over.wait(max(0.0, next_at - time.monotonic())):
                now = time.monotonic()
                next_at = max(next_at, now) + self.INTERVAL_S
                due = max(1, round(self._per_second * self.INTERVAL_S))
                if self._catches_up:
                    due = min(int((now - began) * self._per_second) - self.count, CHUNK)
                numbers = range(numbers.stop, numbers.stop + due)
                with suppress(OSError, ErrorReply, InvalidReply):
                    replies = client.pipeline([("SET", *self._pair(n)) for n in numbers], repeatable=False)
                    if replies == ["OK"] * due:
                        self.acknowledged.append((time.monotonic(), numbers))
                        self.count += due


@contextmanager
def load(port: int, keys: int) -> Iterator[None]:
    """Let redis-benchmark overwrite keys. It leaves most CPU time to the server."""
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
