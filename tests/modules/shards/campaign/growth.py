"""From one cluster to three shards and back to two, under load, while leaders are killed.

A real Redis gets the same keys and the same acknowledged changes, and at the end every key must be equal.
Further clients work on the slots that are moving, and their history must be linearizable.
"""

import argparse
import asyncio
import contextlib
import random
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import hiredis

from ironkv.admin.client import shard_status
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.local.cluster import Sections
from ironkv.modules.shards import client as shards
from ironkv.state.slots import slot_of
from ironkv.testing import Cluster, Node, ShardedCluster
from tests.chaos import clients as chaos
from tests.modules.migration.source_server import running_source
from tests.modules.migration.workload import _CREATE, CHUNK, _ask, _command, _contents
from tests.modules.shards.campaign.router import UNKNOWN, Command, Router, ironkv, tag_of
from tests.sim.whole.history import Op
from tests.support import leader_loss

LATER_MS: Final = 4_000_000_000_000
"""Time after which all deadlines lie."""
COUNTERS: Final = 1_000
BATCH: Final = 50
LIMIT_S: Final = 600.0
CHANGES: Final[tuple[Callable[[str, int], list[Any]], ...]] = (
    lambda key, n: ["APPEND", key, n % 7],
    lambda key, n: ["INCRBY", key, 3],
    lambda key, n: ["HINCRBY", key, "visits", 1],
    lambda key, n: ["RPUSH", key, n],
    lambda key, n: ["SREM", key, n],
    lambda key, n: ["DEL", key],
    lambda key, n: ["ZINCRBY", key, "0.5", "b"],
    lambda key, n: ["XADD", key, f"{n}-*", "n", n],
    lambda key, n: ["PEXPIREAT", key, LATER_MS + 2 * n + 1],
    lambda key, n: ["PERSIST", key],
)
"""Commands that change a key of each kind of `_CREATE`, with the same result on any server."""


class Client(chaos.Client):
    """Chaos client that follows MOVED, and uses keys with these hash tags."""

    def __init__(self, number: int, ports: Sequence[int], record: chaos.Record, tags: list[bytes]) -> None:
        super().__init__(number, [""], record, number)
        self._ports = ports
        self._tags = tags
        self._port = 0
        """Port of the next connection; 0 for any."""

    def _draw(self) -> Op | None:
        op = super()._draw()
        history = self._record.history
        if op is None:
            return None
        op.key = op.key.rpartition(b" ")[0] + self._chance.choice([*self._tags])
        return (
            None
            if history.open_of(op.key) > chaos.OPEN_MAX or history.size_of(op.key) > chaos.OPS_MAX
            else op
        )

    async def _connect(self) -> bool:
        port = self._port or self._chance.choice(self._ports)
        self._port = 0
        try:
            self._streams = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            await self._turn_to_another()
        return self._streams is not None

    async def _ask(self, request: bytes) -> Any:
        while isinstance(reply := await super()._ask(request), hiredis.ReplyError) and "MOVED" in str(reply):
            await self.hang_up()
            self._port = int(str(reply).rpartition(":")[2])
            if not await self._connect():
                return hiredis.ReplyError("CLUSTERDOWN no connection")
        return reply


class Writer:
    """Changes keys in a random order, each at most once, and increments counters."""

    def __init__(self, ports: Sequence[int], keys: int, rate: int) -> None:
        self._ports = ports
        self._keys = keys
        self._rate = rate
        self.acknowledged: list[Command] = []
        self.unknown: list[Command] = []
        self.counts: dict[bytes, tuple[int, int]] = {}
        """Lowest and highest value that each counter may have."""

    def run(self, over: threading.Event) -> None:
        order = random.sample(range(self._keys), self._keys)
        with Router(self._ports) as router:
            while not over.wait(2 * BATCH / self._rate):
                numbers = [order.pop() for _ in range(min(BATCH, len(order)))]
                changes = [
                    (name, str(key).encode(), *rest)
                    for name, key, *rest in (_command(CHANGES, n) for n in numbers)
                ]
                counters = [b"counter %d" % n for n in random.sample(range(COUNTERS), BATCH)]
                replies = router.run([*(("INCR", key) for key in counters), *changes])
                for key, reply in zip(counters, replies, strict=False):
                    lowest, highest = self.counts.get(key, (0, 0))
                    assert reply is UNKNOWN or lowest < reply <= highest + 1, (key, reply, lowest, highest)
                    self.counts[key] = (lowest, highest + 1) if reply is UNKNOWN else (reply, reply)
                for change, reply in zip(changes, replies[BATCH:], strict=True):
                    (self.unknown if reply is UNKNOWN else self.acknowledged).append(change)


