"""Workloads for a recorded disk: `python -m tests.storage.lossy.work WHAT FOLDER NODE SEED`.

Real nodes run in virtual time, one of them on the recorded disk. After each step that a client could notice,
a mark goes into the record. It has the last durable entry of NODE and the digest of the state after an entry.
"""

import asyncio
import json
import os
import random
import sys
from pathlib import Path

from ironkv.cli.offline import compact
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.raft.messages import Persist
from ironkv.state.keyspace import slot_codec
from ironkv.storage.io_thread import Done
from tests.support.recovery import TAIL, talk
from tests.support.virtual_cluster import Client, Cluster, VirtualNode


class Marks:
    """Marks in the record: each follows the writes that came before it."""

    def __init__(self, folder: Path, name: str) -> None:
        self._file = os.open(f"{folder / name}.marks", os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def mark(self, durable: int, node: VirtualNode) -> None:
        """Write a mark. `durable`: last durable entry. `node`: a node whose state is known to be correct."""
        digest = slot_codec.digest_of_keyspace(node.keyspace).hex()
        mark = {"durable": durable, "applied": node.state_machine.applied, "digest": digest}
        os.write(self._file, json.dumps(mark).encode())


def write_asynchronously(node: VirtualNode) -> None:
    """Give the node's journal a real event loop, so that small writes take the path of a real node."""
    writer = node.persistence.writer
    loop = asyncio.new_event_loop()
    writer.attach_loop(loop)
    start = writer.write

    def write(persist: Persist, done: Done) -> None:
        ended: asyncio.Future[BaseException | None] = loop.create_future()

        def end(error: BaseException | None) -> None:
            loop.call_soon_threadsafe(ended.set_result, error)

        start(persist, end)
        done(None if writer.has_written() else loop.run_until_complete(ended))

    writer.write = write  # type: ignore[method-assign]


def serve(cluster: Cluster, marks: Marks, chance: random.Random) -> None:
    """Run one node with writes, snapshots, trims and restarts."""
    for start in range(4):
        cluster.boot("node1")
        node = cluster.nodes["node1"]
        if start != 1:  # once, the journal's thread does all writes, as on a system without Linux AIO
            write_asynchronously(node)
        cluster.advance(100)
        for turn in range(12):
            talk(node.client(), chance)
            for ms in (0, 1, chance.choice((10, 150, 300))):
                cluster.advance(ms)
                marks.mark(node.core.durable_index, node)
            if turn % 5 == 4:
                node.persistence.begin()
        cluster.advance(500)
        marks.mark(node.core.durable_index, node)
        cluster.crash("node1")


def install(cluster: Cluster, marks: Marks, chance: random.Random) -> None:
    """Send a follower a snapshot twice, and let it continue."""
    leader = cluster.boot().elect("node1")
    follower = cluster.nodes["node2"]
    write_asynchronously(follower)
    for _ in range(2):
        cluster.isolate(follower.id)
        for _ in range(20):
            talk(leader.client(), chance)
            cluster.advance(5)
            marks.mark(follower.core.durable_index, leader)
        leader.persistence.begin()
        cluster.advance(2_000)
        cluster.heal(lose=True)
        for _ in range(50):
            cluster.advance(100)
            marks.mark(follower.core.durable_index, leader)
        assert follower.state_machine.applied == leader.state_machine.applied


def fold(cluster: Cluster, marks: Marks, chance: random.Random) -> None:
    """Compact the directory of a stopped node."""
    cluster.boot("node1")
    node = cluster.nodes["node1"]
    write_asynchronously(node)
    cluster.advance(100)
    client: Client = node.client()
    for _ in range(20):
        talk(client, chance)
        cluster.advance(20)
        marks.mark(node.core.durable_index, node)
    node.persistence.note_commit()
    cluster.crash("node1")
    for _ in range(2):
        with OfflineNode(cluster.path / "node1") as stopped:
            compact.compact(stopped, lambda doing, done: None)
        marks.mark(node.core.durable_index, node)


WORKS = {"serve": (serve, 1), "install": (install, 3), "fold": (fold, 1)}


def main(what: str, folder: str, name: str, seed: str) -> None:
    work, size = WORKS[what]
    cluster = Cluster(Path(folder), size, snapshot=TAIL)
    with cluster.clock.applied():
        work(cluster, Marks(Path(folder), name), random.Random(int(seed)))
        for node in cluster.nodes.values():
            node.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
