"""Nodes that hold different forms of an entry never both serve (`replication.divergence.skip_check`)."""

import random
import shutil
from contextlib import closing

import pytest

from ironkv.errors import FatalError
from ironkv.replication.divergence.skip_check import SkipCheck
from ironkv.storage.codec import checksum_of
from ironkv.storage.journal import Journal
from ironkv.storage.skips import Skip, read_skips, record_skip
from tests.support.virtual_cluster import Cluster, Maker

TRIMMED = {"trailing_log_entries": 0, "trailing_log_bytes": 0}


def stopped_after_a_write(cluster: Cluster, *, lagging: str = "", saving: str = "") -> Skip:
    """Write `k` twice, stop all nodes, and return the skip of the second write."""
    leader = cluster.boot().elect("node1")
    client = leader.client()
    client.ask("SET k first")
    if lagging:
        cluster.crash(lagging)
    client.ask("SET k second")
    (entry,) = leader.journal.replay(leader.journal.last_index)
    client.ask("SET later 1")
    cluster.advance(200)
    if saving:
        save(cluster, saving, entry.index)
    for name in [*cluster.nodes]:
        cluster.crash(name)
    return Skip(entry.index, entry.term, checksum_of(entry), 1)


def save(cluster: Cluster, name: str, trimmed: int) -> None:
    cluster.nodes[name].client().ask("SAVE")
    cluster.advance(5_000)
    assert cluster.nodes[name].journal.first_index > trimmed + 1


def skip_on(cluster: Cluster, skip: Skip, *names: str) -> None:
    for name in names:
        record_skip(cluster.path / name, skip)
        with closing(Journal(cluster.path / name / "journal")) as journal:
            for entry in journal.entries(skip.entry, skip.entry, 0):
                journal.replace(skip.applied(entry))


def served(cluster: Cluster, seconds: int = 3) -> dict[str, set[bytes]]:
    """Read `k` on all nodes for a while, and return the values by node. A node that stops is taken out."""
    values: dict[str, set[bytes]] = {}
    readers = []
    for _ in range(10 * seconds):
        readers += [node.client().send("GET k") for node in cluster.nodes.values()]
        try:
            cluster.advance(100)
        except FatalError:
            (stopped,) = (node for node in cluster.nodes.values() if node.faults)
            assert "different version of entry" in str(stopped.faults[0])
            cluster.crash(stopped.id)
    for reader in readers:
        for reply in reader.take():
            if isinstance(reply, bytes):
                values.setdefault(reader.node.id, set()).add(reply)
    return values


def replace(cluster: Cluster, name: str) -> None:
    shutil.rmtree(cluster.path / name)
    cluster.boot(name).advance(3_000)


@pytest.mark.sweep
@pytest.mark.extended
@pytest.mark.parametrize("odd", ["node1", "node2", "node3"])
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_node_that_was_left_out_serves_only_once_it_is_replaced(
    make_cluster: Maker, odd: str, has_snapshot: bool
) -> None:
    cluster = make_cluster(snapshot=TRIMMED)
    skip = stopped_after_a_write(cluster, saving=odd if has_snapshot else "")
    others = [name for name in cluster.names if name != odd]
    skip_on(cluster, skip, *others)
    assert served(cluster.boot(odd, others[0])) == {}, "neither form has a majority"
    assert served(cluster.boot(others[1])) == {name: {b"first"} for name in others}
    assert odd not in served(cluster.boot(odd))
    for name in others:
        save(cluster, name, skip.entry)
    replace(cluster, odd)
    cluster.elect(odd)
    assert served(cluster) == {name: {b"first"} for name in cluster.names}
    assert read_skips(cluster.path / odd) == [skip]


@pytest.mark.extended
def test_a_node_that_gets_the_entry_from_a_leader_does_not_differ(make_cluster: Maker) -> None:
    cluster = make_cluster()
    skip_on(cluster, stopped_after_a_write(cluster, lagging="node3"), "node1", "node2")
    cluster.boot().advance(2_000).crash("node3")
    cluster.boot("node3").advance(1_000).elect("node3")
    assert served(cluster) == {name: {b"first"} for name in cluster.names}


def test_a_skip_that_was_interrupted_does_not_count(make_cluster: Maker) -> None:
    cluster = make_cluster()
    skip = stopped_after_a_write(cluster)
    skip_on(cluster, skip, "node1", "node2")
    record_skip(cluster.path / "node3", skip)
    assert served(cluster.boot()) == {"node1": {b"first"}, "node2": {b"first"}}


def test_peers_that_send_no_record_are_followed(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SkipCheck, "tell", lambda self, peer: None)
    cluster = make_cluster()
    skip_on(cluster, stopped_after_a_write(cluster), *cluster.names)
    assert served(cluster.boot()) == {name: {b"first"} for name in cluster.names}


@pytest.mark.extended
@pytest.mark.parametrize("seed", range(10))
def test_only_one_form_is_served_whichever_nodes_skip_and_restart(make_cluster: Maker, seed: int) -> None:
    chance = random.Random(seed)
    cluster = make_cluster(chance.choice((3, 5)))
    skip = stopped_after_a_write(cluster, lagging=chance.choice(("", "node3")))
    skip_on(cluster, skip, *chance.sample(cluster.names, chance.randrange(1, len(cluster.names))))
    values: set[bytes] = set()
    majority = len(cluster.names) // 2 + 1
    for count in (majority, majority, majority, len(cluster.names)):
        cluster.boot(*chance.sample(cluster.names, count))
        values = values.union(*served(cluster, 2).values())
        for name in [*cluster.nodes]:
            cluster.crash(name)
        cluster.wires.clear()
    assert len(values) == 1
