"""Opens recorded data as a user would: starts nodes on it, or restores it."""

import hashlib
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ironkv.cli.__main__ import main
from tests.stability import CLUSTER_NAME, NODES
from tests.stability.contents import Call
from tests.support.virtual_cluster import WALL_MS, Cluster, Maker


def boot(make_cluster: Maker, directories: Path, now_ms: int = WALL_MS) -> Cluster:
    """Start a node from a copy of each directory in `directories`, or from that data directory itself."""
    is_single = (directories / "identity").exists()
    names = [NODES[0]] if is_single else [path.name for path in directories.iterdir() if path.name in NODES]
    cluster: Cluster = make_cluster(len(names), walls=dict.fromkeys(names, now_ms - WALL_MS))
    for name in names:
        shutil.copytree(directories if is_single else directories / name, cluster.path / name)
    return cluster.boot()


def start(make_cluster: Maker, directories: Path, now_ms: int = WALL_MS) -> Call:
    """Start nodes as `boot` does, and connect to the leader."""
    cluster = boot(make_cluster, directories, now_ms)
    client = cluster.elect().client()
    cluster.advance(2_000)  # the feature level rises in this time, and the search indexes are built
    return client.call


def restore(source: Path | str, into: Path, *options: str) -> Path:
    """Restore a backup or an archive as one node, and return the node's data directory."""
    directory = into / "restored"
    target = f"{NODES[0]}={directory}"
    arguments = [str(source), "--cluster", CLUSTER_NAME, "--same-name", "--into", target, *options]
    assert main(["restore", *arguments]) == 0
    return directory


def check(read: Callable[[Call], dict[str, Any]], call: Call, expected: dict[str, Any]) -> None:
    """Compare one key at a time, because pytest would take minutes to print a difference of all data."""
    found = read(call)
    assert sorted(found) == sorted(expected)
    assert not [name for name in expected if found[name] != expected[name]]


def hashes_of(directory: Path) -> dict[Path, bytes]:
    """Return a hash of each of LMDB's files below a directory."""
    return {file: hashlib.sha256(file.read_bytes()).digest() for file in directory.rglob("data.mdb")}
