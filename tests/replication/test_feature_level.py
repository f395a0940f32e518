"""Mixed versions in one cluster: no member applies or skips a command that it does not know."""

import pytest

from ironkv.errors import FatalError
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.feature_level import INITIAL
from tests.support.feature_levels import held as held
from tests.support.feature_levels import hold, levels, upgrade
from tests.support.versions import NEW, OLD, as_version
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode


def mark(node: VirtualNode) -> str:
    (reply,) = node.client().ask("MARK a x")
    return str(reply)


def test_new_commands_are_rejected_until_all_nodes_are_upgraded(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    assert cluster.elect("node1").client().ask("SET a x") == [b"OK"]
    upgrade(cluster, "node2", "node3")
    leader = cluster.elect("node2")
    assert f"needs feature level {NEW}, the cluster has {OLD}: upgrade node1" in mark(leader)
    client = leader.client()
    assert "upgrade node1" in client.ask("EVAL return(redis.call('MARK','a','x')) 0")[0]
    assert "upgrade node1" in str(client.ask("MULTI", "MARK a x", "EXEC")[2])
    assert all("upgrade node1" in reply for reply in client.ask(*["MARK a x"] * 5)), "a pipeline"
    cluster.advance(500)
    assert len({slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1
    assert levels(cluster) == {OLD}
    upgrade(cluster, "node1")
    assert levels(cluster) == {NEW}
    assert mark(cluster.leader()) == "2"
    cluster.advance(500)
    assert len({slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1


def test_older_leader_rejects_new_commands_that_a_follower_forwards(make_cluster: Maker) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    assert cluster.elect("node1").client().ask("SET a x") == [b"OK"]
    upgrade(cluster, "node2")
    assert cluster.elect("node1")
    client = cluster.nodes["node2"].client()
    assert "unknown command 'MARK'" in client.ask("MARK a x")[0]
    assert "EXECABORT" in client.ask("MULTI", "SET a y", "MARK a x", "EXEC")[3]
    assert client.ask("GET a") == [b"x"]


@pytest.mark.parametrize("size", [1, 3])
def test_new_cluster_starts_at_the_newest_feature_level(make_cluster: Maker, size: int) -> None:
    cluster = make_cluster(size)
    cluster.levels = dict.fromkeys(cluster.names, NEW)
    cluster.boot()
    leader = cluster.elect()
    assert mark(leader) == "1"


@pytest.mark.parametrize(
    "requests", [["MARK a x"], ["MULTI", "MARK a x", "EXEC"], ["EVAL return(redis.call('MARK','a','x')) 0"]]
)
def test_first_write_to_a_new_cluster_waits_for_the_level(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, requests: list[str]
) -> None:
    cluster = make_cluster()
    cluster.levels = dict.fromkeys(cluster.names, NEW)
    cluster.boot()
    with monkeypatch.context() as patch:
        # The disks stall at the first write of a leader, so that it commits nothing yet.
        finish = VirtualNode.finish
        patch.setattr(VirtualNode, "finish", lambda node: not has_leader(cluster) and finish(node))
        while not has_leader(cluster):
            cluster.advance(1)
        assert cluster.leader().keyspace.feature_level < NEW
        client = cluster.leader().client()
        client.send(*requests)
    for node in cluster.nodes.values():
        node.do(node.finish)
    cluster.advance(200)
    assert client.take()[-1] in (1, [1])


def has_leader(cluster: Cluster) -> bool:
    return any(node.group.leading for node in cluster.nodes.values())


def test_interrupted_bootstrap_does_not_wait_for_a_missing_node(make_cluster: Maker) -> None:
    cluster = make_cluster()
    cluster.levels = dict.fromkeys(cluster.names, NEW)
    cluster.boot()
    while not all(node.core.last_index for node in cluster.nodes.values()):
        cluster.advance(1)
    for name in cluster.names:
        cluster.crash(name)
    cluster.boot("node1", "node2")
    assert mark(cluster.elect()) == "1"


def test_node_downgraded_below_the_feature_level_stops(make_cluster: Maker) -> None:
    cluster = make_cluster()
    cluster.levels = dict.fromkeys(cluster.names, NEW)
    cluster.boot()
    mark(cluster.elect("node1"))
    cluster.advance(500)
    cluster.crash("node3")
    cluster.levels["node3"] = OLD
    with pytest.raises(
        FatalError, match=f"uses feature level {NEW}, but this version supports {OLD}. A newer version"
    ):
        cluster.boot("node3").advance(1_000)


def test_snapshots_keep_the_feature_level() -> None:
    usual = slot_codec.encode_globals(Keyspace())
    keyspace = Keyspace()
    keyspace.feature_level = NEW
    image = slot_codec.encode_globals(keyspace)
    assert image != usual
    with as_version(NEW):
        other = Keyspace()
        slot_codec.decode_globals(other, image)
        assert other.feature_level == NEW
        slot_codec.decode_globals(other, usual)
        assert other.feature_level == INITIAL
    with pytest.raises(FatalError, match="upgrade this node"):
        slot_codec.decode_globals(Keyspace(), image)


@pytest.mark.parametrize("rule", ["-mark", "+MARK|key", "(~a +mark)"])
def test_no_acl_rule_names_a_command_before_all_nodes_know_it(make_cluster: Maker, rule: str) -> None:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    upgrade(cluster, "node2", "node3")
    client = cluster.elect("node2").client()
    assert "upgrade node1" in client.ask(f"ACL SETUSER ann {rule}")[0]
    assert client.ask("ACL SETUSER bob -get") == [b"OK"]
    upgrade(cluster, "node1")
    assert client.ask(f"ACL SETUSER ann {rule}") == [b"OK"]
    cluster.advance(500)
    assert len({slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1


# -- holding the level


def holders(cluster: Cluster) -> list[str]:
    reports = {name: node.client().ask("INFO raft")[0] for name, node in cluster.nodes.items()}
    return [name for name, report in reports.items() if b"raft_holds_feature_level:1" in report]


@pytest.mark.parametrize("last_leader", ["node1", "node3"])
def test_one_member_holds_the_level_whoever_leads(held: Cluster, last_leader: str) -> None:
    for name in ("node2", "node3", last_leader):
        leader = held.elect(name)
        held.advance(1_000)
        assert levels(held) == {OLD}
        assert "set cluster.hold_feature_level to no on node3" in mark(leader)
    assert holders(held) == ["node3"]
    hold(held, "node3", "no")
    held.advance(1_000)
    assert levels(held) == {NEW}


def test_the_level_stays_while_the_holding_member_is_down(held: Cluster) -> None:
    held.crash("node3")
    for name in ("node1", "node2"):
        held.elect(name)
        held.advance(1_000)
        assert levels(held) == {OLD}


def test_a_consent_does_not_outlive_a_restart(held: Cluster) -> None:
    """Node2 has agreed, and returns with the previous version just as the hold ends."""
    held.elect("node1")
    held.advance(1_000)
    held.crash("node2")
    held.levels["node2"] = OLD
    held.boot("node2")
    hold(held, "node3", "no")
    held.advance(1_000)
    assert levels(held) == {OLD}


def test_a_hold_stops_no_cluster_that_is_new_or_at_the_higher_level(make_cluster: Maker) -> None:
    cluster = make_cluster()
    cluster.levels = dict.fromkeys(cluster.names, NEW)
    for node in cluster.boot().nodes.values():
        node.settings.cluster.hold_feature_level = True
    assert mark(cluster.elect("node1")) == "1"
    assert mark(cluster.elect("node2")) == "2"
    assert holders(cluster) == []
