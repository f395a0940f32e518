"""Search on one node: indexing, building, queries and memory, as CPU time of the node's event loop.

The speed of a shared machine varies by a third from one minute to the next. So the goals are ratios to a
yardstick that is measured in the same run. For vectors, the yardstick is numpy. For tags and words, it is a
redis-server without a search module, in which scripts keep the same index in sets.
"""

import os
import random
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

lazy import numpy as np  # `_vectors` first limits the threads of numpy

from bench.goals import Goal
from bench.servers import redis
from ironkv.admin.client.connection import Client, info
from ironkv.testing import Cluster

FIELDS: Final = Goal("indexing a document of 7 tags and numbers, to sets in redis", 1)
WORDS: Final = Goal("indexing a document of 100 words, to sets in redis", 1)
TAG_QUERY: Final = Goal("a tag query that finds 10 documents, to sets in redis", 2)
PAUSE: Final = Goal("longest pause of another client while an index is built", 30, " ms")
NEAREST: Final = {
    384: Goal("the 10 nearest vectors of 384 dimensions, to numpy", 1.3),
    1536: Goal("the 10 nearest vectors of 1,536 dimensions, to numpy", 1.3),
}
MEMORY: Final = Goal("an index entry of 7 fields and a vector, beyond 1.15 × the vector", 400, " B")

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
INDEX_SCRIPT: Final = """
for number = tonumber(ARGV[1]), tonumber(ARGV[2]) - 1 do
    local key = 'doc:' .. number
    local fields = redis.call('HGETALL', key)
    for at = 1, #fields, 2 do
        for term in string.gmatch(fields[at + 1], '%S+') do
            redis.call('SADD', fields[at] .. ':' .. term, key)
        end
    end
end
"""
"""Adds each document from number ARGV[1] up to ARGV[2] to one set for each of its terms."""
QUERY_SCRIPT: Final = """
local reply = {redis.call('SCARD', KEYS[1])}
for _, key in ipairs(redis.call('SMEMBERS', KEYS[1])) do
    table.insert(reply, key)
    table.insert(reply, redis.call('HGETALL', key))
end
return reply
"""
"""Returns the documents of a set in the form of FT.SEARCH."""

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
    figures: list[tuple[Goal, float]] = field(default_factory=list)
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


class _Server:
    """A single server with a client."""

    def __init__(self, client: Client, pid: int) -> None:
        self.client = client
        self._pid = pid

    def cpu_s(self) -> float:
        """Return the CPU time of the event loop's thread."""
        return int(Path(f"/proc/{self._pid}/schedstat").read_text().split()[0]) / 1e9

    def load(self, count: int, fields_of: Callable[[int], Words]) -> None:
        """Write hashes, and wait for the snapshot that they may have caused."""
        for first in range(0, count, CHUNK):
            numbers = range(first, min(first + CHUNK, count))
            self.client.pipeline([["HSET", f"doc:{number}", *fields_of(number)] for number in numbers])
        while self.client.pipeline([["SAVE"]]) != ["OK"]:
            time.sleep(0.1)

    def query_s(self, requests: list[Words]) -> float:
        """Return the CPU time of one request. They are sent one at a time."""
        began_s = self.cpu_s()
        for request in requests:
            reply = self.client.call(*request)
            if not isinstance(reply, list) or reply[0] != 10:
                raise SystemExit(f"a query has not found 10 documents: {reply!r:.200}")
        return (self.cpu_s() - began_s) / len(requests)


class _Redis(_Server):
    """The yardstick for tags and words."""

    def index_s(self, start: int, end: int) -> float:
        """Index the documents with the numbers from `start` up to `end`, and return the CPU seconds."""
        began_s = self.cpu_s()
        for first in range(start, end, CHUNK):
            self.client.call("EVAL", INDEX_SCRIPT, 0, first, min(first + CHUNK, end))
        return self.cpu_s() - began_s


