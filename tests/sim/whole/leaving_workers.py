"""Workers that take unique jobs with blocking pops, and leave at any moment (`request_rules.pop_delivery`).

A worker closes its socket, resets it, half-closes it and reads on, or reads a job and then resets it. Some
call themselves redis-py, and leave each reply unread for a while. These are the checks:

    - No job reaches two workers, or reaches a worker and is still in its queue.
    - A job is missing only if its whole reply was written to a worker, or if the worker's proxy or node has
      itself failed before it could return the job.

For the other clients of a run, a return is a push that may happen at any later time (`noting_returns`).
"""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

import hiredis

from ironkv.features.returns.put_back import PutBack
from ironkv.state.commands.table import TABLE
from ironkv.state.tables.feature_level import RETURNED_POPS
from tests.sim.checks import must
from tests.sim.whole.callers import encode
from tests.sim.whole.history import Op
from tests.sim.whole.inspection import database_of
from tests.sim.whole.proxies import DATABASE
from tests.support.virtual_cluster import Error

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster
    from tests.sim.whole.computer import Computer
    from tests.sim.whole.proxies import Proxies

OF_PROXY: Final = b"{proxy} jobs of the proxy's workers"
OF_NODES: Final = b"{proxy} jobs of the nodes' workers"
POPS: Final = ((b"BLPOP", b"KEY", b"0.2"), (b"BRPOP", b"KEY", b"0"), (b"BLMPOP", b"0", b"1", b"KEY", b"LEFT"))
ENDS: Final = ("close", "close", "reset", "half-close", "read and reset", "half-close, read and reset")


@contextmanager
def noting_returns(cluster: Cluster) -> Iterator[None]:
    """Add each return to a list of `clients` to the history, as a write with an unknown outcome."""
    decide = PutBack._effects
    noted: set[bytes] = set()

    def effects(item: PutBack, *others: Any) -> Any:
        found = decide(item, *others)
        if found:
            cluster.tell(f"the leader puts back {found}")
            _, key, element, *_ = item.request
            if key.startswith(b"list ") and (mark := b"%d %b" % (found[-1][1], element)) not in noted:
                noted.add(mark)
                cluster.checks.history.began(Op("put back", key, element, cluster.world.now))
        return found

    with mock.patch.object(PutBack, "_effects", effects):
        yield


class LeavingWorkers:
    """The workers of a run, and their producers."""

    def __init__(self, proxies: Proxies) -> None:
        self.proxies = proxies
        self.cluster = proxies.cluster
        self.chance = proxies.cluster.knobs.chance("leaving workers")
        self.late_readers = proxies.cluster.knobs.chance("workers that read late")
        self.database = b"0" if self.cluster.mode == "redirect" else DATABASE
        self._patience_ms = self.chance.choice((10, 60, 400))
        self._jobs = 0
        self.acknowledged: set[bytes] = set()
        self._workers: list[Worker] = []

    def go_on(self) -> None:
        cluster = self.cluster
        chance = self.chance
        if not cluster.stormy:
            return
        cluster.world.after(chance.expovariate(1 / 120), self.go_on)
        running = [each for each in cluster.computers.values() if each.running]
        computer = chance.choice(running) if running and chance.random() < 0.5 else None
        key = OF_PROXY if computer is None else OF_NODES
        jobs = [b"<%b%d>" % (key[20:21], self._jobs + number) for number in range(chance.choice((1, 3, 8)))]
        self._jobs += len(jobs)
        self.proxies.accept(Producer(self, key, jobs))
        worker = Worker(self, key, computer, chance.uniform(0, self._patience_ms))
        self._workers.append(worker)
        if computer is None:
            self.proxies.accept(worker)
        else:
            self.proxies.connect_to(computer, worker)

    def check(self, leader: Computer) -> None:
        assert leader.process is not None
        keyspace = leader.process.keyspace
        database = database_of(keyspace, int(self.database))
        for key in OF_PROXY, OF_NODES:
            workers = [each for each in self._workers if each.key == key]
            left: Any = TABLE[b"LRANGE"].handler(database, [b"LRANGE", key, b"0", b"-1"], keyspace.stamp_ms)
            seen = Counter([*left, *(job for each in workers for job in each.jobs)])
            must(max(seen.values(), default=1) == 1, f"a job was delivered twice: {seen.most_common(1)}")
            written = b"".join(each.written for each in workers)
            jobs = [job for job in self.acknowledged if job[1:2] == key[20:21]]
            lost = sorted(job for job in jobs if job not in seen and job + b"\r\n" not in written)
            excused = sum(each.may_lose_job for each in workers)
            must(len(lost) <= excused or self.proxies.may_be_unknown, f"jobs are lost: {lost}")


