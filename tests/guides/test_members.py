"""The procedures of docs/members.md. Those about addresses are in `test_addresses`."""

import shutil

import pytest

from ironkv.testing import Cluster, wait_for
from tests.guides.by_hand import move_away, name_all_nodes, set_cluster, start_as_printed
from tests.guides.history import assert_has_all_data, votes, wait_for_vote
from tests.guides.sections import Section, shell

pytestmark = [pytest.mark.system, pytest.mark.slow]


def section(cluster: Cluster, heading: str) -> Section:
    return Section("members.md", heading, cluster.directory)


def test_replace_a_node_by_removing_it_and_adding_another(cluster: Cluster) -> None:
    cluster.nodes.pop(1).kill()
    member = cluster["node3"]
    section(cluster, "Remove a node").run("ironkv members remove", options=f"--yes -p {member.port}")
    node = cluster.newcomer("node4", member)
    values = {
        "0.0.0.0": "127.0.0.1",
        "10.0.0.4": "127.0.0.1",
        '"ironkv"': f'"{member.settings.cluster_name}"',
        "/etc/ironkv/secret": "",
        "10.0.0.1:6379": member.address,
        "6379": node.port,
        "6380": node.settings.cluster_port,
    }
    copied = "[http]\nenabled = false\n[raft]\nelection_timeout_ms = 1000\n"
    node.settings.config.write_text(section(cluster, "Add a node").block("toml", values) + copied)
    cluster.nodes.append(node)
    cluster.start()
    wait_for_vote(cluster, "node4")
    assert [*votes(cluster)] == ["node1", "node3", "node4"]
    assert_has_all_data(cluster)


def test_standby_takes_over_and_returns_to_the_first_region(cluster: Cluster) -> None:
    home = [*cluster.nodes]
    far = cluster.newcomer("node4", home[0], {"standby": True})
    cluster.nodes.append(far)
    cluster.start()
    assert votes(cluster)["node4"] == "standby"
    assert_has_all_data(cluster)
    lag = section(cluster, "Monitor the lag")
    with cluster.connect_to_leader() as client:
        assert client.pipeline([("SET", "k", "v"), lag.command("WAIT 3", {"1000": 0}).split()]) == ["OK", 3]
    assert " s behind" in lag.run("ironkv members", options=f"-p {far.port}")

    cluster.kill_all()
    printed = section(cluster, "When the first region is lost").run("ironkv recover", typed="shop2\n")
    start_as_printed(cluster, far, printed)
    assert_has_all_data(cluster)

    back = section(cluster, "Return to the first region")
    for node in home:
        assert '"failed"' in back.run("ironkv dump", {"DIR": move_away(node.data_dir)})
        set_cluster(node, name="shop2", join=far.address, standby=True)
    cluster.nodes += home
    cluster.start()
    for node in home:
        section(cluster, "Add a standby").run("ironkv members promote", options=f"{node.id} -p {far.port}")
    back.run("ironkv members transfer", options=f"-p {far.port}")
    shell(f"ironkv members remove node4 --yes -p {home[0].port}", cluster.directory)
    far.stop()
    move_away(cluster.directory / "data" / "node4-new")
    cluster.start()
    assert [*votes(cluster).values()] == ["voter", "voter", "voter", "standby"]
    assert_has_all_data(cluster)


def test_copy_a_cluster(cluster: Cluster) -> None:
    with Cluster(1, parent=cluster.directory, settings={"cluster": {"enabled": True}}) as staging:
        (copy,) = staging.nodes
        copy.kill()
        move_away(copy.data_dir)
        cluster["node1"].stop()
        shutil.copytree(cluster["node1"].data_dir, copy.data_dir)
        cluster.start()
        copy.start()
        wait_for(lambda: "members.md#copy-a-cluster" in copy.log_tail(1), "the copy waits")
        copy.stop()
        recovery = Section("repair.md", "When a majority is lost for good", staging.directory)
        start_as_printed(staging, copy, recovery.run("ironkv recover", {"node3": "node1"}, typed="shop2\n"))
        assert_has_all_data(staging)
        assert cluster.write("GET", "repaired") is None


def test_two_clusters_of_one_name(cluster: Cluster) -> None:
    repair = section(cluster, "Two clusters of one name")
    stray, *others = cluster.nodes
    cluster.kill_all()
    move_away(stray.data_dir)
    cluster.nodes[:] = [stray]
    name_all_nodes(cluster)
    cluster.found()
    cluster.write("SET", "astray", "yes")
    cluster.nodes += others
    for node in others:
        node.start()
    warning = repair.command("it belongs to another cluster")
    wait_for(lambda: any(warning in node.log_path.read_text() for node in cluster.nodes), "the warning")
    wait_for(lambda: any((facts := node.facts()) and facts.role == "leader" for node in others), "a leader")

    repair.run("ironkv doctor", options=f"-p {others[0].port}", status=2)
    stray.stop()
    repair.run("ironkv export", {"DIR": stray.data_dir})
    assert b"astray" in (cluster.directory / "other.rdb").read_bytes()
    move_away(stray.data_dir)
    set_cluster(stray, join=others[0].address)
    cluster.start()
    assert_has_all_data(cluster)


def test_nodes_that_have_lost_all_disks_wait_until_they_are_told_to_begin_anew(cluster: Cluster) -> None:
    guide = section(cluster, "Found a cluster")
    port = f"-p {cluster.nodes[0].port}"
    assert "exists already" in guide.run("ironkv members found", options=port)
    name_all_nodes(cluster)
    set_cluster(cluster["node3"], join="")
    cluster.kill_all()
    for node in cluster.nodes:
        move_away(node.data_dir)
        node.start()
    wait_for(lambda: all("waits for a cluster" in node.log_tail() for node in cluster.nodes), "they wait")
    assert "the cluster is founded" in guide.run("ironkv members found", options=port)
    assert cluster.write("DBSIZE") == 0
