"""start_cluster.sh, run as a user runs it, in a temporary directory."""

import json
import os
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import Client
from ironkv.admin.diagnosis.findings import warning
from ironkv.admin.local.nodes import Facts
from ironkv.admin.local.processes import Process, port_is_free
from ironkv.admin.local.proxy import LocalProxy, accepts_connections
from ironkv.cli.__main__ import main
from ironkv.cli.failure import Refused
from ironkv.cli.local import lifecycle, status
from ironkv.cli.local.directory import SECRET_FILE, ClusterDirectory
from ironkv.cli.online.node_queries import read_status
from ironkv.system.process_info import command_line, port_owner
from ironkv.testing import Cluster, free_ports, wait_for
from tests.cluster.conftest import CALM
from tests.support.certificates import Authority
from tests.support.ports import port_for_a_cluster
from tests.support.start_script import SCRIPT, Script
from tests.support.start_script import script as script
from tools.docs.recording import prepare_checkout

COMPREHENSIVE = SCRIPT.with_name("test_ironkv_cluster.py")
WITHOUT_A_CROWD = """
import sys, test_ironkv_cluster as program
program.CHECKS[:] = [each for each in program.CHECKS if each.run is not program.many_connections]
sys.exit(program.main([]))
"""
"""Code for `python -c`: the comprehensive check without its 1,000 connections."""


@pytest.mark.nightly
def test_only_new_clusters_get_a_generated_secret(script: Script, monkeypatch: pytest.MonkeyPatch) -> None:
    secret = script.cluster.directory / "data" / "cluster.secret"
    assert script.run("start", "node1").returncode == 1, "one of three does not lead"
    assert script.run("start").returncode == 0
    assert secret.stat().st_mode & 0o777 == 0o600
    assert len(secret.read_text().strip()) == 64
    with script.nodes[0].connect() as client:
        assert client.call("CONFIG", "GET", "cluster.secret_file")[1] == str(secret).encode()
    monkeypatch.delenv(SECRET_FILE, raising=False)
    node = (
        ClusterDirectory(script.cluster.directory).open().nodes[0]
    )  # as test_ironkv_cluster.py restarts nodes
    node.stop()
    node.start()
    wait_for(lambda: (facts := node.facts()) is not None and facts.all["raft_leader"], "it is let in")
    node.stop()
    assert SECRET_FILE not in os.environ, "nodes that are started later have other secrets"

    assert script.run("stop").returncode == 0
    secret.unlink()
    assert script.run("restart", "node1").returncode == 1
    assert script.run("start").returncode == 0, "a cluster without a secret goes on without"
    assert not secret.exists()


@pytest.mark.system
def test_nodes_keep_the_generated_secret_beside_a_node_elsewhere(script: Script) -> None:
    assert script.run("start").returncode == 0
    leader = script.cluster.wait_for_leader()
    here, elsewhere = (node for node in script.nodes if node is not leader)
    elsewhere.settings.config.unlink()  # the files of the others still name this node
    assert script.run("restart", here.id).returncode == 0
    with here.connect() as client:
        assert client.call("CONFIG", "GET", "cluster.secret_file")[1].endswith(b"cluster.secret")


@pytest.mark.system
def test_a_leader_without_a_file_is_named(script: Script) -> None:
    script.cluster.start()
    leader = script.cluster.wait_for_leader()
    leader.settings.config.unlink()
    here = next(node for node in script.nodes if node is not leader)
    began = time.monotonic()
    assert f"! {leader.id} leads, but has no settings file" in script.run("restart", here.id).stdout
    assert time.monotonic() - began < lifecycle.START_TIMEOUT


