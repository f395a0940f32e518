"""Durability: acknowledged writes and their expiry times survive any crash."""

import shutil
import time
from pathlib import Path

import pytest

from ironkv.testing import Cluster, Server, wait_for
from tests.profiles import scaled
from tests.support.write_load import WriteLoad

pytestmark = pytest.mark.system


def test_no_acknowledged_write_is_lost_when_all_nodes_are_killed(cluster: Cluster) -> None:
    loads = []
    for crash in range(scaled(3, in_ci=2)):
        with WriteLoad.on(cluster.nodes, writers=16, prefix=f"crash{crash}:") as load:
            load.wait_acknowledged(500)
            cluster.kill_all()
        loads.append(load)
        cluster.start()
        for node in cluster.nodes:
            with node.connect() as client:
                for earlier in loads:
                    assert earlier.check(client) == []


@pytest.mark.smoke
def test_a_restart_keeps_data_and_deadlines(cluster: Cluster) -> None:
    values = {f"key:{i}".encode(): bytes([i, 0, 13, 10]) * 50 for i in range(200)}
    with cluster.connect_to_leader() as client:
        for reply in client.pipeline([("SET", key, value) for key, value in values.items()]):
            assert reply == "OK"
        client.call("SET", "lasting", "x", "PX", 600_000)
        deadline = client.call("PEXPIRETIME", "lasting")
    cluster.stop()
    cluster.start()
    for node in cluster.nodes:
        with node.connect() as client:
            assert client.pipeline([("GET", key) for key in values]) == list(values.values())
            assert client.call("PEXPIRETIME", "lasting") == deadline
            assert client.call("DBSIZE") == len(values) + 1


def test_keys_that_expire_while_all_nodes_are_down_are_deleted(cluster: Cluster) -> None:
    cluster.write("SET", "brief", "x", "PX", 500)
    cluster.write("SET", "lasting", "x")
    cluster.kill_all()
    fallen_due = time.time() + 0.5
    wait_for(lambda: time.time() > fallen_due, "its time has come")
    cluster.start()

    def gone_everywhere() -> bool:
        for node in cluster.nodes:
            with node.connect() as client:
                if client.pipeline([("EXISTS", "brief"), ("EXISTS", "lasting")]) != [0, 1]:
                    return False
        return True

    wait_for(gone_everywhere, "brief is gone, lasting is not")


@pytest.mark.smoke
def test_single_node_keeps_acknowledged_writes_after_sigkill(tmp_path: Path) -> None:
    with Server(parent=tmp_path) as node:
        with WriteLoad.on([node], writers=16) as load:
            load.wait_acknowledged(500)
            node.kill()
        node.start()
        with node.connect() as client:
            assert load.check(client) == []
            assert client.call("SET", "goes on", "1") == "OK"


def test_follower_whose_write_ahead_log_was_cut_forms_no_majority(cluster: Cluster) -> None:
    """With the node that was down, it could elect a leader that lacks the acknowledged writes."""
    leader = cluster.wait_for_leader()
    absent, damaged = cluster.followers(leader)
    cluster.write("SET", "before", "1")
    absent.kill()
    for _ in range(20):
        cluster.write("INCR", "counter")
    cluster.kill_all()
    wal = damaged.data_dir / "journal" / "wal"
    whole = wal.read_bytes()
    absent.start()
    for content in (whole[: 64 << 10], whole[: 64 << 10].ljust(len(whole), b"\0")):
        wal.write_bytes(content)
        damaged.start()
        assert damaged.exit_status(30) == 70
        assert "Acknowledged writes may be missing" in damaged.log_tail(3)
    shutil.rmtree(damaged.data_dir)
    cluster.start()
    with damaged.connect() as client:
        assert client.call("GET", "counter") == b"20"