class Run:
    def __init__(self, clusters: Sequence[Cluster], options: argparse.Namespace) -> None:
        self._clusters = {f"shard{number}": each for number, each in enumerate(clusters, 1)}
        self._first = clusters[0]
        self._options = options
        self._began = time.monotonic()
        self._ports = [node.port for node in self._first.nodes]
        """Ports that clients may use. A cluster that is no shard yet would take any key."""
        self._tags = [tag_of(0)]
        self._over = threading.Event()
        self._kills: Counter[str] = Counter()
        self._killing = threading.Lock()
        self._record = chaos.Record()
        self._clients = [Client(number, self._ports, self._record, self._tags) for number in range(4)]
        self._writer = Writer(self._ports, options.keys, options.rate)

    def _say(self, text: str) -> None:
        print(f"{time.monotonic() - self._began:7.1f}  {text}", flush=True)

    def _leader(self) -> ClusterClient:
        return self._first.follow_leader(LIMIT_S)

    def go(self, oracle: Any) -> None:
        self._fill(oracle)
        with ThreadPoolExecutor(3) as pool:
            work = [pool.submit(self._writer.run, self._over), pool.submit(asyncio.run, self._operate())]
            work.append(pool.submit(self._kill_leaders))
            try:
                while self._kills.total() < self._options.kills and not any(each.done() for each in work):
                    self._grow_and_shrink()
            finally:
                self._over.set()
            for each in work:
                each.result()
        self._compare(oracle)
        asyncio.run(self._clients[0].read_all(self._record.history.keys()))
        history = self._record.history
        history.check()
        self._say(
            f"linearizable: {len(history):,} operations on {history.judged:,} keys, "
            f"{history.undecided} undecided; {dict(self._record.outcomes)}; kills: {dict(self._kills)}"
        )

    def _fill(self, oracle: Any) -> None:
        with Router(self._ports) as router:
            for first in range(0, self._options.keys, CHUNK):
                numbers = range(first, min(first + CHUNK, self._options.keys))
                commands = [_command(_CREATE, n) for n in numbers]
                commands += [["PEXPIREAT", f"key {n}", LATER_MS + 2 * n] for n in numbers if n % 3 == 0]
                commands += [
                    ["HPEXPIREAT", f"key {n}", LATER_MS + n, "FIELDS", 1, "name"]
                    for n in numbers
                    if n % 100 == 5
                ]
                _ask(oracle, commands)
                replies = router.run([(name, str(key).encode(), *rest) for name, key, *rest in commands])
                assert UNKNOWN not in replies, "the leader has changed while the keys were written"
        self._say(f"{self._options.keys:,} keys are in one cluster")

    def _shards(self, *words: object) -> None:
        """Run `ironkv shards`, at a node that is up when it begins."""
        with self._leader() as leader:
            leader.call("PING")
            self._say(f"ironkv shards {' '.join(map(str, words))}")
            ironkv("shards", *words, "-p", leader.access.port, "--yes")

    def _grow_and_shrink(self) -> None:
        with self._killing:
            for name in ("shard2", "shard3"):
                self._clusters[name].wait_until_level(LIMIT_S)
                # The first shard begins as a plain cluster, which has not checked its clients' requests.
                self._shards("add", self._clusters[name].nodes[0].address, "--force")
                self._ports += {node.port for node in self._clusters[name].nodes} - {*self._ports}
        self._shards("rebalance", "--quiet")
        self._shards("remove", "shard3", "--quiet")

    async def _operate(self) -> None:
        over = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            for client in self._clients:
                group.create_task(client.run(over))
            await asyncio.to_thread(self._over.wait)
            over.set()

    def _kill_leaders(self) -> None:
        """Point the clients at the moving slots, and kill leaders of the shards that a move needs."""
        due = 0.0
        with self._leader() as first:
            while not self._over.wait(0.1):
                status = shard_status.status_of(first)
                if status is None or not status.moves:
                    continue
                move = status.moves[0]
                self._tags[:] = [tag_of(each.slots[0][0]) for each in status.moves[:2]]
                if time.monotonic() < due or self._kills.total() >= self._options.kills:
                    continue
                role, name = random.choice(
                    [("source", move.source), ("target", move.target), ("first", "shard1")]
                )
                with self._killing:
                    if (leader := _replaceable_leader(self._clusters[name])) is not None:
                        way = leader_loss.way_of(self._kills.total())
                        leader_loss.depose(leader, way)
                        leader_loss.bring_back(leader)
                        self._kills[role] += 1
                        self._say(
                            f"{self._kills.total()}. {way}: {name} ({role}); move {move.id} was {move.state}"
                        )
                        due = time.monotonic() + random.uniform(0.2, 3.0)

    def _compare(self, oracle: Any) -> None:
        writer = self._writer
        keys = self._options.keys
        for each in self._clusters.values():
            each.wait_until_level(LIMIT_S)
        for first in range(0, len(writer.acknowledged), CHUNK):
            _ask(oracle, writer.acknowledged[first : first + CHUNK])
        with self._leader() as leader:
            status = shards.current_status(leader)
        assert status is not None
        assert [each.slot_count for each in status.shards] == [8192, 8192]
        unknown = {each[1]: each for each in writer.unknown}
        happened = 0
        total = 0
        extra = [*writer.counts, *self._record.history.keys()]
        for shard in status.shards:
            own = {slot for first, last in shard.slots for slot in range(first, last + 1)}
            names = [key for key in (b"key %d" % n for n in range(keys)) if slot_of(key) in own]
            with self._clusters[shard.name].wait_for_leader().connect(LIMIT_S) as client:
                for first in range(0, len(names), CHUNK):
                    some = names[first : first + CHUNK]
                    for key, ours, theirs in zip(some, _read(client, some), _read(oracle, some), strict=True):
                        if ours != theirs and key in unknown:
                            _ask(oracle, [unknown[key]])
                            happened += 1
                            assert [ours] == _read(oracle, [key]), (key, ours, theirs)
                        else:
                            assert ours == theirs, (key, ours, theirs)
                for key in (key for key in writer.counts if slot_of(key) in own):
                    (value,), (lowest, highest) = _ask(client, [["GET", key]]), writer.counts[key]
                    assert lowest <= int(value or 0) <= highest, (key, value, lowest, highest)
                size, *present = _ask(
                    client, [["DBSIZE"], *(["EXISTS", k] for k in extra if slot_of(k) in own)]
                )
                total += size - sum(present)
        assert total == oracle.call("DBSIZE")
        assert self._clusters["shard3"].write("DBSIZE") == 0
        self._say(
            f"{total:,} keys are those of Redis, and {len(writer.counts):,} counters are exact, after "
            f"{len(writer.acknowledged):,} changes; of {len(unknown)} in doubt, {happened} happened"
        )