@pytest.mark.smoke
def test_start_status_test_logs_and_stop_work(script: Script) -> None:
    assert script.run("status").returncode == 1
    assert script.run("test").returncode == 1

    started = script.run("start")
    assert started.returncode == 0, started
    assert started.stdout.count("✅ RUNNING") == started.stdout.count("✅ LISTENING") == 3
    assert started.stdout.count("👑 LEADER") == 1
    assert started.stdout.count("📋 FOLLOWER") == 2
    pids = script.pids()
    assert None not in pids

    again = script.run("start")
    assert again.returncode == 0, again
    assert script.pids() == pids, "a second start starts nothing"

    checked = script.run("test")
    assert checked.returncode == 0, checked
    assert "(100 %)" in checked.stdout

    shown = script.run("logs", "node1")
    assert shown.returncode == 0
    assert shown.stdout.strip()

    for node in script.nodes:
        with node.connect() as client:
            client.call("CONFIG", "SET", "maxmemory", 1)
    sick = script.run("status")
    assert (sick.returncode, sick.stdout.count("✅ RUNNING")) == (1, 3)
    assert "refuses commands that add data: maxmemory" in sick.stdout
    assert "✓" not in sick.stdout

    assert script.run("stop").returncode == 0
    assert script.pids() == [None, None, None]
    stopped = script.run("status")
    assert stopped.returncode == 1
    assert stopped.stdout.count("❌ STOPPED") == 3
    assert script.run("stop").returncode == 0, "nothing to stop is no error"


@pytest.mark.system
def test_the_cluster_of_the_checkout_has_a_proxy_and_rejecting_followers(tmp_path: Path) -> None:
    port = port_for_a_cluster()  # it stands for 6379
    prepare_checkout(tmp_path, port)
    environment = {**os.environ, "IRONKV_START_DIR": str(tmp_path), "IRONKV_START_PYTHON": sys.executable}
    environment["IRONKV_RAFT_ELECTION_TIMEOUT_MS"] = "3000"  # a busy machine must not cause an election
    try:
        shown = subprocess.run([SCRIPT, "start"], env=environment, capture_output=True, text=True, check=True)
        assert f"port {port + 6}, fail-fast port {port + 7}" in shown.stdout
        assert shown.stdout.endswith(
            f"replaces the one with 6379 in the guides: redis://127.0.0.1:{port + 6}\n"
        )
        for offset, reply in ((0, "OK"), (2, "NOTLEADER"), (4, "NOTLEADER"), (6, "OK"), (7, "OK")):
            with Client("127.0.0.1", port + offset, 60.0) as client:
                assert str(client.pipeline([("SET", "a", 1)])[0]).startswith(reply)
    finally:
        main(["cluster", "stop", "--dir", str(tmp_path)])


@pytest.mark.nightly
def test_preferred_node_leads_after_start_and_forward_overrides_the_files(tmp_path: Path) -> None:
    script = Script(Cluster(parent=tmp_path, settings={**CALM, "server": {"on_follower_write": "reject"}}))
    first, second, _ = script.nodes
    config = first.settings.config
    config.write_text(config.read_text().replace("[raft]", "[raft]\npriority = 1"))

    def write_on_second() -> str:
        with second.connect() as client:
            return str(client.pipeline([("SET", "a", 1)])[0])

    try:
        assert "the cluster is up, and node1 leads" in script.run("start").stdout
        assert write_on_second().startswith("NOTLEADER")
        assert "the cluster is up, and node1 leads" in script.run("start", "--forward").stdout
        assert write_on_second() == "OK"
        first.kill()
        second.kill()
        assert "the cluster is up, and node1 leads" in script.run("start").stdout
        assert write_on_second() == "OK", "as on the node that still runs"
        script.cluster.kill_all()
        script.run("start", second.id)
        with second.connect() as client:
            assert client.call("CONFIG", "GET", "server.on_follower_write")[1] == b"reject"
    finally:
        script.cluster.close()


@pytest.mark.system
def test_restart_keeps_the_data(script: Script) -> None:
    script.cluster.start()
    pids = script.pids()
    script.cluster.write("SET", "kept", "yes")
    restarted = script.run("restart")
    assert restarted.returncode == 0, restarted
    assert not set(pids) & set(script.pids())
    assert script.cluster.write("GET", "kept") == b"yes"


