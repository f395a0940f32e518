"""A campaign on real nodes: a copy and timers, while leaders are killed."""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ironkv.admin.client.change_feeds import FeedRecord
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.testing import Cluster
from tests.change_feeds.copies import Args, CopyingReader

BATCH: Final = 200
LIMIT_S: Final = 60.0
WRITES: Final = (
    "SET k:s{a} {n}", "SET k:s{a} {n} PX 30", "INCR k:n{a}", "HSET k:h{a} f{b} {n}", "HDEL k:h{a} f{b}",
    "RPUSH k:l{a} {n}", "LPOP k:l{a}", "SADD k:e{a} {b}", "SPOP k:e{a}", "ZADD k:z{a} {n} m{b}",
    "XADD k:x{a} MAXLEN 3 * f {n}", "JSON.SET k:j{a} $ [{n}]", "RENAME k:h{a} k:h{b}", "DEL k:l{a} k:z{b}",
    "PEXPIRE k:h{a} 20", "EVAL redis.call('INCR',KEYS[1]) 1 k:n{a}",
)  # fmt: skip


class AnyNode:
    """Client that sends a pipeline again, to any node, until it has replies."""

    def __init__(self, cluster: Cluster) -> None:
        self._addresses = cluster.addresses
        self._connection: redis.Connection | None = None

    def ask(self, commands: list[Args], *, may_fail: bool = False) -> list[Any]:
        """Return the replies. With `may_fail`, an error is a reply, too."""
        until = time.monotonic() + LIMIT_S
        while time.monotonic() < until:
            with contextlib.suppress(redis.RedisError, OSError):
                return self._ask(commands, may_fail)
            self.close()
            time.sleep(0.02)
        raise AssertionError(f"no node answers {commands[0]}")

    def _ask(self, commands: list[Args], may_fail: bool) -> list[Any]:
        if self._connection is None:
            host, port = random.choice(self._addresses)
            retry = Retry(NoBackoff(), 0)
            self._connection = redis.Connection(
                host=host, port=port, protocol=2, socket_timeout=5, retry=retry
            )
        self._connection.send_packed_command(self._connection.pack_commands(commands))
        replies = []
        for _ in commands:
            try:
                replies.append(self._connection.read_response())
            except redis.ResponseError as error:
                if not may_fail:
                    raise
                replies.append(error)
        return replies

    def close(self) -> None:
        if self._connection is not None:
            self._connection.disconnect()
        self._connection = None


