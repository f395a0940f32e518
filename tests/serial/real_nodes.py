"""The serial oracle on three real nodes, which are killed and stopped while the clients work."""

import contextlib
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

import hiredis

from ironkv.admin.client.connection import encode
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.state.tables.feature_level import LEVEL
from ironkv.testing import Cluster, Node, free_ports, wait_for
from tests.serial import replay
from tests.serial.grammar import Args
from tests.serial.operations import Operation, Outcome, Session
from tests.serial.workload import Workload
from tests.sim.checks import must
from tests.state.commands.wire import ErrorReply
from tests.support import leader_loss

CLIENTS: Final = 6
TIMEOUT_S: Final = 30.0
SETTINGS: Final = {
    "server": {"on_follower_write": "forward"},
    "raft": {"heartbeat_ms": 50, "election_timeout_ms": 500},
}
"""Settings of the nodes. A round is too short for a snapshot, so each journal keeps the whole log."""
SLOW: Final = [b"EVAL", b"for i = 1, 3e7 do end return redis.call('SET', 'own:slow', 1, 'PX', 1)", b"0"]
"""Script that outlasts its time on the event loop."""


class Tally(NamedTuple):
    operations: int
    compared: int
    unknown: int
    entries: int
    faults: int


class Connection:
    """Connection of a session. Its methods raise OSError."""

    def __init__(self, node: Node) -> None:
        host, _, port = node.address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), TIMEOUT_S)
        self._reader = hiredis.Reader(replyError=ErrorReply, notEnoughData=...)

    def send(self, commands: list[Args]) -> None:
        self._socket.sendall(b"".join(map(encode, commands)))

    def receive(self, count: int) -> list[Any]:
        replies: list[Any] = []
        while len(replies) < count:
            if (reply := self._reader.gets()) is not ...:
                replies.append(reply)
            elif data := self._socket.recv(1 << 16):
                self._reader.feed(data)
            else:
                raise ConnectionResetError("the node has closed the connection")
        return replies

    def close(self) -> None:
        self._socket.close()


class Round:
    """One new cluster with its clients, its faults and its verdict."""

    def __init__(self, seed: int, cluster: Cluster) -> None:
        self._seed = seed
        self._cluster = cluster
        self._workload = Workload(
            Random(seed), ("127.0.0.1", free_ports(1)[0]), json_share=0.15, bloom_share=0.1
        )
        self._lock = threading.Lock()
        """Lock of the workload, whose ticks then have the order of real time."""
        self._is_over = threading.Event()

    def run(self, seconds: float, redis: Path) -> Tally:
        """Let the clients work for this time, and judge their replies. Raises Violation."""
        cluster = self._cluster
        workload = self._workload
        wait_for(self._has_newest_level, "the newest feature level")
        for command in workload.preparations():
            cluster.write(*command)  # type: ignore[arg-type]
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(self._work, number) for number in range(CLIENTS)]
            try:
                faults = self._harm(time.monotonic() + seconds)
            finally:
                self._is_over.set()
            for client in clients:
                client.result()
        cluster.wait_until_level()
        wait_for(self._ends_migration, "the end of a migration")
        for node in cluster.nodes:
            wait_for(lambda node=node: self._reads_everything(node), f"all keys of {node.id}")  # type: ignore[misc]
        leader = cluster.wait_for_leader()
        facts = leader.facts()
        assert facts is not None
        cluster.kill_all()
        with OfflineNode(leader.data_dir) as stopped:
            entries = list(stopped.entries(1, facts.commit))
        assert entries[0].index == 1, "the journal has been trimmed"
        compared = replay.judge(redis, entries, workload.operations)
        unknown = sum(each.outcome is Outcome.UNKNOWN for each in workload.operations)
        return Tally(len(workload.operations), compared, unknown, len(entries), faults)

    def _has_newest_level(self) -> bool:
        with self._cluster.connect_to_leader() as client:
            return f"feature_level:{LEVEL}\\r" in repr(client.call("INFO", "everything"))

    def _harm(self, until_s: float) -> int:
        """Depose or pause one node after the other, most often the leader. Return the number of faults."""
        chance = Random(f"{self._seed} faults")
        cluster = self._cluster
        faults = 0
        while not faults or time.monotonic() < until_s:
            time.sleep(chance.uniform(0.3, 1.2))
            for node in cluster.nodes:
                must(node.process() is not None, f"{node.id} has stopped itself:\n{node.log_tail()}")
            victim = chance.choice([cluster.wait_for_leader(), chance.choice(cluster.nodes)])
            if faults and chance.random() < 0.2:
                victim.pause()
                time.sleep(chance.uniform(0.1, 1.5))
                victim.resume()
            else:
                leader_loss.depose(victim, leader_loss.way_of(faults))
                time.sleep(chance.uniform(0, 0.5))
                cluster.start()
            faults += 1
        return faults

    # -- clients

    def _work(self, number: int) -> None:
        chance = Random(f"{self._seed} client {number}")
        while not self._is_over.is_set():
            with self._lock:
                session = self._workload.session(f"client {number}")
            try:
                with contextlib.closing(
                    self._open(chance.choice(self._cluster.nodes), session)
                ) as connection:
                    while not self._is_over.wait(chance.expovariate(1 / 0.01)) and chance.random() < 0.98:
                        is_slow = chance.random() < 0.02 and not self._workload.migrates
                        with self._lock:
                            operations = self._workload.pipeline(session)
                        self._send(connection, operations, is_slow=is_slow)
            except OSError:
                self._is_over.wait(0.02)

    def _open(self, node: Node, session: Session) -> Connection:
        connection = Connection(node)
        greeting = self._workload.greeting(session)
        try:
            connection.send(greeting)
            if any(isinstance(reply, ErrorReply) for reply in connection.receive(len(greeting))):
                raise ConnectionRefusedError("the node is not ready")
        except OSError:
            connection.close()
            raise
        return connection

    def _send(self, connection: Connection, operations: list[Operation], *, is_slow: bool = False) -> bool:
        """Send a pipeline, and record its replies. Return whether all operations were carried out."""
        first = [
            [b"MULTI"],
            [b"SELECT", b"5"],
            SLOW,
            [b"SELECT", b"%d" % operations[0].session.database],
            [b"EXEC"],
        ]
        first = first if is_slow and operations[0].session.watch is None else []
        first = (
            [] if any(each.watch is not None for each in operations) else first
        )  # EXEC would end the WATCH
        connection.send([*first, *(args for each in operations for args in each.commands())])
        connection.receive(len(first))
        for operation in operations:
            replies = connection.receive(len(operation.commands()))
            with self._lock:
                self._workload.answered(operation, replies)
        return all(each.outcome is Outcome.ANSWERED for each in operations)

    def _ends_migration(self) -> bool:
        session = Session("the last writer", 0, 2)
        with contextlib.closing(self._open(self._cluster.wait_for_leader(), session)) as connection:
            operations = self._workload.last_write(session)
            return bool(operations) and self._send(connection, operations)

    def _reads_everything(self, node: Node) -> bool:
        for reads in self._workload.whole_state(node.id):
            with contextlib.closing(self._open(node, reads[0].session)) as connection:
                if not self._send(connection, reads):
                    return False
        return True


def run(seed: int, seconds: float, redis: Path) -> Tally:
    """Run one round on a new cluster. Raises Violation."""
    with Cluster(settings=SETTINGS) as cluster:  # type: ignore[arg-type]
        return Round(seed, cluster).run(seconds, redis)
