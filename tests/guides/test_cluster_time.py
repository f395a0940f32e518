"""The remedy of docs/repair.md for a cluster whose time is ahead."""

import shutil
import sys
import time
from pathlib import Path

import pytest

from ironkv.admin.client.connection import ErrorReply
from ironkv.testing import Cluster, wait_for
from tests.guides import shifted_node
from tests.guides.by_hand import move_away, name_all_nodes, set_cluster, start_as_printed
from tests.guides.history import assert_has_all_data, cluster_with_history, wait_for_vote
from tests.guides.sections import Section
from tests.health.observers import Problem, texts_of, tool
from tests.web.conftest import TOKEN, get

pytestmark = pytest.mark.system

REMEDY = "ironkv recover --reset-time"


def doctor_on_clocks(cluster: Cluster) -> str:
    return texts_of(Problem("error", "clocks", ""), tool("doctor", cluster.nodes[0])[1])


def run_ahead(cluster: Cluster) -> None:
    """Set all clocks a day ahead until the key `expired` is gone, and correct them."""
    cluster.kill_all()
    for node in cluster.nodes:
        node.command = (sys.executable, "-m", shifted_node.__name__)
    cluster.start()
    cluster.write("SET", "expired", 1, "EX", 3600)
    flag = cluster.directory / shifted_node.FLAG
    flag.touch()
    wait_for(lambda: cluster.write("GET", "expired") is None, "the cluster's time follows")
    flag.unlink()


def test_the_cluster_time_is_ahead(tmp_path: Path) -> None:
    with cluster_with_history(tmp_path, {"http": {"enabled": True, "token": TOKEN}}) as cluster:
        section = Section("repair.md", "The cluster time is ahead", cluster.directory)
        run_ahead(cluster)
        wait_for(lambda: REMEDY in doctor_on_clocks(cluster), "the doctor names the remedy", pause=0.2)
        leader = cluster.wait_for_leader()
        assert "\nironkv_cluster_time_ahead_seconds 86" in get(leader, "/metrics", TOKEN).text
        in_an_hour = int(time.time()) + 3600
        with pytest.raises(ErrorReply, match=REMEDY):
            cluster.write("SET", "token", 1, "EXAT", in_an_hour)
        cluster.write("SET", "session", 1, "EX", 3600)

        followers = cluster.followers(leader)
        for node in (*followers, leader):
            node.stop()
        printed = section.run("ironkv recover", {"node1": leader.id}, typed="shop2\n")
        start_as_printed(cluster, leader, printed)
        shutil.rmtree(followers[0].data_dir)
        cluster.nodes.append(cluster.newcomer(followers[0].id, leader, {"name": "shop2"}))
        cluster.start()
        wait_for_vote(cluster, followers[0].id)

        assert_has_all_data(cluster)
        cluster.write("SET", "token", 1, "EXAT", in_an_hour)
        assert cluster.write("MGET", "token", "expired") == [b"1", None]
        assert cluster.write("TTL", "session") in range(3400, 3603)
        assert not doctor_on_clocks(cluster)


@pytest.mark.slow
def test_a_backup_from_the_time_of_the_lead_is_set_back(cluster: Cluster) -> None:
    run_ahead(cluster)
    cluster.write("SET", "session", 1, "EX", 3600)
    backup = Section("backup.md", "Take a backup", cluster.directory)
    backup.run("ironkv backup monday", options=f"-p {cluster['node1'].port}")
    cluster.kill_all()
    move_away(cluster.directory / "data")
    option = Section("repair.md", "The cluster time is ahead", cluster.directory).command("--reset")
    restore = Section("backup.md", "Restore a backup", cluster.directory)
    restore.run("ironkv restore monday", {"new": "data"}, options=option)
    name_all_nodes(cluster)
    for node in cluster.nodes:
        set_cluster(node, name="shop2")
    cluster.start()
    assert_has_all_data(cluster)
    assert cluster.write("EXPIRETIME", "session") == pytest.approx(time.time() + 3600, abs=200)
