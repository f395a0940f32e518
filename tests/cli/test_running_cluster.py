"""`ironkv` with a real cluster that needs a password."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from itertools import islice
from pathlib import Path

import pytest

from ironkv.cli.__main__ import main
from ironkv.testing import Cluster, Node, free_ports, wait_for
from tests.cluster.conftest import CALM
from tests.support.certificates import Authority

pytestmark = pytest.mark.system

PASSWORD = "a long password of this test"
Ctl = Callable[..., tuple[int, str, str]]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    settings = {**CALM, "server": {"requirepass": PASSWORD}}
    running = Cluster(parent=tmp_path_factory.mktemp("ctl"), settings=settings)
    try:
        running.start()
        yield running
    finally:
        running.close()


@pytest.fixture
def ctl(cluster: Cluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Ctl:
    """Return a function that runs `ironkv` against a node.

    It returns the exit status, stdout and stderr.
    """
    monkeypatch.setenv("REDISCLI_AUTH", PASSWORD)

    def run(*words: object, node: Node = cluster.nodes[0]) -> tuple[int, str, str]:
        status = main([*map(str, words), "--port", str(node.port)])
        return (status, *capsys.readouterr())

    def well() -> bool:
        return run("status")[0] == 0

    wait_for(well, "a cluster that is well")
    return run


def test_status_is_the_same_from_all_nodes(ctl: Ctl, cluster: Cluster) -> None:
    told = [json.loads(ctl("status", "--json", node=node)[1]) for node in cluster.nodes]
    leader = told[0]["leader"]
    for each in told:
        assert each["leader"] == leader
        assert each["problems"] == []
        assert [node["id"] for node in each["nodes"]] == ["node1", "node2", "node3"]
        assert [node["role"] for node in each["nodes"] if node["id"] == leader] == ["leader"]
        assert sum(node["role"] == "follower" for node in each["nodes"]) == 2
    status, text, _ = ctl("status")
    assert status == 0
    assert f"{leader} is the leader in term" in text or "\n! " in text, "the machine may cause warnings"
    for node in cluster.nodes:
        assert str(node.port) in text


@pytest.mark.smoke
def test_commands_need_the_password(ctl: Ctl, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REDISCLI_AUTH", "another")
    status, out, err = ctl("status")
    assert (status, out) == (77, "")
    assert "WRONGPASS" in err
    assert ctl("status", "--password", PASSWORD)[0] == 0
    monkeypatch.delenv("REDISCLI_AUTH")
    assert "NOAUTH" in ctl("status")[2]
    monkeypatch.setenv("IRONKV_PASSWORD", PASSWORD)
    assert ctl("--user", "default", "status")[0] == 0


def test_any_node_can_transfer_leadership(ctl: Ctl, cluster: Cluster) -> None:
    for target in ("node2", "node1"):
        wait_for(lambda: ctl("status")[0] == 0, "all of them are level")
        status, text, _ = ctl("members", "transfer", target, node=cluster["node3"])
        assert (status, text.split()) == (0, [target, *text.split()[1:]])
        assert json.loads(ctl("status", "--json", node=cluster["node3"])[1])["leader"] == target
    assert "is already the leader" in ctl("members", "transfer", "node1")[1]
    status, _, err = ctl("members", "transfer", "nobody")
    assert status == 1
    assert "no such follower" in err


def test_all_nodes_list_members_with_data_of_the_leader(ctl: Ctl, cluster: Cluster) -> None:
    for node in cluster.nodes:
        members = json.loads(ctl("members", "--json", node=node)[1])
        assert [each["id"] for each in members] == ["node1", "node2", "node3"]
        assert all(each["online"] and each["match"] > 0 for each in members)
    assert "node3" in ctl("members")[1]


def test_removing_a_member_needs_a_confirmation(ctl: Ctl) -> None:
    status, _, err = ctl("members", "remove", "node3")
    assert status == 64
    assert "--yes" in err
    assert len(json.loads(ctl("members", "--json")[1])) == 3


def test_the_address_of_a_running_member_is_not_given_to_another(ctl: Ctl, cluster: Cluster) -> None:
    """The leader would accept the change, and then lose its majority."""
    other = cluster["node2"].settings
    status, _, err = ctl("members", "add", "node1", other.host, other.port, other.cluster_port)
    assert (status, "is the address of node2" in err) == (1, True)


@pytest.mark.smoke
def test_member_is_removed_and_added_again(ctl: Ctl, cluster: Cluster) -> None:
    ctl("members", "transfer", "node1")
    gone = cluster["node3"]
    asked = cluster["node2"]
    assert ctl("members", "remove", "node3", "--yes", node=asked)[0] == 0
    assert [each["id"] for each in json.loads(ctl("members", "--json")[1])] == ["node1", "node2"]
    assert ctl("doctor")[0] >= 1, "two nodes bear no loss"
    words = "node3", "127.0.0.1", gone.port, gone.settings.cluster_port
    assert ctl("members", "add", *words, node=asked)[0] == 0

    def votes() -> bool:
        members = json.loads(ctl("members", "--json")[1])
        return [each["vote"] for each in members] == ["voter"] * 3

    wait_for(votes, "it has caught up and got its vote")
    assert "cluster port" in ctl("members")[1]
    status, _, err = ctl("members", "add", "node4", "127.0.0.1", 0, 1)
    assert status == 64
    assert "must be an integer from 1 to 65535" in err


@pytest.mark.smoke
def test_snapshots_are_taken_on_one_or_all_nodes(ctl: Ctl) -> None:
    status, text, _ = ctl("snapshot")
    assert status == 0
    assert "snapshot taken" in text
    status, text, _ = ctl("snapshot", "--all")
    assert status == 0
    assert [line.partition(":")[0] for line in text.splitlines()] == ["node1", "node2", "node3"]


def test_ironkv_backup_accepts_the_backup(ctl: Ctl, tmp_path: Path) -> None:

    file = tmp_path / "x.backup"
    assert ctl("backup", file)[0] == 0
    assert main(["backup", str(file), "--verify"]) == 0
    status, _, err = ctl("backup", file)
    assert status == 1
    assert "--force" in err
    assert ctl("backup", file, "--force", "--leader")[0] == 0


@pytest.mark.smoke
def test_doctor_reports_a_healthy_cluster_as_fine(ctl: Ctl, tmp_path: Path) -> None:
    status, text, _ = ctl("doctor", "--json", "--data-dir", tmp_path)
    found = json.loads(text)
    subjects = {each["subject"] for each in found}
    assert {
        "nodes",
        "leader",
        "links",
        "versions",
        "clocks",
        "limits",
        "memory",
        "disk",
        "this disk",
    } <= subjects
    assert status == max({"warning": 1, "error": 2}.get(each["level"], 0) for each in found)
    # The machine may have little disk space, a fast disk and other load, so only these findings must be fine.
    of_the_cluster = [
        e for e in found if e["subject"] in ("nodes", "leader", "links", "versions", "clocks", "access")
    ]
    assert all(each["level"] == "ok" for each in of_the_cluster)
    assert "median" in next(each["text"] for each in found if each["subject"] == "this disk")
    assert "leader" in ctl("doctor")[1]


def test_status_can_be_watched_as_json(ctl: Ctl, cluster: Cluster) -> None:
    command = [sys.executable, "-m", "ironkv.cli", "status", "--json", "--watch", "0.2"]
    command += ["--port", str(cluster.nodes[0].port)]
    environ = {**os.environ, "REDISCLI_AUTH": PASSWORD}
    with subprocess.Popen(command, env=environ, stdout=subprocess.PIPE, text=True) as watching:
        assert watching.stdout is not None
        for _ in range(2):
            document = "".join(iter(watching.stdout.readline, "}\n")) + "}"
            assert len(json.loads(document)["nodes"]) == 3
        watching.send_signal(signal.SIGINT)


@pytest.mark.smoke
def test_status_and_doctor_report_a_lost_node(ctl: Ctl, cluster: Cluster) -> None:
    """`status --watch` shows the loss at once, and the doctor reports it later."""
    ctl("members", "transfer", "node2")
    lost = cluster["node1"]
    command = [sys.executable, "-m", "ironkv.cli", "status", "--watch", "0.2"]
    command += ["--port", str(lost.port)]
    environ = {**os.environ, "REDISCLI_AUTH": PASSWORD, "COLUMNS": "140"}
    with subprocess.Popen(command, env=environ, stdout=subprocess.PIPE, text=True) as watching:
        assert watching.stdout is not None
        lines = islice(watching.stdout, 5_000)  # minutes of output: a failure must not hang
        assert any(re.match(r"node2 .* leader", line) for line in lines)
        lost.kill()
        assert any("node1 is down" in line for line in lines), "another is asked"
        watching.send_signal(signal.SIGINT)
    assert watching.returncode == 1
    status, text, _ = ctl("doctor", node=cluster["node2"])
    assert status == 2
    assert re.search(r"node1 is down since \d\d:\d\d:\d\d\. If one more node fails, writes stop", text)
    assert ctl("status")[0] == 69, "the asked node is down"
    lost.start()


def test_a_loading_node_is_shown_instead_of_an_error(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the others, a node that fetches its state again stays loading."""
    monkeypatch.setenv("REDISCLI_AUTH", PASSWORD)
    cluster = Cluster(parent=tmp_path, settings={"server": {"requirepass": PASSWORD}})
    node = cluster.nodes[0]
    ask = ["--port", str(node.port)]
    try:
        node.start()
        wait_for(lambda: main(["status", *ask]) != 69, "it answers")
        node.stop()
        (node.data_dir / "refetch").write_text("1\n")
        node.start()
        wait_for(lambda: main(["status", *ask]) != 69, "it answers")
        capsys.readouterr()
        assert main(["status", *ask]) == 1
        text = capsys.readouterr().out
        assert re.search(r"node1 .* loading", text)
        assert "node2 " in text
        assert main(["members", *ask]) == 0
        assert re.search(r"node1 .* loading", capsys.readouterr().out)
        assert main(["doctor", *ask]) == 2
        assert "✗ state: node1: this node's data differed" in capsys.readouterr().out
    finally:
        cluster.close()


