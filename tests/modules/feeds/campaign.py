"""A campaign on real nodes: copies and timers, while leaders are killed.

Clients send every writing command, two readers keep copies, and `ironkv watch` prints the timers that expire.
Afterwards, the log is replayed entry by entry beside an exact copy. The running nodes, `ironkv verify` and a
restored archive must have the digests of that replay. Last, the readers continue at a cluster that was
restored to an earlier time.
"""

import contextlib
import json
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.feeds.client import FeedInfo, FeedRecord
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.state.machine.state_machine import StateMachine
from ironkv.testing import Cluster, wait_for
from tests.modules.archive.helpers import ironkv, restore, state_of
from tests.modules.feeds.copies import Args, CopyingReader, EntryByEntry
from tests.modules.feeds.trials import DATABASE, REFUSED, TRIALS, TrialWriter
from tests.support import leader_loss

TIMERS: Final = 1
CACHE: Final = 3
"""Databases of the timers, and of the keys that are evicted."""
BATCH: Final = 200
"""Timers that one script sets."""
LIMIT_S: Final = 60.0
SETTINGS: Final[dict[str, dict[str, Any]]] = {
    # By default, a restarted node may replay 30 s of work. Fifty such restarts would take most of the time.
    "snapshot": {"after_work_ms": 500},
    "limits": {"maxmemory_policy_by_db": f"{CACHE} allkeys-lru"},
}
SET_TIMERS: Final = (
    b"if redis.call('SADD', 'batches', ARGV[1]) == 1 then for n = ARGV[1], ARGV[2] - 1 do "
    b"redis.call('SET', 't:' .. n, 'value of ' .. n, 'PX', 1 + n * 7 % 2999) end end"
)
"""Script that sets each timer exactly once, although its request may be repeated."""


