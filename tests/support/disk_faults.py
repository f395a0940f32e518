"""Damaged, full and slow disks of virtual nodes."""

import os
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from ironkv.raft.messages import Persist
from ironkv.storage import disk_space
from tests.support.virtual_cluster import Cluster, VirtualNode

Files = dict[str, bytes]
"""Contents of a directory by relative path."""
KEYS = 40
NO_TAIL = {"trailing_log_entries": 0, "trailing_log_bytes": 0}
TERM_AT = 6
"""Offset of the term in an entry's record."""


def files_of(path: Path) -> Files:
    return {str(file.relative_to(path)): file.read_bytes() for file in path.rglob("*") if file.is_file()}


def fill_disks(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, *, restart: bool) -> None:
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: 0)
    cluster.automatic_disk = False
    if restart:
        for name in cluster.names:
            cluster.crash(name)
        cluster.boot()
    for node in cluster.nodes.values():
        node.persistence.writer.full = True
    cluster.advance(1_500)


def free_disks(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disk_space, "free_bytes", lambda path: 1 << 40)
    cluster.automatic_disk = True
    cluster.advance(2_000)


def flip(file: Path, at: int, bit: int = 0) -> None:
    with file.open("r+b", buffering=0) as opened:
        byte = os.pread(opened.fileno(), 1, at)[0]
        os.pwrite(opened.fileno(), bytes([byte ^ 1 << bit]), at)


def flip_in(file: Path, content: bytes, offset: int = -1, bit: int = 0) -> None:
    """Flip a bit wherever a file has this content. LMDB keeps old copies of pages."""
    data = file.read_bytes()
    at = data.index(content)
    while at >= 0:
        flip(file, at + offset % len(content), bit)
        at = data.find(content, at + 1)


def records_of(node: VirtualNode, table: str) -> tuple[Path, list[tuple[bytes, bytes]]]:
    """Return the file of an LMDB table, and its records."""
    owner = node.journal if table in ("entries", "node") else node.persistence.snapshots
    with owner._env.begin(db=getattr(owner, f"_{table}")) as txn:
        return owner.path / "data.mdb", list(txn.cursor())


def fill(cluster: Cluster, prefix: str = "key") -> None:
    client = cluster.leader().client()
    for number in range(KEYS):
        client.ask(f"SET {prefix}{number} value{number}")
    cluster.advance(200)


def save(node: VirtualNode) -> object:
    client = node.client().send("SAVE")
    for _ in range(50):
        node.cluster.advance(100)
        if replies := client.take():
            return replies[0]
    raise AssertionError("SAVE has no reply")


def saved(cluster: Cluster, name: str = "node1") -> VirtualNode:
    """Start a cluster that node1 leads, and return a node whose snapshot has all keys."""
    cluster.boot().elect("node1")
    fill(cluster)
    assert save(cluster.nodes[name]) == b"OK"
    return cluster.nodes[name]


def slow_down(cluster: Cluster, sync_ms: Callable[[VirtualNode], float]) -> None:
    """Let each journal write that begins from now on take the time that `sync_ms` returns for its node."""
    cluster.automatic_disk = False
    for node in cluster.nodes.values():

        def persist(persist: Persist, node: VirtualNode = node) -> None:
            node.persist(persist)
            cluster.at(sync_ms(node), lambda: node.id in cluster.nodes and node.finish())

        node.group.wiring.persist = persist  # type: ignore[method-assign]


def simulate_disk(monkeypatch: pytest.MonkeyPatch, size: int) -> None:
    """Let each data directory be alone on a disk of `size` bytes, apart from its write-ahead log."""

    def space(path: Path) -> SimpleNamespace:
        used = sum(file.stat().st_size for file in path.glob("*/data.mdb"))
        return SimpleNamespace(f_frsize=1, f_blocks=size, f_bavail=max(size - used, 0))

    monkeypatch.setattr(disk_space, "_space", space)
