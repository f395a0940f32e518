"""Directories of version 0.4.0 are refused, and load once version 0.6.0 has taken a snapshot."""

from __future__ import annotations

import hashlib
import json
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import pytest

from ironkv.state.tables.feature_level import LEVEL
from ironkv.testing import TIMEOUT, Cluster, Node, surroundings, wait_for
from tests.cluster.conftest import CALM
from tests.upgrade import TOO_OLD_RECORDING, environment_of, unpack_recording

pytestmark = pytest.mark.system

REMEDY = "Run version 0.6.0 on all nodes"
REMEDY_COMMIT = "373679dc2c1c2aa57b694f669b71f578689d00d5"
"""The commit of version 0.6.0."""
SETTINGS = {**CALM, "cluster": {"name": "c"}}


def hashes_of(directory: Path) -> dict[Path, bytes]:
    """Return a hash of each file that holds the log or a snapshot."""
    files = [*directory.rglob("data.mdb"), *directory.rglob("wal")]
    return {file: hashlib.sha256(file.read_bytes()).digest() for file in files}


def call(node: Node, *command: str) -> object:
    with node.connect() as client:
        return client.call(*command)


def verified_digest(node: Node, environment: Mapping[str, str]) -> str:
    """Return the digest that the version in this environment computes for a stopped node."""
    command = [sys.executable, "-m", "ironkv.cli", "verify", "--json", node.data_dir]
    (found,) = json.loads(subprocess.check_output(command, cwd=node.data_dir, env=environment))["directories"]
    return str(found["digest"])


def test_data_of_an_older_version_loads_after_the_remedy(tmp_path: Path) -> None:
    """Node 3 is down during the remedy, so version 0.6.0 keeps writing at feature level 4."""
    recorded = unpack_recording(TOO_OLD_RECORDING, tmp_path / "recorded")
    previous = {**surroundings(), **environment_of(REMEDY_COMMIT, tmp_path)}
    cluster = Cluster(parent=tmp_path, settings=SETTINGS)
    first, second, third = cluster.nodes
    try:
        for node in cluster.nodes:
            shutil.copytree(recorded / node.id, node.data_dir, dirs_exist_ok=True)
        before = hashes_of(first.data_dir)
        first.start()
        assert first.exit_status(TIMEOUT) != 0
        assert REMEDY in first.log_tail()
        assert hashes_of(first.data_dir) == before

        for node in (first, second):
            node.environment = previous
            node.start()
        leader = cluster.wait_for_leader()
        cluster.write("SET", "before", "1")
        for node in (first, second):
            call(node, "GET", "before")
            call(node, "SAVE")
        cluster.write("HSET", "hash", "b", "2")
        assert b"raft_feature_level:4" in call(leader, "INFO", "raft")
        cluster.stop()
        assert verified_digest(leader, surroundings()) == verified_digest(leader, previous)

        shutil.rmtree(third.data_dir)  # as an empty member, it must get a snapshot instead of the old entries
        for node in cluster.nodes:
            node.environment = surroundings()
        cluster.start()
        for node in cluster.nodes:
            assert call(node, "HMGET", "hash", "a", "b") == [b"1", b"2"]
        newest = f"raft_feature_level:{LEVEL}".encode()
        wait_for(lambda: newest in cluster.write("INFO", "raft"), "all members have agreed to the level")
    finally:
        cluster.close()