@pytest.mark.system
def test_rolling_restart_keeps_the_clients_of_the_proxy_served(script: Script) -> None:
    (port,) = free_ports(1)
    directory = str(script.cluster.directory)
    try:
        assert script.run("start", "--proxy-port", str(port)).returncode == 0
        pids = script.pids()
        leader = script.cluster.wait_for_leader()
        with Client("127.0.0.1", port, 60.0) as client, ThreadPoolExecutor(1) as pool:
            client.call("FT.CREATE", "i", "SCHEMA", "n", "NUMERIC")
            restart = pool.submit(script.run, "restart", "--rolling")
            count = 0
            while not restart.done():
                count += 1
                assert client.call("HINCRBY", "doc", "n", 1) == count
                assert client.call("FT.SEARCH", "i", "*", "NOCONTENT") == [1, b"doc"]
                time.sleep(0.1)
        restarted = restart.result()
        assert restarted.returncode == 0, restarted
        assert re.findall(r"stopping (\w+)", restarted.stdout)[2:] == [leader.id]
        assert not set(pids) & set(script.pids())
        shown = read_status(Access("127.0.0.1", port))
        assert [each.port for each in shown] == [node.port for node in script.nodes], "not the proxy's port"
        script.nodes[0].stop()
        refused = script.run("restart", "--rolling", "node2")
        assert refused.returncode == 1
        assert "node1 is not running, so no further node is restarted" in refused.stderr
        assert "stopping" not in refused.stdout
    finally:
        main(["cluster", "stop", "--dir", directory])


@pytest.mark.system
def test_the_proxy_keeps_its_fail_fast_port_until_that_is_removed(script: Script) -> None:
    port, fail_fast_port = free_ports(2)
    directory = script.cluster.directory

    def start(*words: object) -> subprocess.CompletedProcess[str]:
        return script.run("start", *map(str, words))

    try:
        assert "needs a proxy" in start("--fail-fast-port", fail_fast_port).stderr
        assert "must differ" in start("--proxy-port", port, "--fail-fast-port", port).stderr
        taken = start("--proxy-port", port, "--fail-fast-port", script.nodes[0].port)
        assert "choose another with --fail-fast-port" in taken.stderr

        assert start("--proxy-port", port, "--fail-fast-port", fail_fast_port).returncode == 0
        assert f"port {port}, fail-fast port {fail_fast_port}" in script.run("restart", "proxy").stdout
        assert json.loads(script.run("status", "--json").stdout)["proxy"]["fail_fast_port"] == fail_fast_port
        assert "the proxy is already running" in start("--proxy-port", port).stdout
        with Client("127.0.0.1", fail_fast_port, 60.0) as client:
            assert client.call("INCR", "visits of the site") == 1

        assert "fail-fast port" not in start("--fail-fast-port", 0).stdout
        assert accepts_connections(port)
        assert not accepts_connections(fail_fast_port)
    finally:
        main(["cluster", "stop", "--dir", str(directory)])


@pytest.mark.system
def test_restart_of_the_proxy_refuses_no_connection(script: Script) -> None:
    (port,) = free_ports(1)
    directory = script.cluster.directory
    proxy = LocalProxy(port, script.nodes[0], directory)
    try:
        assert script.run("start", "--proxy-port", str(port)).returncode == 0
        old = proxy.process()
        with ThreadPoolExecutor(1) as pool:
            restart = pool.submit(script.run, "restart", "proxy")
            while not restart.done():
                assert accepts_connections(port)
                time.sleep(0.02)
        assert restart.result().returncode == 0, restart.result()
        new = proxy.process()
        assert new not in (None, old)
        assert proxy.serves()

        with pytest.MonkeyPatch.context() as patch:  # a proxy that cannot start
            patch.setattr(proxy, "_command_line", lambda: ["sh", "-c", "sleep 0.2; exit 64"])
            with pytest.raises(Refused, match="the old one keeps running"):
                lifecycle.replace_proxy(proxy, lifecycle.GRACE_S)
        assert proxy.process() == new
    finally:
        main(["cluster", "stop", "--dir", str(directory)])


