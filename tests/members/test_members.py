"""Membership changes: nodes join, leave and are replaced under load, with real processes and disks."""

import contextlib
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import ErrorReply, info, maps
from ironkv.admin.client.outcomes import Outcome, outcome_of
from ironkv.testing import Cluster, Node, free_ports, wait_for
from tests.guides.deployment import start_proxy
from tests.support.write_load import WriteLoad

pytestmark = pytest.mark.system

NO_MEMBER = "CLUSTERDOWN this node is not a member of the cluster"
NO_LEADER = "CLUSTERDOWN no leader is known"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3) as cluster:
        yield cluster


def members(node: Node) -> dict[str, dict[str, Any]]:
    with node.connect() as client:
        found = [
            {name.decode(): value for name, value in zip(each[::2], each[1::2], strict=True)}
            for each in client.call("RAFT", "MEMBERS")  # type: ignore[union-attr]
        ]
    return {each["id"].decode(): each for each in found}


def voters(node: Node) -> set[str]:
    return {name for name, each in members(node).items() if each["vote"] == b"voter"}


def order(node: Node, *words: str | int) -> None:
    """Send a RAFT command, and repeat it while it is refused or its outcome is unknown.

    Operators do the same, because the leader may change on a busy machine.
    """
    again = False

    def done() -> bool:
        nonlocal again
        try:
            with node.connect(60.0) as client:
                return client.call("RAFT", *words) == "OK"
        except ErrorReply as error:
            if again and ("is not a member" in str(error) or "is no member" in str(error)):
                return True
            if outcome_of(error) is Outcome.FINAL:
                raise
            again |= outcome_of(error) is Outcome.UNKNOWN
            return False

    wait_for(done, f"RAFT {' '.join(map(str, words))} on {node.id}")


@pytest.mark.slow
def test_cluster_grows_from_three_to_five_nodes_and_shrinks_back(cluster: Cluster) -> None:
    """Clients write meanwhile, and any node accepts the changes.

    Then all nodes restart with the members from their own logs.
    """
    first = cluster.wait_for_leader()
    follower = cluster.followers(first)[0]
    with WriteLoad.on(cluster.nodes, writers=2) as load:
        load.wait_acknowledged(20)
        for name in ("node4", "node5"):
            newcomer = cluster.newcomer(name, follower)
            newcomer.start()
            cluster.nodes.append(newcomer)
        everybody = {node.id for node in cluster.nodes}
        for node in cluster.nodes:
            wait_for(lambda node=node: voters(node) == everybody, f"five voters on {node.id}")
        order(follower, "REMOVE", first.id)  # this removes the leader, through another node
        second = cluster.wait_for_leader(other_than=first)
        leaves = next(node for node in cluster.nodes if node not in (first, second, cluster["node5"]))
        order(second, "REMOVE", leaves.id)
        load.wait_acknowledged(20)
    assert [error for error in load.errors if outcome_of(error) is Outcome.FINAL] == []
    stay = [node for node in cluster.nodes if node not in (first, leaves)]
    for node in stay:
        wait_for(lambda node=node: voters(node) == {each.id for each in stay}, f"three voters on {node.id}")
    for gone in (first, leaves):
        # A node that lags when its removal is committed never learns of it, and only misses its leader.
        wait_for(lambda gone=gone: says(gone).startswith((NO_MEMBER, NO_LEADER)), f"{gone.id} serves nothing")
        gone.stop()
    cluster.nodes = stay
    cluster.kill_all()
    cluster.start()
    assert voters(cluster.wait_for_leader()) == {each.id for each in stay}
    with cluster.connect_to_leader() as client:
        assert load.check(client) == []
        assert client.call("INCR", "count") == 1


def says(node: Node) -> str:
    """Return the node's reply to a read, or the reason why the node lets the read wait."""
    try:
        with contextlib.suppress(TimeoutError), node.connect(1.0) as client:
            return str(client.call("GET", "count"))
        with node.connect() as client:
            return info(client.call("INFO", "raft")).get("raft_no_leader_reason", "")
    except ErrorReply as error:
        return str(error)
    except OSError:
        return ""


@pytest.mark.slow
def test_node_returns_after_all_others_were_replaced() -> None:
    """The nodes that contact it are not in its log.

    The new nodes received a snapshot, and know the members from it when they restart.
    """
    settings = {"snapshot": {"trailing_log_entries": 1, "trailing_log_bytes": 0}}
    with Cluster(3, settings=settings) as cluster:
        leader = cluster.wait_for_leader()
        with leader.connect() as client:
            client.pipeline([("SET", f"key{number}", number) for number in range(100)])
        sleeper, leaves = cluster.followers(leader)
        sleeper.stop()
        before = [leader, leaves]
        cluster.nodes = [*before]
        order(leader, "SNAPSHOT")
        for name in ("node4", "node5"):
            newcomer = cluster.newcomer(name, leader)
            newcomer.start()
            cluster.nodes.append(newcomer)
            wait_for(lambda name=name: name in voters(leader), f"{name} votes")
        for node in before:
            order(cluster["node4"], "REMOVE", node.id)
            cluster.nodes.remove(node)
            node.kill()
            cluster.wait_until_level()
        cluster.write("SET", "after", "all of them")
        cluster.kill_all()
        everybody = [*cluster.nodes, sleeper]
        cluster.nodes = everybody
        cluster.start()
        assert voters(sleeper) == {node.id for node in everybody}
        assert cluster.write("GET", "after") == b"all of them"
        assert cluster.write("DBSIZE") == 101


