"""Faults that no client may notice: `python -m tests.chaos.unnoticed`.

One node at a time is killed, paused, cut off or restarted, so a majority always remains. Clients that never
retry work through `ironkv proxy`, and through a node that is spared for a round of faults. Any error and any
lost connection ends the run. Their history must be linearizable, which also shows that each write took effect
once.

One error is allowed, because faults may follow each other closely: a request that was under way during two
faults of leaders may be refused (`retry_limit`). Its client sends it again, so the history also shows
that it had not happened.
"""

import argparse
import asyncio
import contextlib
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, Final

import hiredis

from ironkv.admin.client.connection import ErrorReply, encode
from ironkv.request_rules.retry_limit import NOT_REPEATED
from ironkv.state.tables.feature_level import LEVEL
from ironkv.testing import wait_for
from tests.chaos import clients
from tests.chaos.hosts import FIRST, Host, Hosts, build_weather
from tests.chaos.network import Network, NotAllowed
from tests.sim.checks import Violation, must
from tests.sim.whole.history import Op
from tests.support import leader_loss
from tests.support.proxy_process import running_proxy

ROUND: Final = 10
"""Number of faults for which the same node is spared."""
ANSWER_S: Final = 60.0
CLIENTS: Final = 3
"""Number of clients with random operations, on each of the two ways."""
Address = tuple[str, int]


@dataclass
class LeaderFaults:
    """Numbers of the faults that have hit a leader. An orderly restart hands over, and is not counted."""

    begun: int = 0
    ended: int = 0


class Connection:
    """Connection on which every error is a violation, unless two faults of leaders explain it."""

    def __init__(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, faults: LeaderFaults
    ) -> None:
        self._name = name
        self._reader = reader
        self._writer = writer
        self._faults = faults
        self._parser = hiredis.Reader()

    async def ask(self, *requests: Sequence[bytes]) -> list[Any]:
        """Send a pipeline, and return its replies. Raises Violation."""
        replies: list[Any] = []
        ended_before = self._faults.ended
        self._writer.write(b"".join(map(encode, requests)))
        try:
            async with asyncio.timeout(ANSWER_S):
                while len(replies) < len(requests):
                    if (reply := self._parser.gets()) is not False:
                        replies.append(reply)
                    elif data := await self._reader.read(1 << 16):
                        self._parser.feed(data)
                    else:
                        raise ConnectionResetError("closed")
        except OSError as error:
            raise Violation(f"{self._name}: {requests}: {error!r} after {replies}") from None
        refused = [at for at, each in enumerate(replies) if isinstance(each, hiredis.ReplyError)]
        if not refused:
            return replies
        is_allowed = self._faults.begun - ended_before >= 2
        is_allowed &= all(str(NOT_REPEATED) in str(replies[at]) for at in refused)
        must(is_allowed, f"{self._name}: {requests}: {replies}")
        if requests[0][0] == b"MULTI":
            return await self.ask(*requests)
        for at in refused:
            [replies[at]] = await self.ask(requests[at])
        return replies


@contextlib.asynccontextmanager
async def connected(name: str, address: Address, faults: LeaderFaults) -> AsyncIterator[Connection]:
    reader, writer = await asyncio.open_connection(*address)
    try:
        yield Connection(name, reader, writer, faults)
    finally:
        writer.transport.abort()