class _Node(_Server):
    """A node of IronKV."""

    def allocated(self) -> int:
        self.client.call("MEMORY", "PURGE")
        time.sleep(1)  # the node measures its memory only now and then
        return int(info(self.client.call("INFO", "memory"))["allocator_allocated"])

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

    def build_beside(self, other: _Redis, count: int, schema: list[str]) -> tuple[float, float, float]:
        """Return the result of `build`, and the CPU seconds that Redis needs for the same `count` documents.

        Redis indexes one half before the node and one half after it, so that a change in the machine's speed
        affects both alike.
        """
        redis_s = other.index_s(0, count // 2)
        took_s, longest_s = self.build(schema)
        redis_s += other.index_s(count // 2, count)
        return took_s, longest_s, redis_s


@contextmanager
def _started_redis(parent: Path) -> Iterator[_Redis]:
    with redis(parent) as server, Client("127.0.0.1", server.port(), timeout=300) as client:
        yield _Redis(client, server.process)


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
        "tags": lambda node: _tags(node, parent, found),
        "text": lambda node: _text(node, parent, found),
        "vectors 384": lambda node: _vectors(node, 384, found),
        "vectors 1536": lambda node: _vectors(node, 1536, found),
    }
    for name in filter(is_wanted, parts):
        log(name)
        with _started(parent) as node:
            parts[name](node)
    return found


def _tags(node: _Node, parent: Path, found: SearchFigures) -> None:
    count = found.documents
    numbers = range(min(1000, count // 10))
    queries: list[Words] = [["FT.SEARCH", "bench", f"@ten:{{t{number}}}"] for number in numbers]
    scripts: list[Words] = [["EVAL", QUERY_SCRIPT, 1, f"ten:t{number}"] for number in numbers]
    with _started_redis(parent) as other:
        for server in (node, other):
            server.load(count, lambda number: _seven_fields(count, number))
        before = node.allocated()
        took_s, longest_s, redis_s = node.build_beside(other, count, SCHEMA)
        size = (node.allocated() - before) / count
        rounds = [(node.query_s(queries), other.query_s(scripts)) for _ in range(3)]
    query_ms = 1000 * median(ours for ours, _ in rounds)
    found.indexes.append(IndexCosts("7 tags and numbers", count, 1e6 * took_s / count, size, query_ms))
    found.figures += [
        (FIELDS, took_s / redis_s),
        (PAUSE, 1000 * longest_s),
        (TAG_QUERY, median(ours / theirs for ours, theirs in rounds)),
    ]


def _text(node: _Node, parent: Path, found: SearchFigures) -> None:
    """Index a fifth as many texts. The frequencies of their words follow Zipf's law, as in real text."""
    count = found.documents // 5
    chance = random.Random(1)
    vocabulary = [
        "".join(chance.choices("abcdefghiklmnoprstuvw", k=chance.randint(3, 9))) for _ in range(VOCABULARY)
    ]
    pool = chance.choices(vocabulary, [1 / rank for rank in range(1, VOCABULARY + 1)], k=100 * count)
    with _started_redis(parent) as other:
        for server in (node, other):
            server.load(count, lambda number: ["body", " ".join(pool[100 * number : 100 * number + 100])])
        before = node.allocated()
        took_s, _, redis_s = node.build_beside(other, count, ["body", "TEXT"])
    found.figures.append((WORDS, took_s / redis_s))
    size = (node.allocated() - before) / count
    found.indexes.append(IndexCosts("100 words", count, 1e6 * took_s / count, size))


def _vectors(node: _Node, dimensions: int, found: SearchFigures) -> None:
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # as in the node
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
        ["FT.SEARCH", "bench", "*=>[KNN 10 @v $q AS distance]", *options, each.tobytes()]
        for each in vectors[:10]
    ]
    rounds = [(node.query_s(queries), numpy_s()) for _ in range(3)]
    found.figures.append((NEAREST[dimensions], median(ours / theirs for ours, theirs in rounds)))
    if dimensions == min(NEAREST):
        found.figures.append((MEMORY, size - 1.15 * 4 * dimensions))
    query_ms = 1000 * median(ours for ours, _ in rounds)
    document = f"7 tags and numbers, and a FLOAT32 vector of {dimensions:,} dimensions"
    found.indexes.append(IndexCosts(document, count, 1e6 * took_s / count, size, query_ms))