class FeedCampaign:
    """Writers and readers of one cluster. Each method with a `client` runs in a thread of its own."""

    def __init__(self, kills: int, timers: int) -> None:
        self._kills = kills
        self._timers = timers
        self._killed = 0
        self._is_calm = threading.Event()
        self._is_idle = threading.Event()
        self._expired: list[FeedRecord] = []

    def run(self, cluster: Cluster) -> str:
        """Return a summary. Raises AssertionError."""
        client = AnyNode(cluster)
        rules = (
            "large PREFIX k: MAXLEN 1000000 VALUES 100",
            "small PREFIX k: MAXLEN 5",
            f"timers PREFIX t: MAXLEN {self._timers} VALUES 100 EVENTS expired",
        )
        client.ask([f"CHANGEFEED CREATE {rule}".encode().split() for rule in rules])
        readers = [CopyingReader(0, b"large"), CopyingReader(0, b"small")]
        with ThreadPoolExecutor(4) as threads:

            def start(work: Callable[..., None], *args: Any) -> Any:
                def run() -> None:
                    with contextlib.closing(AnyNode(cluster)) as own:
                        work(own, *args)

                return threads.submit(run)

            try:
                writers = [start(self._write), start(self._set_timers)]
                time.sleep(0.2)  # the readers begin under load
                followers = [start(self._follow, reader) for reader in readers]
                for _ in range(self._kills):
                    self._killed += 1
                    time.sleep(random.uniform(0.1, 0.5))
                    cluster.kill_leader()
                    cluster.start()
                self._is_calm.set()
                for writer in writers:
                    writer.result()
                self._check_timers(client)
            finally:
                self._is_calm.set()
                self._is_idle.set()
            for follower in followers:
                follower.result()
        client.close()
        large, small = readers
        assert not large.gaps, "a stream with room for all records has a gap"
        assert small.gaps, "a stream of five records has no gap"
        return (
            f"{self._kills} kills; {large.records:,} records without a gap; {small.gaps:,} gaps in the small "
            f"stream; both copies equal the store; {len(self._expired):,} keys have expired once each"
        )

    def _write(self, client: AnyNode) -> None:
        while not self._is_calm.wait(0.01):
            lines = [random.choice(WRITES) for _ in range(10)]
            numbers = {"a": random.randrange(9), "b": random.randrange(9), "n": random.randrange(999)}
            commands = [line.format(**numbers).encode().split() for line in lines]
            client.ask([*commands[:5], [b"MULTI"], *commands[5:], [b"EXEC"]], may_fail=True)

    def _set_timers(self, client: AnyNode) -> None:
        """Set each key exactly once, although requests are repeated. The keys are spread over the kills."""
        script = (
            b"if redis.call('SADD', 'batches', ARGV[1]) == 1 then for n = ARGV[1], ARGV[2] - 1 do "
            b"redis.call('SET', 't:' .. n, 'value of ' .. n, 'PX', 1 + n % 997) end end"
        )
        for first in range(0, self._timers, BATCH):
            while first * self._kills > self._killed * self._timers and not self._is_calm.wait(0.02):
                pass
            client.ask([[b"EVAL", script, b"0", b"%d" % first, b"%d" % min(first + BATCH, self._timers)]])

    def _check_timers(self, client: AnyNode) -> None:
        for entries in _pages(client, b"timers", lambda: len(self._expired) >= self._timers):
            for id_, words in entries:
                record = FeedRecord.from_entry(id_, words)
                assert record is not None
                assert not self._expired or record.prev == self._expired[-1].id, "the timers have a gap"
                self._expired.append(record)
        expected = Counter((b"t:%d" % n, b"value of %d" % n) for n in range(self._timers))
        assert Counter((record.key, record.value) for record in self._expired) == expected
        assert client.ask([[b"XINFO", b"STREAM", b"timers"]])[0].count(self._timers) >= 2, (
            "records were trimmed"
        )

    def _follow(self, client: AnyNode, reader: CopyingReader) -> None:
        """Follow the feed until it is idle, and compare the copy with a new one."""
        dialogue = reader.run(block_ms=200, count=1000)
        reads = next(dialogue)
        until = float("inf")
        while True:
            replies = client.ask(reads)
            if self._is_idle.is_set() and reads[0][0] == b"XREAD" and not replies[0]:
                until = min(until, time.monotonic() + 5)  # expired keys may still await their records
                if reader.copies == _scanned(client, reader.stream):
                    return
                assert time.monotonic() < until, f"the copy from {reader.stream!r} differs from the store"
            reads = dialogue.send(replies)


def _pages(client: AnyNode, stream: bytes, is_complete: Callable[[], bool]) -> Iterator[list[Any]]:
    """Yield the entries of a stream, until it is complete and nothing follows."""
    until = time.monotonic() + LIMIT_S
    last_id = b"0-0"
    while time.monotonic() < until:
        (reply,) = client.ask([[*b"XREAD COUNT 5000 BLOCK 300 STREAMS".split(), stream, last_id]])
        if reply:
            last_id = reply[0][1][-1][0]
            yield reply[0][1]
        elif is_complete():
            return


def _scanned(client: AnyNode, stream: bytes) -> object:
    reader = CopyingReader(0, stream)
    dialogue = reader.run(block_ms=1, count=1)
    reads = next(dialogue)
    while reader.last_id is None:
        reads = dialogue.send(client.ask(reads))
    return reader.copies


def run(directory: Path, kills: int, timers: int) -> str:
    """Run a campaign on three new nodes, and return its summary. Raises AssertionError."""
    with Cluster(3, parent=directory) as cluster:
        summary = FeedCampaign(kills, timers).run(cluster)
        _check_digests(cluster)
        return f"{summary}; all nodes have one digest"


def _check_digests(cluster: Cluster) -> None:
    """Stop the nodes, replay their directories as `ironkv verify` does, and compare the digests."""
    cluster.wait_until_level(LIMIT_S)
    time.sleep(1)  # the nodes note their commit index on disk
    for node in cluster.nodes:
        node.kill()
    with contextlib.ExitStack() as stack:
        stopped = [stack.enter_context(OfflineNode(node.data_dir)) for node in cluster.nodes]
        index = min(node.committed for node in stopped)
        digests = {digest_of_keyspace(node.state(index).keyspace) for node in stopped}
    assert len(digests) == 1, digests