class Workload:
    """Clients of all rounds, and their history."""

    def __init__(self, seed: int, pause_s: float, faults: LeaderFaults) -> None:
        self._faults = faults
        self.record = clients.Record()
        self.popped = 0
        self._chance = Random(seed)
        self._pause_s = pause_s
        self._values = count()

    async def _rest(self) -> None:
        await asyncio.sleep(self._chance.expovariate(1 / self._pause_s))

    async def operate(self, name: str, address: Address, over: asyncio.Event) -> None:
        """Send single commands, scripts, pipelines and transactions."""
        chance = self._chance
        async with connected(name, address, self._faults) as connection:
            while not over.is_set():
                kinds = chance.sample(list(clients.KINDS), chance.choice((1, 1, 3)))
                ops = [self.record.history.began(self._draw(kind)) for kind in kinds]
                requests = [clients.request_of(op) for op in ops]
                if chance.random() < 0.25:
                    *_, replies = await connection.ask([b"MULTI"], *requests, [b"EXEC"])
                else:
                    replies = await connection.ask(*requests)
                for op, reply in zip(ops, replies, strict=True):
                    op.ended, op.reply = clients.now_ms(), clients.meaning(op.kind, reply)
                await self._rest()

    async def lock(self, name: str, address: Address, over: asyncio.Event) -> None:
        """Take and release a lock that no other client uses, in pipelines whose replies are predictable.

        A request that changes nothing has no entry, unless it follows a write of the same pipeline.
        """
        key = b"lock %d" % next(self._values)
        holder = None
        async with connected(name, address, self._faults) as connection:
            while not over.is_set():
                requests = []
                expected: list[Any] = []
                for _ in range(self._chance.choice((1, 2, 5))):
                    if self._chance.random() < 0.5:
                        value = b"%d" % next(self._values)
                        requests.append([b"SET", key, value, b"NX"])
                        expected.append(None if holder else b"OK")
                        holder = holder or value
                    else:
                        requests.append([b"DEL", key])
                        expected.append(1 if holder else 0)
                        holder = None
                replies = await connection.ask(*requests, [b"GET", key])
                must(replies == [*expected, holder], f"{name}: {requests}: {replies}")
                await self._rest()

    def _draw(self, kind: str) -> Op:
        key = b"%s %d %d" % (kind.encode(), time.monotonic() // clients.EPOCH_S, self._chance.randrange(2))
        value = b"%d;" % next(self._values)
        return Op(self._chance.choice(clients.KINDS[kind]), key, value, clients.now_ms())

    async def queue(self, name: str, address: Address, over: asyncio.Event) -> None:
        """Pass numbers through a list and a stream, to consumers that are blocked most of the time."""
        jobs, stream = (b"%s %d" % (kind, next(self._values)) for kind in (b"jobs", b"stream"))

        async def consume(request: list[bytes], number_in: Callable[[Any], bytes]) -> None:
            async with connected(f"{name}, {request[0].decode()}", address, self._faults) as consumer:
                for expected in count(1):
                    number = int(number_in(*await consumer.ask(request)))
                    if number == -expected:
                        return
                    must(number == expected, f"{name}: {request} returns job {number}, not {expected}")
                    self.popped += 1

        async with connected(name, address, self._faults) as producer, asyncio.TaskGroup() as group:
            await producer.ask([b"XGROUP", b"CREATE", stream, b"g", b"0", b"MKSTREAM"])
            read = [
                b"XREADGROUP",
                b"GROUP",
                b"g",
                b"c",
                b"COUNT",
                b"1",
                b"BLOCK",
                b"0",
                b"STREAMS",
                stream,
                b">",
            ]
            group.create_task(consume([b"BLPOP", jobs, b"0"], lambda reply: reply[1]))
            group.create_task(consume(read, lambda reply: reply[0][1][0][1][1]))
            for number in count(1):
                is_last = over.is_set()
                job = b"%d" % (-number if is_last else number)
                await producer.ask([b"RPUSH", jobs, job], [b"XADD", stream, b"*", b"job", job])
                if is_last:
                    return
                await self._rest()


class Faults:
    """Faults of one node, each of which ends before the next begins."""

    def __init__(self, hosts: Hosts, seed: int) -> None:
        self._hosts = hosts
        self._chance = Random(seed)
        self._began = time.monotonic()
        self.counts: Counter[str] = Counter()
        self.of_leaders = 0
        self.costing_leaders = LeaderFaults()

    def inject(self, spared: Host) -> None:
        hosts = self._hosts
        chance = self._chance
        victim = chance.choice([host for host in hosts.members if host is not spared])
        if chance.random() < 0.75:
            if hosts.wait_for_leader() is spared:  # its clients must not notice that either
                with contextlib.suppress(ErrorReply):
                    spared.raft("TRANSFER", victim.id)
                wait_for(hosts.level, "the end of the transfer", pause=0.1)
            leader = hosts.wait_for_leader()
            victim = victim if leader is spared else leader
        leads = victim is hosts.leader()
        kinds = ["kill -9", "SIGSTOP", "partition", "partition from clients, too", "restart"]
        kind = chance.choice([*kinds, "transfer"] if leads else kinds)
        self.counts[kind] += 1
        self.of_leaders += leads
        seconds = time.monotonic() - self._began
        print(
            f"{seconds:8.2f}  {self.counts.total():3}  {kind}: {victim.id}{', which leads' * leads}",
            flush=True,
        )
        costs_leader = leads and kind not in ("restart", "transfer")
        self.costing_leaders.begun += costs_leader
        self._begin(kind, victim)
        time.sleep(chance.uniform(0.1, 2.0))
        if kind.startswith("partition"):
            hosts.network.heal()
        victim.resume()
        for host in hosts.members:
            must(host is victim or host.is_up(), f"{host.id} has stopped itself:\n{host.log_tail()}")
        wait_for(hosts.level, "all nodes level", pause=0.1)
        time.sleep(chance.uniform(0, 0.5))
        self.costing_leaders.ended += costs_leader

    def _begin(self, kind: str, victim: Host) -> None:
        network = self._hosts.network
        if kind == "kill -9":
            victim.kill()
        elif kind == "SIGSTOP":
            victim.pause()
        elif kind == "restart":
            leader_loss.depose(victim, leader_loss.SIGTERM)
        elif kind == "transfer":
            leader_loss.depose(victim, leader_loss.TRANSFER)
        else:
            for other in self._hosts.members:
                if other is not victim:
                    network.cut(victim.number, other.number)
                    network.cut(other.number, victim.number)
            if kind != "partition":
                network.cut_from_clients(victim.number)


async def _work(workload: Workload, faults: Faults, hosts: Hosts, proxy: Address, total: int) -> None:
    def start_clients(group: asyncio.TaskGroup, way: str, address: Address, over: asyncio.Event) -> None:
        for number in range(CLIENTS):
            group.create_task(workload.operate(f"client {number} of {way}", address, over))
        group.create_task(workload.queue(f"the queue at {way}", address, over))
        group.create_task(workload.lock(f"the lock at {way}", address, over))

    end = asyncio.Event()
    async with asyncio.TaskGroup() as whole_run:
        start_clients(whole_run, "the proxy", proxy, end)
        for number, first in enumerate(range(0, total, ROUND)):
            spared = hosts.members[number % FIRST]
            end_of_round = asyncio.Event()
            async with asyncio.TaskGroup() as one_round:
                start_clients(one_round, spared.id, (spared.host, spared.port), end_of_round)
                for _ in range(min(ROUND, total - first)):
                    await asyncio.to_thread(faults.inject, spared)
                end_of_round.set()
        end.set()


def _has_sessions(hosts: Hosts) -> bool:
    facts = [host.facts() for host in hosts.members]
    return all(each and each.all.get("raft_feature_level") == str(LEVEL) for each in facts)


def _run(hosts: Hosts, options: argparse.Namespace) -> None:
    """Run the faults, judge the history and print the counts. Raises Violation, also within a group."""
    faults = Faults(hosts, options.seed)
    workload = Workload(options.seed, options.pause, faults.costing_leaders)
    hosts.found()
    wait_for(hosts.level, "a cluster", pause=0.1)
    wait_for(lambda: _has_sessions(hosts), "the newest feature level")
    nodes = [(host.host, host.port) for host in hosts.members]
    with running_proxy(nodes, hosts.directory / "proxy.log") as port:
        asyncio.run(_work(workload, faults, hosts, ("127.0.0.1", port), options.faults))
    history = workload.record.history
    asyncio.run(clients.Client(0, hosts.network.addresses, workload.record, 0).read_all(history.keys()))
    history.check()
    must(not history.undecided, f"{history.undecided} keys have too many possible histories")
    kinds = ", ".join(f"{number} × {kind}" for kind, number in faults.counts.most_common())
    print(f"{faults.counts.total()} faults, {faults.of_leaders} of them at the leader: {kinds}")
    print(f"{len(history):,} operations on {history.judged:,} keys, and {workload.popped:,} blocking reads")
    print("✓ 0 errors, 0 lost connections, every operation once, linearizable")


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.unnoticed", description=__doc__)
    parser.add_argument("--faults", type=int, default=240, help="(240)")
    parser.add_argument("--pause", type=float, default=0.02, help="mean seconds between requests (0.02)")
    parser.add_argument("--seed", type=int, default=int(time.time()), help="of the faults and operations")
    options = parser.parse_args(arguments)
    os.environ["IRONKV_SERVER_ON_FOLLOWER_WRITE"] = "forward"  # overrides the mixed modes in the hosts' files
    directory = Path(tempfile.mkdtemp(prefix="ironkv-unnoticed-"))
    status = 0
    try:
        build_weather(directory)
        with Network(FIRST) as network, contextlib.closing(Hosts(FIRST, network, directory)) as hosts:
            network.enter()
            _run(hosts, options)
    except NotAllowed as error:
        print(f"NOT RUN: {error}")
        status = 77
    except BaseException:
        print(f"✗ seed {options.seed}; {directory} is kept", flush=True)
        raise
    shutil.rmtree(directory, ignore_errors=True)
    return status


if __name__ == "__main__":
    sys.exit(main())
