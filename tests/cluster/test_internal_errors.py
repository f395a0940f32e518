"""An exception in guarded work makes a node exit with 75. After any other, a process asks for a restart."""

import contextlib
import socket
from pathlib import Path

import pytest

from ironkv.admin.client.connection import info
from ironkv.exit_status import TEMPORARY_FAILURE
from ironkv.testing import Cluster, Node, Server, wait_for
from tests.cluster.conftest import CALM
from tests.cluster.planted_exceptions import PlantedExceptions, pid_of
from tests.health.observers import tool, wait_until_healthy
from tests.health.sick_states import SETTINGS
from tests.web.conftest import TOKEN, get

pytestmark = pytest.mark.system


def test_an_exception_in_a_failover_is_cured_by_a_restart(tmp_path: Path) -> None:
    planted = PlantedExceptions(tmp_path, "ironkv.replication.wiring.Wiring.role_changed")
    with Cluster(parent=tmp_path, settings=CALM, environment=planted.environment) as cluster:
        cluster.write("SET", "job", "precious")
        followers = cluster.followers()
        for node in followers:
            planted.raise_once("role_changed", pid_of(node))
        leader = cluster.kill_leader()
        for node in followers:
            assert node.exit_status(30) == TEMPORARY_FAILURE
            assert "Its data directory is intact" in node.log_tail(50)
            assert "ZeroDivisionError: planted" in node.log_tail(50)
        for node in (leader, *followers):
            node.start()
        with cluster.wait_for_leader().connect() as client:
            assert client.call("GET", "job") == b"precious"


@pytest.mark.parametrize(
    "method", ["ironkv.replication.cron.Cron._timer", "ironkv.storage.journal.Journal.end"]
)
def test_a_node_does_not_run_on_without_its_timer_or_its_journal(method: str, tmp_path: Path) -> None:
    planted = PlantedExceptions(tmp_path, method)
    with Server(parent=tmp_path, environment=planted.environment) as server:
        with contextlib.suppress(OSError), server.connect() as client:
            planted.raise_once(method.rpartition(".")[2], pid_of(server))
            client.call("SET", "a", "1")
        assert server.exit_status(30) == TEMPORARY_FAILURE


@pytest.mark.parametrize(
    ("method", "error"),
    [
        ("ironkv.state.keyspace.database.Database.put", MemoryError),
        ("ironkv.state.machine.applier.Applier.apply", KeyError),
    ],
)
def test_an_entry_that_keeps_failing_leads_to_the_recipe(
    method: str, error: type[Exception], tmp_path: Path
) -> None:
    name = method.rpartition(".")[2]
    planted = PlantedExceptions(tmp_path, method, error=error)
    with Server(parent=tmp_path, environment=planted.environment) as server:
        with server.connect() as client:
            planted.raise_always(name)
            with pytest.raises(ConnectionError):
                client.call("INCR", "a")
        assert server.exit_status(30) == TEMPORARY_FAILURE
        assert "ironkv skip" in server.log_tail(1)
        planted.stop_raising(name)
        server.start()
        with server.connect() as client:
            client.call("INCR", "b")  # this entry stores the commit index, so the first one is replayed
        server.stop()
        planted.raise_always(name)
        with pytest.raises(RuntimeError, match=f"(?s)exited with status {TEMPORARY_FAILURE}.*ironkv skip"):
            server.start()


def test_a_bug_in_the_thread_of_the_snapshots_is_reported(tmp_path: Path) -> None:
    planted = PlantedExceptions(tmp_path, "ironkv.storage.snapshots.store.SnapshotStore.prune")
    with Server(parent=tmp_path, environment=planted.environment) as server:
        planted.raise_always("prune")
        with server.connect() as client:
            client.call("SET", "a", "1")
            client.call("SAVE")
        assert "ZeroDivisionError" in wait_for(lambda: first_error(server), "the node asks")


def first_error(node: Node) -> str:
    with node.connect() as client:
        return info(client.call("INFO", "stats"))["ironkv_obstacles"]


@pytest.mark.parametrize(
    ("method", "work"),
    [
        ("ironkv.features.memory.eviction.Eviction.check", "Eviction.check"),
        ("ironkv.server.loop.RequestLoop.receive", "Connection.data_received"),
        ("ironkv.replication.peers.connections.Connections._check_links", "Connections._keep_checking"),
    ],
    ids=["periodic job", "callback of a socket", "task"],
)
def test_a_node_serves_and_asks_for_a_restart(method: str, work: str, tmp_path: Path) -> None:
    planted = PlantedExceptions(tmp_path, method)
    with Cluster(parent=tmp_path, settings=SETTINGS, environment=planted.environment) as cluster:
        node = cluster.wait_for_leader()
        wait_until_healthy(node)
        planted.raise_once(method.rpartition(".")[2], pid_of(node))
        with contextlib.suppress(ConnectionError), node.connect() as client:
            client.call("PING")
        assert wait_for(lambda: first_error(node), "the node asks") == f"{work} (ZeroDivisionError)"
        cluster.write("SET", "a", "1")
        assert [get(node, path, TOKEN).status for path in ("/livez", "/readyz")] == [200, 200]
        assert tool("status", node)[0] == TEMPORARY_FAILURE


def test_a_stranger_cannot_make_a_node_ask_for_a_restart(tmp_path: Path) -> None:
    targets = (b"http://[", b"http://a:b/", b"http://a:99999/", b"//[", b"http://xn--a/", b"/\xff")
    with Cluster(1, parent=tmp_path, settings=SETTINGS) as cluster:
        [node] = cluster.nodes
        assert get(node, "/livez", TOKEN).status == 200
        for target in targets:
            with socket.create_connection((node.host, node.settings.http_port), 0.5) as stranger:
                stranger.sendall(b"GET %b HTTP/1.1\r\nHost: a\r\n\r\n" % target)
                with contextlib.suppress(OSError):
                    stranger.recv(1)
        assert get(node, "/livez", TOKEN).status == 200
        assert not first_error(node)
