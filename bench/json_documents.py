"""JSON on one node: commands beside those for strings, the cost by the size of a document, and memory."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.cost import Server
from bench.driver import Driver, Request, chunk_of
from bench.goals import Goal
from ironkv.admin.client.connection import Client, info
from ironkv.testing import Cluster

SETTING: Final = Goal("CPU time of JSON.SET of 1 kB, to SET", 1.5)
GETTING: Final = Goal("CPU time of JSON.GET of 1 kB, to GET", 1.2)
MEMORY: Final = Goal("memory of a small document, beyond 1.15 × its text", 150, " B")

CLIENTS: Final = 50
KEYS: Final = 1_000
ROUNDS: Final = 5
RECORDS: Final = (12, 120, 1_200, 12_000, 48_000)
"""Records of documents from 1 kB to just below the default limit of 4 MB."""

Figures = list[tuple[Goal, float]]


class SizeCosts(NamedTuple):
    """CPU times of three commands for a document of one size."""

    size_bytes: int
    store_ms: float
    read_ms: float
    change_ms: float


def _document(records: int) -> bytes:
    """Return a document with records of about 80 bytes."""
    items = [
        {"id": number, "name": f"customer {number}", "tags": ["a", "b"], "score": number / 4, "active": True}
        for number in range(records)
    ]
    return json.dumps({"version": 1, "items": items}, separators=(",", ":")).encode()


@contextmanager
def _started(parent: Path) -> Iterator[tuple[Server, Client]]:
    with Cluster(1, parent=parent) as cluster:
        leader = cluster.wait_for_leader()
        process = leader.process()
        assert process is not None
        with leader.connect(300) as client:
            yield Server(leader.port, [process.pid]), client


def measure(parent: Path, quick: bool, log: Callable[[str], None]) -> Figures:
    """Measure the figures that have goals. Times are CPU time of all threads of the node."""
    with _started(parent) as (server, _):
        figures = _beside_strings(server, 2_000 if quick else 20_000, log)
    with _started(parent) as (_, client):
        figures.append((MEMORY, _bytes_beyond_text(client, 40_000 if quick else 200_000)))
    return figures


def _beside_strings(server: Server, count: int, log: Callable[[str], None]) -> Figures:
    text = _document(13)
    requests: dict[str, Callable[[int], Request]] = {
        "SET": lambda number: ("SET", f"string:{number}", text),
        "JSON.SET": lambda number: ("JSON.SET", f"document:{number}", "$", text),
        "GET": lambda number: ("GET", f"string:{number}"),
        "JSON.GET": lambda number: ("JSON.GET", f"document:{number}"),
    }
    found: dict[str, list[float]] = {name: [] for name in requests}
    with Driver(server.port, CLIENTS) as driver:
        for _ in range(ROUNDS):
            for name, request in requests.items():
                chunks = [chunk_of([request(number % KEYS)]) for number in range(count)]
                began_us = server.cpu_us()
                driver.run(chunks)
                found[name].append((server.cpu_us() - began_us) / count)
    each_us = {name: median(rounds) for name, rounds in found.items()}
    log(", ".join(f"{name} {us:.1f} µs" for name, us in each_us.items()))
    return [
        (SETTING, each_us["JSON.SET"] / each_us["SET"]),
        (GETTING, each_us["JSON.GET"] / each_us["GET"]),
    ]


def measure_sizes(parent: Path, quick: bool) -> list[SizeCosts]:
    """Return the times of three commands for each size. A single client sends them, one at a time."""
    found = []
    with _started(parent) as (server, client):

        def each_ms(count: int, *request: str | bytes) -> float:
            _wait_for_snapshot(client)
            began_us = server.cpu_us()
            for _ in range(count):
                client.call(*request)
            return (server.cpu_us() - began_us) / count / 1000

        for records in RECORDS:
            text = _document(records)
            count = 2 if quick else min(max(120_000 // records, 10), 1_000)
            path = f"$.items[{records // 2}].score"
            store_ms = each_ms(count, "JSON.SET", "sized", "$", text)
            read_ms = each_ms(count, "JSON.GET", "sized", path)
            change_ms = each_ms(count, "JSON.SET", "sized", path, "1")
            found.append(SizeCosts(len(text), store_ms, read_ms, change_ms))
    return found


def answers(found: list[SizeCosts]) -> tuple[list[str], list[list[str]]]:
    """Return the heads and the rows of the table of sizes."""
    return ["document size", "store the document", "read one value", "change one value"], [
        [f"{size / 1000:,.0f} kB", *(f"{ms:.1f} ms" for ms in times)] for size, *times in found
    ]


def _wait_for_snapshot(client: Client) -> None:
    """Take a snapshot, so that no work for the earlier writes is left."""
    while client.pipeline([["SAVE"]]) != ["OK"]:
        time.sleep(0.1)


def _bytes_beyond_text(client: Client, count: int) -> float:
    """Return what each of the second `count` documents adds. The first ones fill the node's buffers."""
    text = _document(2)
    used = []
    for start in (0, count):
        for first in range(start, start + count, 500):
            numbers = range(first, first + 500)
            client.pipeline([["JSON.SET", f"document:{number}", "$", text] for number in numbers])
        _wait_for_snapshot(client)
        client.call("MEMORY", "PURGE")
        time.sleep(1)  # the node measures its memory only now and then
        used.append(int(info(client.call("INFO", "memory"))["allocator_allocated"]))
    return (used[1] - used[0]) / count - 1.15 * len(text)
