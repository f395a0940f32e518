"""A cluster with a history: a replaced member, a trimmed journal and a failed snapshot.

Remedies that work on a new cluster have failed on such a one. Its log has addresses, the settings of node3
name no other node, no node can replay the log from its beginning, and the snapshots' files hold the remains
of a failed attempt.
"""

import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply, maps
from ironkv.admin.local.cluster import Sections
from ironkv.testing import Cluster, Node, wait_for
from tests.guides import failing_node

SETTINGS: Sections = {
    "raft": {"election_timeout_ms": 1_000},
    "snapshot": {"trailing_log_entries": 0, "trailing_log_bytes": 0},
}
COMMAND = (sys.executable, "-m", failing_node.__name__)
KEYS = {b"founded": b"1", b"replaced": b"2", b"trimmed": b"3", b"failed": b"4"}
"""The data of the cluster: one key from each stage of its history."""


@contextmanager
def cluster_with_history(parent: Path, settings: Sections | None = None) -> Iterator[Cluster]:
    """Provide the running nodes node1 to node3. Their data directories are `data/ID` in its `directory`."""
    given = settings or {}
    merged = {name: {**SETTINGS.get(name, {}), **given.get(name, {})} for name in {**SETTINGS, **given}}
    cluster = Cluster(parent=parent, settings=merged)
    for node in cluster.nodes:
        node.command = COMMAND
    with cluster:
        give_history(cluster)
        yield cluster


def give_history(cluster: Cluster, prefix: bytes = b"") -> None:
    """Age three nodes that run `COMMAND` with `SETTINGS`. A `prefix` of the keys can choose their slot."""
    cluster.write("SET", prefix + b"founded", 1)
    _replace_node3(cluster)
    cluster.write("SET", prefix + b"replaced", 2)
    _trim_journals(cluster)
    cluster.write("SET", prefix + b"trimmed", 3)
    _fail_snapshots(cluster)
    cluster.write("SET", prefix + b"failed", 4)
    cluster.wait_until_level()


def _replace_node3(cluster: Cluster) -> None:
    with cluster["node1"].connect(60) as client:
        client.call("RAFT", "REMOVE", "node3")
    old = cluster.nodes.pop()
    old.kill()
    shutil.rmtree(old.data_dir)
    new = cluster.newcomer("node3", cluster["node1"])
    new.command = COMMAND
    cluster.nodes.append(new)
    cluster.start()
    wait_for_vote(cluster, "node3")


def _trim_journals(cluster: Cluster) -> None:
    cluster.wait_until_level()
    for node in cluster.nodes:
        with node.connect() as client:
            client.call("SAVE")

    def is_trimmed(node: Node) -> bool:
        facts = node.facts()
        return facts is not None and int(facts.all["ironkv_journal_first_index"]) > 1

    wait_for(lambda: all(map(is_trimmed, cluster.nodes)), "the journals are trimmed")


def _fail_snapshots(cluster: Cluster) -> None:
    cluster.wait_until_level()
    flag = cluster.directory / failing_node.FLAG
    flag.touch()
    for node in cluster.nodes:
        with node.connect() as client, pytest.raises(ErrorReply, match="No space left"):
            client.call("SAVE")
    flag.unlink()


def votes(cluster: Cluster) -> dict[str, str]:
    """Return `voter`, `learner` or `standby` for each member, as the leader knows them."""
    return {each["id"]: each["vote"] for each in maps(cluster.write("RAFT", "MEMBERS"))}


def wait_for_vote(cluster: Cluster, node: str, vote: str = "voter") -> None:
    wait_for(lambda: votes(cluster).get(node) == vote, f"{node} is a {vote}")


def assert_has_all_data(cluster: Cluster, prefix: bytes = b"") -> None:
    """Check that the cluster accepts a write, and that each of its nodes has `KEYS`."""
    cluster.write("SET", prefix + b"repaired", "yes")
    cluster.wait_until_level()
    for node in cluster.nodes:
        with node.connect() as client:
            client.call("READONLY")
            values = client.call("MGET", *(prefix + key for key in (*KEYS, b"repaired")))
            assert values == [*KEYS.values(), b"yes"], node.id
