"""Search on one node: indexing, building, queries and memory, as CPU time of the node's event loop."""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.targets import Target
from ironkv.admin.client.connection import Client, info
from ironkv.testing import Cluster

# These times depend on the machine. Each limit is a tenth above the slowest run on two shared cores.
FIELDS: Final = Target("indexing a document of 7 tags and numbers", 70, 30, " µs", True)
WORDS: Final = Target("indexing a document of 100 words", 360, 200, " µs", True)
TAG_QUERY: Final = Target("a tag query that finds 10 documents", 1_050, 200, " µs", True)
BUILD: Final = Target("building an index with 7 fields, for 100,000 documents", 10, 4, " s", True)
PAUSE: Final = Target("longest pause of another client meanwhile", 100, 30, " ms", True)
NEAREST: Final = {
    384: Target("the 10 nearest vectors of 384 dimensions, to numpy", 2, 1.3, "", True),
    1536: Target("the 10 nearest vectors of 1,536 dimensions, to numpy", 2, 1.3, "", True),
}
MEMORY: Final = Target(
    "an index entry of 7 fields and a vector, beyond 1.15 × the vector", 600, 400, " B", True
)

SCHEMA: Final = [
    "ten",
    "TAG",
    "thread",
    "TAG",
    "user",
    "TAG",
    "kind",
    "TAG",
    "state",
    "TAG",
    "step",
    "NUMERIC",
    "time",
    "NUMERIC",
]
CHUNK: Final = 500
VOCABULARY: Final = 20_000

Words = list[str | bytes | int]


class IndexCosts(NamedTuple):
    """Costs of an index for one kind of document."""

    document: str
    documents: int
    indexing_us: float
    """CPU time to index one document."""
    size_bytes: float
    """Memory of the index for one document."""
    query_ms: float | None = None
    """CPU time of a query that finds 10 documents."""


@dataclass(slots=True)
class SearchFigures:
    documents: int
    figures: list[tuple[Target, float]] = field(default_factory=list)
    indexes: list[IndexCosts] = field(default_factory=list)

    def answers(self) -> tuple[list[str], list[list[str]]]:
        """Return the heads and the rows of the table."""
        heads = ["document", "documents in the index", "time to index one", "index memory for one"]
        return [*heads, "time to find 10"], [
            [
                each.document,
                f"{each.documents:,}",
                f"{each.indexing_us:,.0f} µs",
                f"{round(each.size_bytes, -1):,.0f} bytes",
                "" if each.query_ms is None else f"{each.query_ms:.1f} ms",
            ]
            for each in self.indexes
        ]


class _Node:
    """A single node with a client."""

    def __init__(self, client: Client, pid: int) -> None:
        self.client = client
        self._pid = pid

    def cpu_s(self) -> float:
        """Return the CPU time of the event loop's thread."""
        return int(Path(f"/proc/{self._pid}/schedstat").read_text().split()[0]) / 1e9

    def allocated(self) -> int:
        self.client.call("MEMORY", "PURGE")
        time.sleep(1)  # the node measures its memory only now and then
        return int(info(self.client.call("INFO", "memory"))["allocator_allocated"])

    def load(self, count: int, fields_of: Callable[[int], Words]) -> None:
        """Write hashes, and wait for the snapshot that they may have caused."""
        for first in range(0, count, CHUNK):
            numbers = range(first, min(first + CHUNK, count))
            self.client.pipeline([["HSET", f"doc:{number}", *fields_of(number)] for number in numbers])
        while self.client.pipeline([["SAVE"]]) != ["OK"]:
            time.sleep(0.1)

    def build(self, schema: list[str]) -> tuple[float, float]:
        """Create the index. Return its CPU seconds, and the seconds of the slowest other command."""
        began_s = self.cpu_s()
        self.client.call("FT.CREATE", "bench", "PREFIX", 1, "doc:", "SCHEMA", *schema)
        longest_s = 0.0
        while True:
            asked_s = time.perf_counter()
            building = info(self.client.call("INFO", "search"))["search_indexes_building"]
            longest_s = max(longest_s, time.perf_counter() - asked_s)
            if building == "0":
                return self.cpu_s() - began_s, longest_s
            time.sleep(0.005)

    def query_s(self, requests: list[Words]) -> float:
        """Return the CPU time of one request. They are sent one at a time."""
        began_s = self.cpu_s()
        for request in requests:
            reply = self.client.call("FT.SEARCH", "bench", *request)
            if not isinstance(reply, list) or reply[0] != 10:
                raise SystemExit(f"a query has not found 10 documents: {reply!r:.200}")
        return (self.cpu_s() - began_s) / len(requests)


