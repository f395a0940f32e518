"""deploy/haproxy/haproxy.cfg, run by the real haproxy in front of three nodes."""

import re
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.testing import Cluster, free_ports, wait_for
from tests.programs import HAPROXY

pytestmark = pytest.mark.system

CONFIG = Path(__file__).resolve().parents[2] / "deploy" / "haproxy" / "haproxy.cfg"
BALANCED = {"server": {"on_follower_write": "forward"}, "http": {"enabled": True, "token": "of the console"}}


@pytest.fixture(scope="module")
def balanced(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Cluster, int]]:
    """Yield a cluster, and the port at which haproxy serves it. The file gets local addresses."""
    program = HAPROXY.require()
    tmp_path = tmp_path_factory.mktemp("balanced")
    port, stats_port = free_ports(2)
    with Cluster(parent=tmp_path, settings=BALANCED) as cluster:
        text = CONFIG.read_text().replace("bind :6379", f"bind 127.0.0.1:{port}")
        text = text.replace("check port 8379", "check")
        for number, node in enumerate(cluster.nodes, 1):
            address = f"127.0.0.1:{node.port} port {node.settings.http_port}"
            text, found = re.subn(rf"10\.0\.0\.{number}:6379", address, text)
            assert found == 2
        path = tmp_path / "haproxy.cfg"
        path.write_text(f"global\n    stats socket ipv4@127.0.0.1:{stats_port}\n{text}")
        log = (tmp_path / "haproxy.log").open("wb")
        haproxy = subprocess.Popen([program, "-db", "-f", path], stdout=log, stderr=log)
        try:
            wait_for(lambda: node_behind(port) or haproxy.poll() is not None, "haproxy serves")
            assert haproxy.poll() is None, (tmp_path / "haproxy.log").read_text()
            # Until a node has passed a check, one failed check instead of six closes its connections.
            wait_for(lambda: count_ready_nodes(stats_port) == 3, "all nodes have passed a check")
            yield cluster, port
        finally:
            haproxy.kill()
            haproxy.wait()
            log.close()
    warnings = [line for line in (tmp_path / "haproxy.log").read_text().splitlines() if "config" in line]
    assert not warnings


def count_ready_nodes(stats_port: int) -> int:
    """Return the number of nodes that have passed haproxy's last check of their readiness."""
    with socket.create_connection(("127.0.0.1", stats_port), 30.0) as stats, stats.makefile() as lines:
        stats.sendall(b"show stat\n")
        return sum(line.startswith("nodes,") and "L7OK" in line for line in lines)


def node_behind(port: int) -> str:
    """Return the id of the node to which haproxy connects a new client; empty if there is none."""
    try:
        with Client("127.0.0.1", port, 5.0) as client:
            return info(client.call("INFO", "server"))["ironkv_node_id"]
    except OSError, ErrorReply:
        return ""


@pytest.mark.slow
def test_one_address_leads_to_the_leader_and_survives_its_loss(
    balanced: tuple[Cluster, int],
) -> None:
    cluster, port = balanced
    leader = cluster.wait_for_leader()
    wait_for(lambda: node_behind(port) == leader.id, "connections go to the leader")
    with Client("127.0.0.1", port, 30.0) as client:
        assert client.call("SET", "before", "1") == "OK"

    leader.kill()

    def write() -> bool:
        try:
            with Client("127.0.0.1", port, 10.0) as client:
                return client.call("SET", "after", "2") == "OK"
        except OSError, ErrorReply:
            return False

    wait_for(write, "the same address takes writes again")
    following = cluster.wait_for_leader(other_than=leader)
    wait_for(lambda: node_behind(port) == following.id, "connections go to the next leader")
    with Client("127.0.0.1", port, 30.0) as client:
        assert client.call("MGET", "before", "after") == [b"1", b"2"]


def test_clients_of_a_former_leader_continue(balanced: tuple[Cluster, int]) -> None:
    """With `forward`, a change of leaders breaks no connection whose node still runs."""
    cluster, port = balanced
    leader = cluster.wait_for_leader()
    wait_for(lambda: node_behind(port) == leader.id, "connections go to the leader")
    with Client("127.0.0.1", port, 30.0) as client:
        assert client.call("SET", "counter", 1) == "OK"
        with leader.connect() as direct:
            direct.call("RAFT", "TRANSFER")
        following = cluster.wait_for_leader(other_than=leader)
        wait_for(lambda: node_behind(port) == following.id, "new connections go to the next leader")
        assert client.call("INCR", "counter") == 2
