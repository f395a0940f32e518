"""The commands of a local cluster leave another cluster alone, and a refused start changes nothing."""

import json
import socket
from types import SimpleNamespace

import pytest

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.admin.local.processes import port_is_free
from ironkv.cli.__main__ import main
from ironkv.cli.local.directory import ClusterDirectory
from ironkv.testing import free_ports, wait_for
from tests.support.start_script import Script
from tests.support.start_script import script as script

pytestmark = [pytest.mark.system, pytest.mark.extended]


@pytest.fixture
def first(script):
    """Return a runner for a stopped cluster, and stop its proxy afterwards."""
    yield script
    main(["cluster", "stop", "--dir", str(script.cluster.directory)])


def test_a_second_cluster_on_the_same_ports_is_not_taken_for_the_first(first, tmp_path):
    port, fail_fast_port = free_ports(2)
    assert (
        first.run("start", "--proxy-port", str(port), "--fail-fast-port", str(fail_fast_port)).returncode == 0
    )
    for node in first.nodes:
        node.kill()
    other = tmp_path / "second"
    (other / "config").mkdir(parents=True)
    for file in ClusterDirectory(first.cluster.directory).files():
        (other / "config" / file.name).write_text(file.read_text())
    second = Script(SimpleNamespace(directory=other, nodes=[]))
    wait_for(
        lambda: all(port_is_free(node.host, node.settings.cluster_port) for node in first.nodes), "free ports"
    )
    try:
        started = second.run("start")
        assert started.returncode == 0, started.stderr

        def says_to_restart():
            with Client("127.0.0.1", fail_fast_port, 60.0) as client, pytest.raises(ErrorReply) as refusal:
                client.call("SET", "k", "v")
            return "restart the proxy" in str(refusal.value)

        wait_for(says_to_restart, "the proxy has seen the second cluster")
        shown = first.run("status")
        assert (shown.returncode, shown.stdout.count("belongs to another cluster")) == (1, 3), shown.stdout
        assert json.loads(first.run("status", "--json").stdout)["leader"] is None
        assert "belongs to another cluster" in first.run("test").stderr
        with ClusterDirectory(other).open().wait_for_leader().connect() as client:
            assert client.call("DBSIZE") == 0
    finally:
        second.run("stop")


def test_a_node_that_was_started_by_hand_is_no_stranger(first):
    assert first.run("start").returncode == 0
    pid_path = first.nodes[0].pid_path
    saved = pid_path.read_bytes()
    pid_path.unlink()
    try:
        shown = first.run("status").stdout
    finally:
        pid_path.write_bytes(saved)
    assert "node1 was not started from here" in shown
    assert "another cluster" not in shown


def test_a_refused_start_changes_nothing(first):
    port, spare = free_ports(2)
    directory = ClusterDirectory(first.cluster.directory)
    assert first.run("start", "--proxy-port", str(port)).returncode == 0
    stopped = first.nodes[2]
    stopped.kill()

    def state():
        return first.pids(), directory.proxy(directory.open()).process(), directory.proxy_ports()

    def refused(*words):
        result = first.run("start", *map(str, words))
        assert result.returncode
        assert state() == before
        return result.stderr

    before = state()
    with socket.create_server(("127.0.0.1", spare)):
        assert "another with --proxy-port" in refused("--proxy-port", spare, "--forward")
        assert "another with --fail-fast-port" in refused("--fail-fast-port", spare)
    assert "another with --proxy-port" in refused("--proxy-port", stopped.port)
    with socket.create_server(("127.0.0.1", stopped.port)):
        assert "Nothing was started" in refused("--proxy-port", spare, "--forward")
    assert first.run("start", "--proxy-port", str(spare), "--fail-fast-port", str(port)).returncode == 0