def add_node3(cluster: Cluster) -> Node:
    """Add a third node to two founders, and write a key once it votes."""
    leader = cluster.wait_for_leader()
    newcomer = cluster.newcomer("node3", leader)
    newcomer.start()
    cluster.nodes.append(newcomer)
    wait_for(lambda: "node3" in voters(leader), "it votes")
    cluster.write("SET", "count", 1)
    return newcomer


@pytest.mark.nightly
def test_replaced_founders_do_not_found_a_second_cluster() -> None:
    """They start again with empty directories and their old files, which name no present member."""
    with Cluster(2) as cluster:
        founders = [*cluster.nodes]
        newcomer = add_node3(cluster)
        for node in founders:
            order(newcomer, "REMOVE", node.id)
            cluster.nodes.remove(node)
            node.kill()
            shutil.rmtree(node.data_dir)
        cluster.nodes += founders
        for node in founders:
            node.start()
        called = "node3 has connected, but is not a member"
        wait_for(lambda: called in founders[-1].log_tail(), "the last founder is called")
        time.sleep(3)
        for node in founders:
            assert says(node).startswith("CLUSTERDOWN")
        assert says(newcomer) == "b'1'"


def test_node_removed_while_down_causes_no_election_and_can_return(cluster: Cluster) -> None:
    """The removed node serves nothing. When it is added again, it continues with the data it has."""
    leader = cluster.wait_for_leader()
    sleeper, other = cluster.followers(leader)
    sleeper.kill()
    order(other, "REMOVE", sleeper.id)
    with pytest.raises(ErrorReply, match="is not a member"):
        order(other, "REMOVE", sleeper.id)
    cluster.nodes = [leader, other]
    term = cluster.facts()[leader.id].term  # type: ignore[union-attr]
    sleeper.start()
    wait_for(lambda: says(sleeper).startswith("CLUSTERDOWN no leader is known"), "it waits")
    wait_for(lambda: "was removed from the cluster" in sleeper.log_tail(), "its log says what may be wrong")
    for _ in range(20):
        cluster.write("INCR", "count")
    assert cluster.facts()[leader.id].term == term  # type: ignore[union-attr]
    host = sleeper.settings.host
    port = sleeper.settings.port
    order(leader, "ADD", sleeper.id, host, port, sleeper.settings.cluster_port)
    cluster.nodes.append(sleeper)
    wait_for(lambda: sleeper.id in voters(sleeper), "it votes again")
    cluster.wait_until_level()


def test_failed_join_is_reported_with_its_reason(cluster: Cluster) -> None:
    """Service managers retry after status 69, because the contacted node may return, but not after 64."""
    for number, (name, value, complaint, status) in enumerate(
        [
            ("name", "another", "that node belongs to cluster 'ironkv-throwaway', this one to 'another'", 64),
            ("join", "127.0.0.1:1", "Connection refused", 69),
        ]
    ):
        newcomer = cluster.newcomer(f"newcomer{number}", cluster.nodes[0], {name: value})
        newcomer.start()
        assert newcomer.exit_status(60.0) == status
        assert "--join 127.0.0.1:" in newcomer.log_tail()
        assert complaint in newcomer.log_tail()
        assert not newcomer.data_dir.exists()
    leader = cluster.wait_for_leader()
    with leader.connect() as client:
        client.call("CONFIG", "SET", "requirepass", "secret")
    newcomer = cluster.newcomer("newcomer", leader)
    newcomer.start()
    assert newcomer.exit_status(60.0) == 77, "it will not know the password a moment later"
    assert "Set server.requirepass to the current password" in newcomer.log_tail()


def test_node_joins_with_the_secret_whatever_the_users_are() -> None:
    secret = "the secret of this cluster"
    settings: Any = {"server": {"requirepass": "old"}, "cluster": {"enabled": True, "secret": secret}}
    with Cluster(1, settings=settings) as cluster:
        (first,) = cluster.nodes
        with first.connect() as admin:  # this connection outlives its password
            admin.call("ACL", "SETUSER", "default", "resetpass", "off")
            stranger = cluster.newcomer("stranger", first, {"secret": "the secret of another cluster"})
            stranger.start()
            assert stranger.exit_status(60.0) == 77
            assert "cluster.secret differs" in stranger.log_tail()
            # The secret is being rotated, and the member has not been restarted yet.
            rotated = {"secret": "the next secret of this cluster", "previous_secret": secret + "\n"}
            cluster.nodes.append(cluster.newcomer("node2", first, rotated))
            cluster.nodes[1].start()
            wait_for(
                lambda: [each["vote"] for each in maps(admin.call("RAFT", "MEMBERS"))] == ["voter"] * 2,
                "the new node votes",
            )