class _Client(asyncio.Protocol):
    """A connection that selects the database, and then begins."""

    def __init__(self, workers: LeavingWorkers, key: bytes) -> None:
        self._workers = workers
        self.key = key
        self._reader = hiredis.Reader(replyError=Error, notEnoughData=...)
        self._end: Any = None
        self._setup = [[b"SELECT", workers.database]]
        """Requests before the beginning that have no reply yet."""

    def connection_made(self, transport: Any) -> None:
        self._end = transport
        transport.write(b"".join(map(encode, self._setup)))

    def data_received(self, data: bytes) -> None:
        self._workers.cluster.note(data)
        self._reader.feed(data)
        for reply in iter(self._reader.gets, ...):
            if isinstance(reply, Error):
                self._end.close()
            elif not self._setup:
                self._take(reply)
            else:
                del self._setup[0]
                if not self._setup:
                    self._begin()

    def _begin(self) -> None:
        raise NotImplementedError

    def _take(self, reply: Any) -> None:
        raise NotImplementedError


class Producer(_Client):
    """A client that pushes some jobs."""

    def __init__(self, workers: LeavingWorkers, key: bytes, jobs: list[bytes]) -> None:
        super().__init__(workers, key)
        self._jobs = jobs

    def _begin(self) -> None:
        self._end.write(encode([b"RPUSH", self.key, *self._jobs]))

    def _take(self, reply: Any) -> None:
        self._workers.acknowledged.update(self._jobs)
        self._end.close()


class Worker(_Client):
    """A client that pops one job after the other, and leaves `patience_ms` after it has begun."""

    def __init__(
        self, workers: LeavingWorkers, key: bytes, computer: Computer | None, patience_ms: float
    ) -> None:
        super().__init__(workers, key)
        self._computer = computer
        self._life = 0 if computer is None else computer.life
        self._patience_ms = patience_ms
        self._way_out = workers.chance.choice(ENDS)
        self._request = encode([key if word == b"KEY" else word for word in workers.chance.choice(POPS)])
        self._busy_ms = workers.late_readers.choice((0, 0, 2, 20, 200))
        if self._busy_ms:
            self._setup.append([b"CLIENT", b"SETINFO", b"lib-name", b"redis-py"])
        self._is_leaving = False
        self.jobs: list[bytes] = []
        self.written = bytearray()
        """All that the other side has written, even after the worker has left."""
        self.may_lose_job = False

    def _begin(self) -> None:
        cluster = self._workers.cluster
        take = self._end._take

        def note(data: bytes | None) -> None:
            self.written += data or b""
            take(data)

        self._end._take = note
        processes = [each.process for each in cluster.computers.values() if each.process is not None]
        self._is_too_early = any(each.keyspace.feature_level < RETURNED_POPS for each in processes)
        self.may_lose_job = self._is_too_early or self._computer is not None
        cluster.world.after(self._patience_ms, self._leave)
        self._ask()

    def _ask(self) -> None:
        self._end.write(self._request)
        if self._busy_ms:
            self._end.pause_reading()
            self._workers.cluster.world.after(self._busy_ms, self._end.resume_reading)

    def _take(self, reply: Any) -> None:
        if reply is not None:
            self.jobs += reply[1] if isinstance(reply[1], list) else reply[1:]
        if not self._is_leaving:
            if self._end.is_open:
                self._ask()
        elif self._way_out.endswith("read and reset"):
            self._reset()

    def _leave(self) -> None:
        self._workers.cluster.tell(f"a worker of {self.key!r} leaves: {self._way_out}")
        self._is_leaving = True
        self._watch_node()
        if not self._end.is_open:
            return
        if "close" in self._way_out:
            self._end.write_eof()
        if self._way_out == "close":
            self._end.is_open = False
        elif self._way_out == "reset":
            self._reset()
        else:  # it may wait for ever
            self._workers.cluster.world.after(600, self._reset)

    def _reset(self) -> None:
        self._end.is_open = False
        self._end.peer.reset(ConnectionResetError())

    def _watch_node(self) -> None:
        """Withdraw the excuse for a lost job once the worker's node has settled all its pops."""
        computer = self._computer
        if computer is None or computer.life != self._life or computer.process is None or self._is_too_early:
            return
        process = computer.process
        if process.stopping or process.group.address_book.is_removed:
            return
        if (
            self._end.peer.protocol.lost
            and process.group.proposals.idle
            and not process.features.pending_returns
        ):
            self.may_lose_job = False
        else:
            self._workers.cluster.world.after(20, self._watch_node)
