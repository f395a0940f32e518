"""The sections of docs/members.md about new addresses and copies."""

import select
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply, info
from ironkv.admin.local.cluster import node_file
from ironkv.admin.local.nodes import NodeFileSettings
from ironkv.testing import Cluster, Node, free_ports, wait_for
from tests.guides.by_hand import move_away, name_all_nodes
from tests.guides.history import SETTINGS, assert_has_all_data
from tests.guides.sections import Section, shell

pytestmark = pytest.mark.system


def configure(node: Node, members: list[tuple[str, int, int]], password: str = "") -> None:
    settings = {**SETTINGS, "cluster": {"enabled": True}, "server": {"requirepass": password}}
    node.settings.config.write_text(node_file(node.id, members, settings))
    node.settings = NodeFileSettings.read(node.settings.config)


def new_addresses(cluster: Cluster) -> list[tuple[str, int, int]]:
    ports = iter(free_ports(2 * len(cluster.nodes)))
    return [(node.id, next(ports), next(ports)) for node in cluster.nodes]


def files_of(directory: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in directory.rglob("*") if file.is_file()}


def assert_names_the_step(node: Node, options: str = "") -> None:
    wait_for(lambda: "ironkv relocate" in node.log_tail(3), "the log names the step")
    found = " ".join(shell(f"ironkv doctor -p {node.port} {options}", node.directory, status=2).split())
    assert "ironkv relocate" in found
    assert "ironkv recover" not in found
    assert "100 %" not in found


def relocate(node: Node, status: int = 0) -> str:
    section = Section("members.md", "Change all addresses", node.directory)
    return section.run("ironkv relocate", {"/etc/ironkv/node1.toml": node.settings.config}, status=status)


def test_change_all_addresses(cluster: Cluster) -> None:
    cluster.kill_all()
    assert "is missing node1, node2" in relocate(cluster["node3"], status=1)
    members = new_addresses(cluster)
    with ExitStack() as stack:
        old_ports = [
            stack.enter_context(socket.create_server(("127.0.0.1", node.settings.cluster_port)))
            for node in cluster.nodes
        ]
        for node in cluster.nodes:
            configure(node, members)
            node.start()
        assert_names_the_step(cluster["node1"])
        with cluster["node1"].connect() as client, pytest.raises(ErrorReply, match=r"^LOADING .* relocate"):
            client.call("GET", "founded")

        cluster.stop()
        for node in cluster.nodes:
            before = files_of(node.data_dir)
            relocate(node)
            changed = files_of(node.data_dir).items() - before.items()
            assert {file.name for file, _ in changed} - {"lock.mdb"} == {"relocation"}
        cluster.start()
        assert_has_all_data(cluster)
        wait_for(lambda: not [*cluster.directory.glob("data/*/relocation")], "the addresses are logged")

        # The log now suffices, although the snapshot that an empty node receives has the old addresses.
        cluster.kill_all()
        cluster["node2"].data_dir.rename(cluster.directory / "lost")
        cluster.start()
        assert_has_all_data(cluster)
        assert not select.select(old_ports, [], [], 0)[0], "an old address was dialled"


@pytest.mark.slow
def test_step_is_named_behind_a_password_and_by_a_node_that_has_stayed(cluster: Cluster) -> None:
    cluster.kill_all()
    stayed, moved, _ = cluster.nodes
    members = [(stayed.id, stayed.port, stayed.settings.cluster_port), *new_addresses(cluster)[1:]]
    configure(stayed, members)
    stayed.start()
    assert_names_the_step(stayed)
    with stayed.connect() as client:
        assert "relocate" in info(client.call("INFO", "raft"))["raft_no_leader_reason"]
    stayed.stop()
    configure(moved, members, password="secret")
    moved.start()
    assert_names_the_step(moved, "-a secret")


@pytest.mark.slow
def test_change_the_address_of_a_node(cluster: Cluster) -> None:
    section = Section("members.md", "Change the address of a node", cluster.directory)
    node = cluster["node2"]
    node.stop()
    port, cluster_port = free_ports(2)
    values = {"10.0.0.12": "127.0.0.1", "6379": port, "6380": cluster_port}
    section.run("ironkv members add", values, options=f"-p {cluster['node1'].port}")
    configure(node, [("node2", port, cluster_port)])
    cluster.start()
    assert_has_all_data(cluster)


@pytest.mark.slow
def test_nodes_are_relocated_and_started_one_after_the_other(cluster: Cluster) -> None:
    first, second, forgotten = cluster.nodes
    forgotten.kill()
    cluster.write("SET", "missed", "by one node")
    cluster.kill_all()
    members = new_addresses(cluster)
    with socket.create_server(("127.0.0.1", first.settings.cluster_port)) as old_port:
        for node in cluster.nodes:
            configure(node, members)
        relocate(first)
        for node in cluster.nodes:
            node.start()
        wait_for(lambda: "ironkv relocate" in second.log_tail(3), "the second node waits")
        wait_for(lambda: "no leader for" in first.log_tail(3), "the first node has asked for votes")
        assert not select.select([old_port], [], [], 3)[0], "an old address was dialled"
    second.stop()
    relocate(second)
    cluster.start()
    assert_has_all_data(cluster)


@pytest.mark.slow
def test_dead_member_gets_an_unused_address_and_is_removed(cluster: Cluster) -> None:
    cluster.kill_all()
    members = new_addresses(cluster)
    dead = cluster.nodes.pop(1)
    move_away(dead.data_dir)
    assert "needs no relocation" in relocate(dead, status=1)
    for node in cluster.nodes:
        configure(node, members)
        relocate(node)
    cluster.start()
    removal = Section("members.md", "Remove a node", cluster.directory)
    removal.run("ironkv members remove", options=f"--yes -p {cluster['node1'].port}")
    assert_has_all_data(cluster)


@pytest.mark.slow
@pytest.mark.parametrize("has_leader", [True, False])
def test_node_was_down_while_another_got_a_new_address(cluster: Cluster, has_leader: bool) -> None:
    stayed, moved, late = cluster.nodes
    late.kill()
    cluster.write("SET", "missed", "by one node")
    shell(f"ironkv members transfer node1 -p {stayed.port}", cluster.directory)
    port, cluster_port = free_ports(2)
    with stayed.connect(60) as client:  # the reply may be UNKNOWN, because the leader loses its majority
        client.pipeline([("RAFT", "ADD", "node2", "127.0.0.1", port, cluster_port)])
    moved.kill()
    configure(moved, [("node2", port, cluster_port)])
    moved.start()
    cluster.write("SET", "moved", "yes")
    if has_leader:
        shell(f"ironkv members transfer node2 -p {stayed.port}", cluster.directory)
    else:
        name_all_nodes(cluster)
        cluster.nodes.pop(0).kill()
        wait_for(lambda: cluster.leader() is None, "no node leads")
        relocate(late)
    cluster.start()
    assert_has_all_data(cluster)
