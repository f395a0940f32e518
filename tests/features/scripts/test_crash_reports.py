"""Reports of scripts that crashed a node: when nodes refuse such a script, and until when."""

from __future__ import annotations

import json

import pytest

from ironkv.errors import CommandError
from ironkv.features.scripts.crash_reporter import FILE
from ironkv.replication.peers import wire
from ironkv.state.commands.scripting.refused_scripts import check_refused, refused
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from tests.node.virtual import Cluster, Maker, VirtualNode
from tests.state.commands.local import Local

SHA = b"5ca1ab1e" * 5
REPORT = b"Segmentation fault on node1 at 2026-12-20T03:04:05.678+00:00"


def refuses(keyspace: Keyspace) -> bool:
    try:
        check_refused(keyspace, SHA)
    except CommandError as error:
        return REPORT.decode() in str(error) and f"IRONKV ALLOW-SCRIPT {SHA.decode()}" in str(error)
    return False


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    return make_cluster().boot().advance(2_000)


def follower(cluster: Cluster) -> VirtualNode:
    return next(node for node in cluster.nodes.values() if node is not cluster.leader())


def report(cluster: Cluster, to: VirtualNode, sender: str) -> None:
    cluster.post(sender, to.id, wire.script_crash(SHA, REPORT))
    cluster.deliver(sender, to.id)


def test_reported_script_is_refused_at_once_and_then_on_all_nodes(cluster: Cluster) -> None:
    told = follower(cluster)
    sender = cluster.leader().id
    report(cluster, told, sender)
    assert refuses(told.keyspace)
    assert told.keyspace.tables.refused_scripts.refused == {}, "the log does not hold it yet"
    cluster.advance(1_000)
    for node in cluster.nodes.values():
        assert node.keyspace.tables.refused_scripts.refused == {SHA: REPORT}
        assert node.keyspace.reported_scripts == {}


def test_reports_from_non_members_are_ignored(cluster: Cluster) -> None:
    report(cluster, follower(cluster), "node9")
    cluster.advance(1_000)
    assert not any(refuses(node.keyspace) for node in cluster.nodes.values())


def test_late_report_does_not_refuse_an_allowed_script(cluster: Cluster) -> None:
    client = cluster.leader().client()
    assert client.ask(f"IRONKV REFUSE-SCRIPT {SHA.decode()} why") == [b"OK"]
    assert client.ask("IRONKV REFUSED-SCRIPTS") == [[SHA, b"why"]]
    report(cluster, cluster.leader(), follower(cluster).id)
    cluster.advance(1_000)
    assert refuses(cluster.leader().keyspace)
    assert client.ask(f"IRONKV ALLOW-SCRIPT {SHA.decode().upper()}") == [b"OK"]
    cluster.advance(200)
    report(cluster, follower(cluster), cluster.leader().id)
    assert not refuses(follower(cluster).keyspace)
    cluster.advance(1_000)
    assert [refused(node.keyspace) for node in cluster.nodes.values()] == [{}, {}, {}]


def test_restarted_node_shares_its_saved_report(make_cluster: Maker) -> None:
    cluster = make_cluster()
    file = cluster.path / "node2" / FILE
    file.parent.mkdir(parents=True)
    file.write_text(json.dumps([SHA.decode(), REPORT.decode()]) + '\n["5ca1')
    cluster.boot()
    assert refuses(cluster.nodes["node2"].keyspace)
    cluster.advance(3_000)
    assert all(
        node.keyspace.tables.refused_scripts.refused == {SHA: REPORT} for node in cluster.nodes.values()
    )
    assert not file.exists()


def test_snapshots_keep_refused_and_allowed_scripts() -> None:
    local = Local()
    other = Keyspace()
    usual = slot_codec.encode_globals(local.keyspace)
    local.do(f"IRONKV REFUSE-SCRIPT {SHA.decode()} why")
    local.do(f"IRONKV REFUSE-SCRIPT {'a' * 40} how")
    local.do(f"IRONKV ALLOW-SCRIPT {'a' * 40}")
    slot_codec.decode_globals(other, slot_codec.encode_globals(local.keyspace))
    assert other.tables.refused_scripts.refused == {SHA: b"why"}
    assert other.tables.refused_scripts.allowed == {b"a" * 40: b"how"}
    slot_codec.decode_globals(other, usual)
    assert other.tables.refused_scripts.refused == other.tables.refused_scripts.allowed == {}


@pytest.mark.parametrize("line", ["IRONKV ALLOW-SCRIPT x", f"IRONKV ALLOW-SCRIPT {'a' * 40}"])
def test_allow_script_fails_for_scripts_that_are_not_refused(line: str) -> None:
    assert isinstance(Local().do(line), CommandError)