def test_tls_needs_valid_certificates_of_server_and_client(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    authority, (port,) = Authority(tmp_path / "authority"), free_ports(1)
    files = authority.files("127.0.0.1")
    mine = authority.files("me")
    pem = {"cert_file": files.certificate, "key_file": files.key, "ca_cert_file": authority.file}
    settings = {"tls": {"port": port, **pem}, "server": {"requirepass": PASSWORD}}
    monkeypatch.setenv("REDISCLI_AUTH", PASSWORD)
    lone = Cluster(1, parent=tmp_path, settings=settings)
    try:
        lone.nodes[0].start()
        there = ["status", "--port", str(port), "--tls", "--cert", mine.certificate, "--key", mine.key]
        believing = [*there, "--cacert", authority.file]
        wait_for(lambda: main(believing) == 0, "it is served")
        capsys.readouterr()
        assert main(there) == 69
        assert "certificate verify failed" in capsys.readouterr().err
        assert main([*there, "--insecure"]) == 0
        assert main([*believing, "--sni", "another.example"]) == 69
        assert "not for another.example" in capsys.readouterr().err
        assert main(["status", "--port", str(port)]) == 69, "plain"
        without = ["status", "--port", str(port), "--tls", "--cacert", authority.file]
        assert main(without) == 69
    finally:
        lone.close()