class AnyNode:
    """Client that sends a pipeline again, to any node, until it has replies."""

    def __init__(self, cluster: Cluster, db: int = 0) -> None:
        self._db = db
        self._addresses = cluster.addresses
        self._connection: redis.Connection | None = None

    def ask(self, commands: list[Args], *, may_fail: bool = False) -> list[Any]:
        """Return the replies. With `may_fail`, an error is a reply, too."""
        until = time.monotonic() + LIMIT_S
        while True:
            try:
                return self._ask(commands, may_fail)
            except (redis.RedisError, OSError) as error:
                if time.monotonic() > until:
                    raise AssertionError(f"no node answers {commands[0]}") from error
            self.close()
            time.sleep(0.02)

    def _ask(self, commands: list[Args], may_fail: bool) -> list[Any]:
        if self._connection is None:
            host, port = random.choice(self._addresses)
            retry = Retry(NoBackoff(), 0)
            self._connection = redis.Connection(
                host=host, port=port, db=self._db, protocol=2, socket_timeout=5, retry=retry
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


class LiveCopy:
    """A reader's copy of the keys of one rule. It can continue with another client, at another cluster."""

    def __init__(self, stream: bytes) -> None:
        self.received: list[FeedRecord] = []
        self.reader = CopyingReader(DATABASE, stream, self.received.append)
        self._dialogue = self.reader.run(block_ms=200, count=1000)
        self._reads = next(self._dialogue)

    def step(self, client: AnyNode) -> None:
        self._reads = self._dialogue.send(client.ask(self._reads))

    def catch_up(self, client: AnyNode) -> None:
        """Read until the copy equals a new one. Expired keys may await their records for a second or two."""
        until = time.monotonic() + LIMIT_S
        while True:
            self.step(client)
            if self.reader.last_id == _last_id(client, DATABASE, self.reader.stream):
                scanned = LiveCopy(self.reader.stream)
                while scanned.reader.last_id is None:
                    scanned.step(client)
                if self.reader.copies == scanned.reader.copies:
                    return
            assert time.monotonic() < until, f"the copy from {self.reader.stream!r} differs from the store"


def _last_id(client: AnyNode, db: int, stream: bytes) -> bytes:
    (listed,) = client.ask([[b"CHANGEFEED", b"LIST"]])
    return next(each.last_id for each in map(FeedInfo.from_reply, listed) if each[:2] == (stream, db))


def _lines(*lines: str) -> list[Args]:
    return [line.encode().split() for line in lines]


class FeedCampaign:
    """One campaign. Its methods raise AssertionError."""

    def __init__(self, directory: Path, kills: int, timers: int, tell: Callable[[str], None]) -> None:
        self._directory = directory
        self._kills = kills
        self._timers = timers
        self._tell = tell
        self._archive = f"file://{directory / 'archive'}"
        self._killed = 0
        self._is_calm = threading.Event()
        # FLUSHALL would delete the timers, so it is sent only once, before them.
        trials = [trial for trial in TRIALS if trial.name != "FLUSHALL"]
        self._writer = TrialWriter(random.Random(), b"w", trials, [])
        self._copies = [LiveCopy(b"feed"), LiveCopy(b"small")]
        self._digests: dict[str, tuple[int, str]] = {}
        """Index of an entry and the digest after it, by who has computed that digest."""

    def run(self) -> None:
        with Cluster(3, parent=self._directory, settings=SETTINGS) as cluster:
            self._upload(cluster)
            early_index = self._storm(cluster)
            self._collect_digests(cluster)
            self._replay(cluster)
        self._continue_after_restore(early_index)

    def _upload(self, cluster: Cluster) -> None:
        ran = ironkv("archive", self._archive, "-p", cluster.wait_for_leader().port, "--once")
        assert ran.status == 0, ran.err

    # -- the kills

    def _storm(self, cluster: Cluster) -> int:
        """Kill leaders under load, and check the readers. Return the index of an early entry."""
        with contextlib.closing(AnyNode(cluster, DATABASE)) as client, ThreadPoolExecutor(4) as threads:

            def start(db: int, work: Callable[..., None], *args: Any) -> Future[None]:
                def run() -> None:
                    with contextlib.closing(AnyNode(cluster, db)) as own:
                        work(own, *args)

                return threads.submit(run)

            client.ask(
                _lines(
                    "SELECT 0", "CHANGEFEED CREATE feed PREFIX w MAXLEN 1000 VALUES 100",
                    f"SELECT {CACHE}", "CHANGEFEED CREATE feed PREFIX w MAXLEN 1000 VALUES 100",
                    f"SELECT {TIMERS}",
                    f"CHANGEFEED CREATE timers PREFIX t: MAXLEN {2 * self._timers} VALUES 100 EVENTS expired",
                    f"SELECT {DATABASE}", "CHANGEFEED CREATE feed PREFIX w MAXLEN 1000 VALUES 100",
                    "CHANGEFEED CREATE small PREFIX w MAXLEN 5",
                )
            )  # fmt: skip
            try:
                running = [start(DATABASE, self._write)]
                wait_for(self._writer.succeeded.total, "the first trials")  # the readers begin under load
                running += [start(DATABASE, self._follow, copy) for copy in self._copies]
                client.ask([[b"FLUSHALL"]])
                early_index = state_of(cluster.wait_for_leader()).index
                with self._watching_timers(cluster, client):
                    running.append(start(TIMERS, self._set_timers))
                    self._kill_leaders(cluster, running)
                    wait_for(lambda: self._writer.rounds, "all trials are sent", LIMIT_S)
                    self._is_calm.set()
                    for future in running:
                        future.result()
            finally:
                self._is_calm.set()
            for copy in self._copies:
                copy.catch_up(client)
        large, small = (copy.reader for copy in self._copies)
        assert small.gaps, "a stream of five records has no gap"
        self._tell(
            f"both copies equal the store: {large.records:,} records and {large.gaps:,} gaps with MAXLEN "
            f"1000, {small.records:,} records and {small.gaps:,} gaps with MAXLEN 5"
        )
        succeeded = self._writer.succeeded
        rarest = min(
            sorted({trial.name for trial in TRIALS} - {REFUSED, "FLUSHALL"}), key=succeeded.__getitem__
        )
        self._tell(
            f"{succeeded.total():,} successful trials; the fewest are {succeeded[rarest]}, of {rarest}"
        )
        return early_index

    def _kill_leaders(self, cluster: Cluster, running: list[Future[None]]) -> None:
        for number in range(self._kills):
            if number % 10 == 0:
                self._evict(cluster)
            self._killed += 1
            time.sleep(random.uniform(0.1, 0.5))
            began = time.monotonic()
            way = leader_loss.way_of(number)
            leader_loss.depose(cluster.wait_for_leader(), way)
            cluster.start()
            self._tell(f"{self._killed}. {way}: all nodes are back after {time.monotonic() - began:.1f} s")
            for future in running:
                if future.done():
                    future.result()  # a failed client ends the campaign at once

    def _evict(self, cluster: Cluster) -> None:
        """Write keys that may be evicted, and lower `maxmemory` until they are gone."""
        with contextlib.closing(AnyNode(cluster, CACHE)) as client, cluster.connect_to_leader() as leader:
            client.ask(_lines("SET w1 v", "HSET w2 f v", "JSON.SET w3 $ [1]"))
            leader.call("CONFIG", "SET", "maxmemory", 1)
            wait_for(lambda: client.ask(_lines("EXISTS w1 w2 w3")) == [0], "the eviction")
            leader.call("CONFIG", "SET", "maxmemory", 0)

    def _write(self, client: AnyNode) -> None:
        while not self._is_calm.wait(0.03):
            self._writer.take(client.ask(self._writer.request(), may_fail=True))

    def _follow(self, client: AnyNode, copy: LiveCopy) -> None:
        while not self._is_calm.wait(0.03):
            copy.step(client)

    def _set_timers(self, client: AnyNode) -> None:
        """Set the timers, spread over the kills."""
        for first in range(0, self._timers, BATCH):
            while first * self._kills >= self._killed * self._timers:
                if self._is_calm.wait(0.02):
                    return  # the campaign has failed
            client.ask([[b"EVAL", SET_TIMERS, b"0", b"%d" % first, b"%d" % min(first + BATCH, self._timers)]])

    @contextlib.contextmanager
    def _watching_timers(self, cluster: Cluster, client: AnyNode) -> Iterator[None]:
        """Run `ironkv watch` at the leader during the block. It must print each timer once, and no gap."""
        output = self._directory / "timers.json"
        command = [sys.executable, "-m", "ironkv.cli", "watch", "t:", "--stream", "timers", "--json"]
        command += [
            "-n",
            str(TIMERS),
            "--count",
            str(self._timers),
            "-p",
            str(cluster.wait_for_leader().port),
        ]
        with (
            output.open("w") as file,
            subprocess.Popen(command, stdout=file, stderr=subprocess.PIPE, text=True) as watch,
        ):
            try:
                assert watch.stderr is not None
                first_line = watch.stderr.readline()
                assert first_line.startswith("reading"), first_line
                yield
                assert watch.wait(LIMIT_S) == 0, watch.stderr.read()
            finally:
                watch.kill()
        printed = [json.loads(line) for line in output.read_text().splitlines()]
        assert not [line for line in printed if "gap" in line]
        expected = Counter((f"t:{number}", f"value of {number}") for number in range(self._timers))
        assert Counter((line["key"], line["value"]) for line in printed) == expected
        assert _last_id(client, TIMERS, b"timers").decode() == printed[-1]["id"], (
            "further timers have expired"
        )
        self._tell(f"ironkv watch has printed {len(printed):,} expired keys, each once and with its value")

    # -- afterwards

    def _collect_digests(self, cluster: Cluster) -> None:
        """Get digests from the running nodes, and then from the tools. This stops the nodes."""
        self._upload(cluster)
        cluster.wait_until_level(LIMIT_S)
        for node in cluster.nodes:
            state = state_of(node)
            self._digests[f"the running {node.id}"] = state.index, state.digest.hex()
        cluster.kill_all()
        verified = ironkv("verify", *(node.data_dir for node in cluster.nodes), "--json", "-q").json
        for found in verified["directories"]:
            self._digests[f"ironkv verify of {found['node']}"] = found["committed"], found["digest"]
        restored = restore(self._archive, self._directory / "restored").json
        self._digests["the restored archive"] = restored["index"], restored["digest"]

    def _replay(self, cluster: Cluster) -> None:
        """Apply the whole log without a node. Compare the copies after each entry, and the digests."""
        machine = StateMachine()
        exact = EntryByEntry(machine.keyspace)
        digests = dict.fromkeys((index for index, _ in self._digests.values()), "")
        with contextlib.ExitStack() as stack:
            nodes = [stack.enter_context(OfflineNode(node.data_dir)) for node in cluster.nodes]
            whole = max((node for node in nodes if node.journal.first_index == 1), key=lambda node: node.last)
            for entry in whole.entries(1, max(digests)):
                machine.apply(entry)
                exact.check()
                if entry.index in digests:
                    digests[entry.index] = digest_of_keyspace(machine.keyspace).hex()
        for who, (index, digest) in self._digests.items():
            assert digest == digests[index], f"{who} has another digest at entry {index} than a replay"
        for copy in self._copies:
            for record in copy.received:
                assert record == exact.records.get((DATABASE, copy.reader.stream, record.id))
        events = Counter(event for record in exact.records.values() for event in record.events)
        assert events[b"evicted"], "nothing was evicted"
        self._tell(
            f"an exact copy equals the store after each of {machine.applied:,} entries, with "
            f"{len(exact.records):,} records; {len(self._digests)} digests of nodes, of ironkv verify and of "
            "the restored archive equal those of this replay"
        )

    def _continue_after_restore(self, index: int) -> None:
        """Require that readers notice a restore: the first without any new write, the second after one."""
        settings = {"cluster": {"name": "restored"}}
        with contextlib.closing(Cluster(1, parent=self._directory, settings=settings)) as cluster:
            ran = restore(self._archive, cluster.nodes[0].data_dir, "--at", index)
            assert ran.status == 0, ran.err
            cluster.start()
            with contextlib.closing(AnyNode(cluster, DATABASE)) as client:
                for copy in self._copies:
                    gaps = copy.reader.gaps
                    copy.catch_up(client)
                    assert copy.reader.gaps > gaps, f"the reader of {copy.reader.stream!r} misses the restore"
                    client.ask(_lines("SET written after"))
        self._tell("both readers have noticed a restore to an earlier entry, and have copied the keys again")


def run(directory: Path, kills: int, timers: int, tell: Callable[[str], None] = print) -> None:
    """Run a campaign on three new nodes. `tell` gets its progress and results. Raises AssertionError."""
    FeedCampaign(directory, kills, timers, tell).run()