def _read(client: Any, keys: Sequence[bytes]) -> list[Any]:
    """Return the type, the deadline and the value of each key, and the deadline of a field of each hash."""
    contents = _contents(client, keys)
    hashes = [key for key, each in zip(keys, contents, strict=True) if each[0] == "hash"]
    deadlines = dict(
        zip(hashes, _ask(client, [["HPEXPIRETIME", key, "FIELDS", 1, "name"] for key in hashes]), strict=True)
    )
    return [(*each, deadlines.get(key)) for key, each in zip(keys, contents, strict=True)]


def _replaceable_leader(cluster: Cluster) -> Node | None:
    """Return the leader if all nodes have loaded their state and follow it."""
    facts = cluster.facts()
    roles = {name: each.role for name, each in facts.items() if each is not None}
    if sorted(roles.values()) != ["follower", "follower", "leader"]:
        return None
    return cluster[max(roles, key=roles.__getitem__)]


def run(options: argparse.Namespace) -> bool:
    # The first cluster is filled before it is a shard.
    settings: Sections = {"raft": {"election_timeout_ms": 1_000}, "cluster": {"sharded": False}}
    with (
        tempfile.TemporaryDirectory(prefix="ironkv-shards-") as directory,
        running_source(Path(directory) / "redis") as redis,
        redis.connect() as oracle,
        contextlib.closing(ShardedCluster(parent=Path(directory), settings=settings)) as spares,
    ):
        clusters = [spares.spare() for _ in range(3)]
        try:
            Run(clusters, options).go(oracle)
        except BaseException:
            for node in (node for each in clusters for node in each.nodes):
                print(f"--- {node}\n{node.log_tail(15)}")
            raise
    return True