def test_node_needs_a_password_that_is_only_in_the_settings() -> None:
    secret = "the secret of this cluster"
    settings: Any = {"server": {"requirepass": "pw"}, "cluster": {"enabled": True, "secret": secret}}
    with Cluster(1, settings=settings) as cluster:
        (first,) = cluster.nodes
        careless = cluster.newcomer("careless", first)
        file = careless.settings.config
        file.write_text(file.read_text().replace('requirepass = "pw"', ""))
        careless.start()
        assert careless.exit_status(60.0) == 77
        assert "all nodes need the same server.requirepass" in careless.log_tail()
        cluster.nodes.append(cluster.newcomer("node2", first))
        cluster.nodes[1].start()
        wait_for(lambda: voters(first) == {"node1", "node2"}, "the new node votes")


def test_join_through_a_proxy_names_the_mistake(tmp_path: Path) -> None:
    secret = "the secret of this cluster"
    settings: Any = {"server": {"requirepass": "old"}, "cluster": {"enabled": True, "secret": secret}}
    with Cluster(1, settings=settings) as cluster, ExitStack() as stack:
        (first,) = cluster.nodes
        cluster.write("CONFIG", "SET", "requirepass", "new")
        [port] = free_ports(1)
        start_proxy(stack, tmp_path / "proxy.log", port, first.address)
        newcomer = cluster.newcomer("node2", first, {"join": f"127.0.0.1:{port}"})
        newcomer.start()
        assert newcomer.exit_status(60.0) == 64
        assert "is not available through the proxy" in newcomer.log_tail()


def test_node_with_a_secret_logs_in_at_a_member_that_cannot_check_it() -> None:
    settings: Any = {"server": {"requirepass": "pw"}, "cluster": {"enabled": True, "allow_insecure": True}}
    with Cluster(1, settings=settings) as cluster:
        (first,) = cluster.nodes
        cluster.nodes.append(cluster.newcomer("node2", first, {"secret": "the first secret of all"}))
        cluster.nodes[1].start()
        wait_for(lambda: voters(first) == {"node1", "node2"}, "the new node votes")


def test_join_waits_for_a_contacted_node_that_is_down(cluster: Cluster) -> None:
    """This happens when all machines start at the same time."""
    follower = cluster.followers()[0]
    follower.stop()
    newcomer = cluster.newcomer("node4", follower)
    newcomer.start()
    wait_for(lambda: "trying again" in newcomer.log_tail(), "nobody is there yet")
    follower.start()
    cluster.nodes.append(newcomer)
    cluster.wait_until_level()


def test_join_with_the_id_of_a_running_member_is_refused(cluster: Cluster) -> None:
    """A copied configuration file contains such an id. The other nodes would no longer contact the member."""
    leader = cluster.wait_for_leader()
    twin = cluster.followers(leader)[0]
    addresses = {name: each["port"] for name, each in members(leader).items()}
    newcomer = cluster.newcomer("newcomer", leader)
    file = newcomer.settings.config
    file.write_text(file.read_text().replace('id = "newcomer"', f'id = "{twin.id}"'))
    newcomer.start()
    assert newcomer.exit_status(60.0) == 64
    assert f"{twin.id} is already a member and runs at 127.0.0.1:{twin.port}" in newcomer.log_tail()
    assert {name: each["port"] for name, each in members(leader).items()} == addresses


@pytest.mark.slow
def test_config_file_may_omit_members_but_not_disable_the_cluster(cluster: Cluster) -> None:
    """The log names the members, so the file need not. But a member cannot restart as a single node."""
    follower = cluster.followers()[0]
    newcomer = cluster.newcomer("node4", follower)
    newcomer.start()
    leader = cluster.wait_for_leader()
    wait_for(lambda: "node4" in voters(leader), "it votes")
    wait_for(lambda: "node4" in voters(follower), "it is known")
    file = follower.settings.config
    text = file.read_text()
    follower.stop()
    alone = text.split("[[cluster.nodes]]")[0].replace("enabled = true", "enabled = false", 1)
    file.write_text(alone)
    follower.start()
    assert follower.exit_status(60.0) == 70
    assert (
        "belongs to members ['node1', 'node2', 'node3', 'node4'], but the settings name []"
        in follower.log_tail()
    )
    others = [each for each in text.split("[[cluster.nodes]]")[1:] if f'"{follower.id}"' not in each]
    file.write_text(
        text.replace("[[cluster.nodes]]" + others[0], "")
    )  # the omitted member is found in the log
    follower.start()
    cluster.nodes.append(newcomer)
    cluster.wait_until_level()
    assert len(voters(follower)) == 4