@contextmanager
def _started(parent: Path) -> Iterator[_Node]:
    with Cluster(1, parent=parent) as cluster:
        leader = cluster.wait_for_leader()
        process = leader.process()
        assert process is not None
        with leader.connect(300) as client:
            # The first index makes the node import its libraries, which belongs to no figure here.
            client.call("FT.CREATE", "first", "PREFIX", 1, "none:", "SCHEMA", "a", "TAG")
            client.call("FT.SEARCH", "first", "*")
            yield _Node(client, process.pid)


def _seven_fields(documents: int, number: int) -> Words:
    """Return the fields of a document. Each value of `ten` occurs in ten documents."""
    values: tuple[str | int, ...] = (
        f"t{number % (documents // 10)}",
        f"thread-{number // 50}",
        f"user-{number % 1000}",
        f"kind-{number % 7}",
        "open" if number % 3 else "closed",
        number % 50,
        1_700_000_000 + number,
    )
    return [word for pair in zip(SCHEMA[::2], values, strict=True) for word in pair]


def measure(
    parent: Path, documents: int, is_wanted: Callable[[str], bool], log: Callable[[str], None]
) -> SearchFigures:
    """Measure the parts `tags`, `text`, `vectors 384` and `vectors 1536`, each on a new node."""
    found = SearchFigures(documents)
    parts: dict[str, Callable[[_Node], None]] = {
        "tags": lambda node: _tags(node, found),
        "text": lambda node: _text(node, found),
        "vectors 384": lambda node: _vectors(node, 384, found),
        "vectors 1536": lambda node: _vectors(node, 1536, found),
    }
    for name in filter(is_wanted, parts):
        log(name)
        with _started(parent) as node:
            parts[name](node)
    return found


def _tags(node: _Node, found: SearchFigures) -> None:
    count = found.documents
    node.load(count, lambda number: _seven_fields(count, number))
    before = node.allocated()
    took_s, longest_s = node.build(SCHEMA)
    size = (node.allocated() - before) / count
    queries: list[Words] = [[f"@ten:{{t{number}}}"] for number in range(min(1000, count // 10))]
    query_s = median(node.query_s(queries) for _ in range(3))
    found.indexes.append(IndexCosts("7 tags and numbers", count, 1e6 * took_s / count, size, 1000 * query_s))
    found.figures += [
        (FIELDS, 1e6 * took_s / count),
        (BUILD, took_s * 100_000 / count),
        (PAUSE, 1000 * longest_s),
        (TAG_QUERY, 1e6 * query_s),
    ]


def _text(node: _Node, found: SearchFigures) -> None:
    """Index a fifth as many texts. The frequencies of their words follow Zipf's law, as in real text."""
    count = found.documents // 5
    chance = random.Random(1)
    vocabulary = [
        "".join(chance.choices("abcdefghiklmnoprstuvw", k=chance.randint(3, 9))) for _ in range(VOCABULARY)
    ]
    pool = chance.choices(vocabulary, [1 / rank for rank in range(1, VOCABULARY + 1)], k=100 * count)
    node.load(count, lambda number: ["body", " ".join(pool[100 * number : 100 * number + 100])])
    before = node.allocated()
    took_s, _ = node.build(["body", "TEXT"])
    found.figures.append((WORDS, 1e6 * took_s / count))
    size = (node.allocated() - before) / count
    found.indexes.append(IndexCosts("100 words", count, 1e6 * took_s / count, size))


def _vectors(node: _Node, dimensions: int, found: SearchFigures) -> None:
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # as in the node
    import numpy as np

    count = found.documents
    vectors = np.random.default_rng(1).random((count, dimensions), dtype=np.float32)
    node.load(count, lambda number: [*_seven_fields(count, number), "v", vectors[number].tobytes()])
    before = node.allocated()
    vector_field = f"v VECTOR FLAT 6 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC COSINE".split()
    took_s, _ = node.build([*SCHEMA, *vector_field])
    size = (node.allocated() - before) / count

    def numpy_s() -> float:
        began_s = time.thread_time()
        for vector in vectors[:10]:
            np.argpartition(vectors @ vector, -10)
        return (time.thread_time() - began_s) / 10

    options: Words = ["RETURN", 1, "distance", "SORTBY", "distance", "DIALECT", 2, "PARAMS", 2, "q"]
    queries: list[Words] = [
        ["*=>[KNN 10 @v $q AS distance]", *options, each.tobytes()] for each in vectors[:10]
    ]
    rounds = [(node.query_s(queries), numpy_s()) for _ in range(3)]
    found.figures.append((NEAREST[dimensions], median(ours / theirs for ours, theirs in rounds)))
    if dimensions == min(NEAREST):
        found.figures.append((MEMORY, size - 1.15 * 4 * dimensions))
    query_ms = 1000 * median(ours for ours, _ in rounds)
    document = f"7 tags and numbers, and a FLOAT32 vector of {dimensions:,} dimensions"
    found.indexes.append(IndexCosts(document, count, 1e6 * took_s / count, size, query_ms))
