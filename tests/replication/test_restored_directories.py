"""Nodes that start from the directories of `ironkv restore`, `recover` or `import`."""

import shutil
from collections.abc import Iterable

import pytest

from ironkv.cli.offline.create import build, founders
from ironkv.errors import FatalError
from ironkv.raft.messages import BATCH
from ironkv.state.machine import entry_codec
from ironkv.state.machine.state_machine import StateMachine
from tests.support.versions import NEW
from tests.support.virtual_cluster import WALL_MS, Cluster, Maker


def _restore(cluster: Cluster, run: str, index: int, names: Iterable[str] = ()) -> None:
    """Make directories in the folder `run`, with a state of the entry `index` in which `k` is `restored`."""
    machine = StateMachine()
    machine.keyspace.database(0).restore(b"k", b"restored", None)
    machine.keyspace.advance(int(WALL_MS))
    machine.applied = index
    nodes = {name: cluster.path / run / name for name in names or cluster.names}
    build(machine, 1, nodes, cluster.name, lambda doing, done: None, founders(nodes))


def _replace(cluster: Cluster, name: str, run: str) -> None:
    shutil.rmtree(cluster.path / name, ignore_errors=True)
    (cluster.path / run / name).rename(cluster.path / name)
    cluster.boot(name)


@pytest.mark.parametrize("index", [10, 20, 30], ids=["earlier point", "same point", "later point"])
def test_node_of_an_earlier_restore_does_not_take_over_the_next(make_cluster: Maker, index: int) -> None:
    cluster = make_cluster()
    _restore(cluster, "first", 20)
    for name in cluster.names:
        _replace(cluster, name, "first")
    client = cluster.elect("node3").client().send("SET k first")
    cluster.settle()
    assert client.take() == [b"OK"]

    _restore(cluster, "second", index)
    cluster.crash("node1")
    cluster.crash("node2")
    for name in ("node1", "node2"):
        _replace(cluster, name, "second")
        cluster.advance(2000)
    assert not cluster.nodes["node3"].leading
    client = cluster.leader().client().send("GET k")
    cluster.settle()
    assert client.take() == [b"restored"]


def test_imported_cluster_starts_at_the_newest_feature_level(make_cluster: Maker) -> None:
    """If its log began at the level of the previous version, the next version would refuse that log."""
    cluster = make_cluster()
    cluster.levels = dict.fromkeys(cluster.names, NEW)
    _restore(cluster, "run", 1)
    for name in cluster.names:
        _replace(cluster, name, "run")
    entries = cluster.elect().journal.replay()
    first = next(each for each in entries if each.kind is BATCH)
    assert entry_codec.decode(first.data)[1] == [[b"EFFECTS", [[b"FEATURE-LEVEL", NEW]]]]


def test_settings_must_name_the_restored_members(make_cluster: Maker) -> None:
    """Otherwise the operator would take a cluster of two for one of three."""
    cluster = make_cluster()
    _restore(cluster, "run", 20, ["node1", "node2"])
    with pytest.raises(FatalError, match="belongs to members"):
        _replace(cluster, "node1", "run")