@pytest.mark.system
def test_rolling_restart_names_the_node_that_gives_no_status(
    script: Script, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that has reached `maxclients` gives no status, although the cluster has a stable leader."""
    script.cluster.start()
    facts = {**script.cluster.facts(), "node3": None}
    monkeypatch.setattr(script.cluster, "facts", lambda: facts)
    monkeypatch.setattr(lifecycle, "START_TIMEOUT", 0.0)
    with pytest.raises(Refused, match="got no status from node3"):
        lifecycle._wait_until_ready(script.cluster)


@pytest.mark.system
def test_orderly_starts_cause_no_finding(script: Script) -> None:
    script.cluster.start()
    for _ in range(5):
        restarted = script.run("restart")
        assert restarted.returncode == 0, restarted
    assert "✓" in restarted.stdout
    assert "last ten minutes" not in restarted.stdout


@pytest.mark.system
def test_a_proxy_that_reaches_no_leader_is_not_up(script: Script, capsys: pytest.CaptureFixture[str]) -> None:
    (port,) = free_ports(1)
    proxy = LocalProxy(port, script.nodes[0], script.cluster.directory)
    proxy.start()
    try:
        wait_for(lambda: accepts_connections(port), "the proxy listens")
        status.ProxyRow.read(proxy, are_nodes_up=True, after_start=False).print()
    finally:
        proxy.kill()
    assert "✗ the proxy cannot reach the leader" in capsys.readouterr().out


def test_start_waits_for_a_node_that_is_slow_to_answer_and_to_follow(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    monkeypatch.setattr(status, "time", SimpleNamespace(sleep=pauses.append, monotonic=lambda: sum(pauses)))
    first: Any = SimpleNamespace(id="node1")
    second: Any = SimpleNamespace(id="node2")

    def rows(_: object) -> list[status.Row]:
        leader = Facts.of({"raft_role": "leader", "raft_leader": "node1"})
        follower = Facts.of({"raft_role": "follower", "raft_leader": "node1" if sum(pauses) > 8 else ""})
        return [status.Row(first, 1, leader), status.Row(second, 2, follower if sum(pauses) > 3 else None)]

    monkeypatch.setattr(status, "_read_status", rows)
    assert not status._are_up(status._read_settled(first, after_start=False))
    assert status._are_up(status._read_settled(first, after_start=True))


def test_start_waits_until_the_proxy_has_noticed_a_restarted_node(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    monkeypatch.setattr(status, "time", SimpleNamespace(sleep=pauses.append, monotonic=lambda: sum(pauses)))
    stale = warning("proxies", "the proxy cannot connect to node1")
    monkeypatch.setattr(status, "_findings", lambda _: [stale] if sum(pauses) < 1 else [])
    node: Any = SimpleNamespace(id="node1")
    rows = [status.Row(node, 1, Facts.of({"raft_role": "leader"}))]
    assert status._settled_problems(rows, after_start=False) == [stale]
    assert status._settled_problems(rows, after_start=True) == []


@pytest.mark.system
def test_status_reports_stopped_nodes_and_start_restarts_them(script: Script) -> None:
    script.cluster.start()
    script.nodes[2].kill()
    script.cluster.wait_for_leader()
    shown = script.run("status")
    assert shown.returncode == 1
    assert shown.stdout.count("✅ RUNNING") == 2
    assert "node3    | ❌ STOPPED" in shown.stdout
    mended = script.run("start")
    assert mended.returncode == 0, mended
    assert mended.stdout.count("is already running") == 2


@pytest.mark.system
def test_status_fails_while_a_removed_node_is_running(script: Script) -> None:
    script.cluster.start()
    leader = script.cluster.wait_for_leader()
    removed = script.cluster.followers(leader)[0]
    with leader.connect(60.0) as client:
        client.call("RAFT", "REMOVE", removed.id)
    shown = script.run("status")
    assert shown.returncode == 1
    assert f"{leader.id} leads, but {removed.id} does not follow" in shown.stdout


@pytest.mark.system
def test_status_waits_for_a_new_leader_after_a_crash(
    script: Script, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    # The real limit suits the default election timeout. With CALM, one round of votes may take as long.
    monkeypatch.setattr(status, "ELECTION_TIMEOUT", 60.0)
    script.cluster.start()
    leader = script.cluster.wait_for_leader()
    leader.kill()
    assert main(["cluster", "status", "--dir", str(script.cluster.directory)]) == 1
    shown = capsys.readouterr().out
    assert shown.count("👑 LEADER") == 1, shown
    assert "leads, but not all nodes are up" in shown


@pytest.mark.system
@pytest.mark.parametrize("which", ["port", "cluster_port"])
def test_port_in_use_is_reported_with_its_process(script: Script, which: str) -> None:
    port = getattr(script.nodes[1].settings, which)
    with socket.create_server(("127.0.0.1", port)):
        refused = script.run("start")
    assert refused.returncode == 69
    assert f"port {port}, which node2 needs" in refused.stderr
    assert f"({'server.port' if which == 'port' else 'cluster.port'} on 127.0.0.1)" in refused.stderr
    assert f"pid {os.getpid()} (" in refused.stderr
    assert script.pids() == [None, None, None], "nothing was started"


@pytest.mark.system
def test_process_with_a_reused_pid_is_not_killed(script: Script) -> None:
    bystander = subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)
    try:
        script.nodes[0].pid_path.write_text(f"{bystander.pid}\nan earlier life\n")
        script.nodes[1].pid_path.write_text("nonsense")
        assert script.run("stop").returncode == 0
        assert bystander.poll() is None
        assert not script.nodes[0].pid_path.exists()
        script.nodes[0].pid_path.write_text(f"{bystander.pid}\nan earlier life\n")
        started = script.run("start")
        assert started.returncode == 0, started
        assert bystander.poll() is None
    finally:
        bystander.kill()
        bystander.communicate()


@pytest.mark.system
def test_node_that_does_not_stop_in_time_is_killed(script: Script) -> None:
    script.cluster.start()
    script.nodes[0].pause()  # SIGTERM stays pending, so the node cannot exit by itself
    stopped = script.run("stop", "--timeout", "1")
    assert stopped.returncode == 0
    assert "node1 has not stopped" in stopped.stdout
    assert script.pids() == [None, None, None]


@pytest.mark.nightly
def test_stop_needs_no_kill_for_a_proxy_that_waits_out_an_outage(script: Script) -> None:
    (port,) = free_ports(1)
    try:
        assert script.run("start", "--proxy-port", str(port)).returncode == 0
        with socket.create_connection(("127.0.0.1", port)) as worker:
            worker.sendall(b"PING\r\nBLPOP jobs 0\r\n")
            assert worker.recv(100) == b"+PONG\r\n"
            assert script.run("stop", "node1", "node2").returncode == 0
    finally:
        stopped = script.run("stop")
    assert "stopping proxy" in stopped.stdout
    assert "killing it" not in stopped.stdout


@pytest.mark.system
def test_node_that_exits_at_once_is_reported_with_its_log(script: Script) -> None:
    config = script.nodes[0].settings.config
    config.write_text(config.read_text().replace("[cluster]", "[cluster]\nnonsense = 1", 1))
    started = script.run("start", "node1")
    assert started.returncode == 64, "as the node itself"
    assert " exited: " in started.stderr
    assert "nonsense" in started.stderr


@pytest.mark.system
def test_start_reports_a_node_that_ends_meanwhile(script: Script) -> None:
    """A running node may be about to exit, because an earlier `start` gave it a wrong setting."""
    first, *others = script.nodes
    script.run("start", first.id)
    first.pause()

    def end_the_first() -> None:
        while not all(node.process() for node in others):
            time.sleep(0.01)
        first.kill()

    ending = threading.Thread(target=end_the_first)
    ending.start()
    started = script.run("start")
    ending.join()
    assert started.returncode == 1, started
    assert "node1 exited: " in started.stderr


@pytest.fixture
def with_password(tmp_path: Path) -> Iterator[Script]:
    settings = {**CALM, "server": {"requirepass": "sesame"}}
    cluster = Cluster(parent=tmp_path, settings=settings)
    try:
        yield Script(cluster)
    finally:
        cluster.close()


@pytest.mark.nightly
def test_commands_work_on_a_cluster_with_a_password(with_password: Script) -> None:
    script = with_password
    assert script.run("start").returncode == 0, "the nodes' files say it"
    assert script.run("test").returncode == 0
    assert script.cluster.write("CONFIG", "SET", "requirepass", "tahini") == "OK"
    locked = script.run("status")
    assert locked.returncode == script.run("test").returncode == 77
    assert locked.stdout.count("✅ LISTENING") == locked.stdout.count("🔒 LOCKED") == 3
    assert "IRONKV_PASSWORD" in locked.stdout
    assert script.run("status", password="tahini").returncode == 0
    script.nodes[0].kill()
    mended = script.run("start")
    assert mended.returncode == 77
    assert "wrong password; set IRONKV_PASSWORD" in mended.stderr
    assert script.run("restart", "node1", password="tahini").returncode == 0
    assert script.run("test", password="tahini").returncode == 0


@pytest.mark.slow
@pytest.mark.smoke
def test_commands_work_with_a_tls_only_client_port(tmp_path: Path) -> None:
    mine = Authority(tmp_path / "authority").files("node1")
    files = {"cert_file": mine.certificate, "key_file": mine.key, "ca_cert_file": mine.authority}
    script = Script(Cluster(1, parent=tmp_path, settings=CALM))
    node = script.nodes[0]
    with node.settings.config.open("a") as file:
        file.write(f"\n[tls]\nport = {node.port}\n")
        file.writelines(f'{name} = "{path}"\n' for name, path in files.items())
    [proxy_port] = free_ports(1)
    try:
        assert script.run("start", "--proxy-port", str(proxy_port)).returncode == 0
        done = script.run("status")
        assert done.returncode == 0
        files_shown = f"--cacert {mine.authority} --cert {mine.certificate} --key {mine.key}"
        assert f"{files_shown} -p {proxy_port}" in done.stdout
        assert done.stdout.endswith(f" rediss://127.0.0.1:{proxy_port}\n")
        context = ClusterDirectory(script.cluster.directory).access().context
        with Client("127.0.0.1", proxy_port, 60, context) as client:
            assert client.call("INCR", "counter") == 1
    finally:
        script.run("stop")
    assert port_is_free("127.0.0.1", proxy_port)


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize(
    "mode", ["reject", *(pytest.param(mode, marks=pytest.mark.nightly) for mode in ("redirect", "readonly"))]
)
def test_checks_pass_in_every_on_follower_write_mode(tmp_path: Path, mode: str) -> None:
    settings = {**CALM, "server": {"on_follower_write": mode}}
    with Cluster(parent=tmp_path, settings=settings) as cluster:
        checked = Script(cluster).run("test")
        assert checked.returncode == 0, checked
        whole = subprocess.run(
            [sys.executable, "-c", WITHOUT_A_CROWD],
            cwd=SCRIPT.parent,
            env={**os.environ, "IRONKV_START_DIR": str(cluster.directory)},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert whole.returncode == 0, whole


@pytest.mark.system
def test_comprehensive_check_fails_fast_without_a_leader(script: Script) -> None:
    script.run("start", "node1")
    whole = subprocess.run(
        [sys.executable, str(COMPREHENSIVE)],
        env={**os.environ, "IRONKV_START_DIR": str(script.cluster.directory)},
        capture_output=True,
        text=True,
        timeout=50,
        check=False,
    )
    assert whole.returncode == 1
    assert "the running cluster has no leader" in whole.stdout
    assert "Traceback" not in whole.stderr


@pytest.mark.system
def test_help_is_shown_and_invalid_arguments_are_rejected(script: Script) -> None:
    assert "Start the stopped nodes" in script.run("help").stdout
    assert script.run().returncode == 0
    assert script.run("strat").returncode == 64
    unknown = script.run("start", "node9")
    assert unknown.returncode == 64
    assert "the nodes are node1, node2, node3" in unknown.stderr


def test_process_is_distinguished_from_a_later_one_with_its_pid() -> None:
    process = Process.seen(os.getpid())
    assert process is not None
    assert process.is_alive()
    assert not Process(process.pid, "another life").is_alive()
    assert not Process(process.pid, "another life").send(signal.SIGKILL)
    assert "python" in command_line(os.getpid()).lower()


@pytest.mark.system
def test_a_zombie_is_not_alive() -> None:
    child = subprocess.Popen([sys.executable, "-c", ""], stdin=subprocess.DEVNULL)
    process = Process.seen(child.pid)
    try:
        assert process is None or process.wait_gone(30)
    finally:
        child.wait()


@pytest.mark.smoke
def test_process_that_holds_a_port_is_found() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        port = listening.getsockname()[1]
        assert not port_is_free("127.0.0.1", port)
        assert f"pid {os.getpid()}" in port_owner(port)
    assert port_is_free("127.0.0.1", port)


class Loading:
    """A cluster whose only node loads its state: each query finds it a bit further."""

    def __init__(self, *percents: int) -> None:
        self.percents = iter(percents)
        self.nodes = [self]
        self.id = "node1"

    def process(self) -> Loading:
        return self

    def leader(self) -> Loading:
        return self

    def facts(self) -> dict[str, Facts | None]:
        fields = {"loading": "1", "loading_loaded_perc": str(next(self.percents)), "loading_eta_seconds": "9"}
        return {"node1": Facts.of(fields)}


def test_start_does_not_repeat_a_report(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    pauses: list[float] = []
    monkeypatch.setattr(
        lifecycle, "time", SimpleNamespace(sleep=pauses.append, monotonic=lambda: sum(pauses))
    )
    stuck: Any = Loading(*[10] * 1000)
    assert not lifecycle.wait_for_leader(stuck, [stuck], Path("unused"))
    assert capsys.readouterr().out.count("node1 is") == 1


def test_start_waits_while_a_node_loads_and_reports_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    pauses: list[float] = []
    virtual_time = SimpleNamespace(sleep=pauses.append, monotonic=lambda: sum(pauses))
    monkeypatch.setattr(lifecycle, "time", virtual_time)
    monkeypatch.setattr(lifecycle, "START_TIMEOUT", 0.3)
    monkeypatch.setattr(lifecycle, "REPORT_INTERVAL", 0.2)
    slow: Any = Loading(*range(1, 10), *[10] * 50)
    assert not lifecycle.wait_for_leader(slow, [slow], Path("unused"))
    out = capsys.readouterr().out
    assert re.search(r"node1 is loading, \d %, 9 s left", out)
    assert 40 < len(list(slow.percents)) < 50, "it waits for progress, and gives up soon without any"


@pytest.mark.system
def test_status_shows_the_progress_of_a_loading_node(
    capsys: pytest.CaptureFixture[str], script: Script
) -> None:
    node = script.nodes[0]
    facts = Loading(62).facts()["node1"]
    status.print_table([status.Row(node, 1, facts)])
    out = capsys.readouterr().out
    assert "⏳ LOADING   | 62 %, 9 s left" in out
    assert "there is no leader yet: node1 is loading, 62 %, 9 s left" in out


@pytest.mark.system
def test_status_shows_the_proxy_above_the_verdict(capsys: pytest.CaptureFixture[str], script: Script) -> None:
    node = script.nodes[0]
    proxy = status.ProxyRow(LocalProxy(7006, node, node.directory), 1, is_listening=True, is_up=True)
    status.print_table([status.Row(node, None, None)], proxy)
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()] == ["node1", "proxy", "✗"]


@pytest.mark.system
def test_a_node_that_is_started_by_hand_joins_the_others(script: Script, tmp_path: Path) -> None:
    cluster = script.cluster
    node = cluster["node1"]
    serve = [sys.executable, "-m", "ironkv"]
    assert f"ironkv-dump {os.path.relpath(node.data_dir, '/')}" in script.run("start").stdout
    cluster.write("SET", "a", "1")
    cluster.wait_until_level()
    for _ in ("while the node runs", "once it is stopped"):
        alone = [*serve, "--port", "0"]
        refused = subprocess.run(alone, cwd=cluster.directory, capture_output=True, text=True, timeout=60)
        assert "--dir" in refused.stderr.splitlines()[-1]
        node.stop()

    log = tmp_path / "by-hand.log"
    words = [*serve, "--cluster", "--node-id", "node1", "--loglevel", "debug", "--logfile", str(log)]
    with subprocess.Popen(words, cwd=cluster.directory) as process:
        try:
            wait_for(lambda: (facts := node.facts()) and facts.all.get("raft_leader"), "it has joined")
            assert script.run("status").returncode == 0
            cluster.write("RAFT", "TRANSFER", "node1")
            wait_for(lambda: "election: received VoteReply" in log.read_text(), "it logs its election")
        finally:
            process.kill()
    text = log.read_text()
    assert re.search(rf"IronKV \d\S+, pid {process.pid}, data directory {node.data_dir}", text)
    assert re.search(r"no snapshot, \d+ entries replayed, 1 keys", text)
