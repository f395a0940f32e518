"""Audit log: each way of a command leaves one record, on the node that the client used."""

import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.config.settings import Settings
from ironkv.errors import FatalError
from ironkv.features.audit import audit_file
from ironkv.features.audit.audit_file import AuditFile
from ironkv.testing import Server, wait_for
from tests.support.node_reports import records
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode

pytestmark = pytest.mark.extended


def told(node: VirtualNode) -> list[str]:
    """Return the node's records in short, and check that no other node has any."""
    others = (each for each in node.cluster.nodes.values() if each is not node)
    assert not any(records(each.settings.node.data_dir) for each in others)
    return [
        " ".join(
            [each["user"], each["command"], *each["arguments"], each["result"], each.get("via", "")]
        ).strip()
        for each in records(node.settings.node.data_dir)
    ]


def ask(client: Client, *commands: str | list[str]) -> list[Any]:
    client.raw(b"".join(encode(each.split() if isinstance(each, str) else each) for each in commands))
    client.node.cluster.advance(200)
    return client.take()


@pytest.fixture
def cluster(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    plain = Cluster._settings

    def with_audit(cluster: Cluster, name: str) -> Settings:
        settings = plain(cluster, name)
        settings.audit.file = "audit.log"
        return settings

    monkeypatch.setattr(Cluster, "_settings", with_audit)
    made = make_cluster(on_follower_write="forward").boot()
    made.elect("node1")
    return made


@pytest.fixture(params=["node1", "node2"], ids=["leader", "follower"])
def node(cluster: Cluster, request: pytest.FixtureRequest) -> VirtualNode:
    return cluster.nodes[request.param]


def test_commands_in_a_pipeline_are_recorded_without_values(node: VirtualNode) -> None:
    ask(
        node.client(), "SET key Secret", "FLUSHALL", "SET key Secret", "FLUSHDB Secret", "SELECT 3",
        "FLUSHDB", "ACL SETUSER bob on >Secret ~* +@all", "ACL SETUSER >Secret Secret",
        "CONFIG SET timeout 99", "CONFIG SET requirepass Secret", "AUTH bob Secret", "CLIENT REPLY OFF",
        "SWAPDB 0 1", "GET key",
    )  # fmt: skip
    assert told(node) == [
        "default FLUSHALL OK", "default FLUSHDB ERR", "default FLUSHDB 3 OK", "default ACL SETUSER bob OK",
        "default ACL SETUSER ERR", "default CONFIG SET timeout OK", "default CONFIG SET requirepass OK",
        "bob SWAPDB 0 1 OK",
    ]  # fmt: skip
    first = records(node.settings.node.data_dir)[0]
    assert (first["node"], first["address"], first["time"][-6:]) == (node.id, "127.0.0.1:5555", "+00:00")


def test_transactions_are_recorded_when_they_run(node: VirtualNode) -> None:
    client = node.client()
    ask(client, "MULTI", "FLUSHALL", "DISCARD", "SET a 1")
    ask(
        client, "MULTI", "SET a x", "INCR a", "FLUSHALL", "SWAPDB 0 99", "CONFIG SET acllog-max-len 9", "EXEC"
    )
    ask(client, "WATCH a", "SET a 2", "MULTI", "FLUSHALL", "EXEC")
    assert told(node) == [
        "default FLUSHALL OK transaction", "default SWAPDB ERR transaction",
        "default CONFIG SET acllog-max-len OK transaction", "default FLUSHALL EXECABORT transaction",
    ]  # fmt: skip


def test_calls_of_scripts_are_recorded(node: VirtualNode) -> None:
    client = node.client()
    script = "redis.pcall('swapdb', 0, 99) for i = 1, 3 do redis.call('flushall') end"
    ask(client, "SET a 1", ["EVAL", script, "0"], "MULTI", ["EVAL", "redis.call('flushdb')", "0"], "EXEC")
    ask(client, "ACL SETUSER bob on nopass +eval", "AUTH bob x", ["EVAL", "redis.call('flushall')", "0"])
    assert told(node) == [
        "default SWAPDB ERR script", "default FLUSHALL OK script", "default FLUSHDB 0 OK script",
        "default ACL SETUSER bob OK", "bob FLUSHALL NOPERM script",
    ]  # fmt: skip


def test_failed_logins_and_denials_are_recorded(node: VirtualNode) -> None:
    ask(node.client(), "ACL SETUSER bob on >right +ping", "ACL SETUSER default >right")
    ask(node.client(), "FLUSHALL", "AUTH bob wrong", "HELLO 2 AUTH Secret bob", "AUTH bob right", "GET key")
    assert told(node)[2:] == ["FLUSHALL NOAUTH", "bob AUTH WRONGPASS", "AUTH WRONGPASS", "bob GET NOPERM"]


def test_command_that_meets_a_failover_has_one_record(cluster: Cluster) -> None:
    node = cluster.nodes["node2"]
    client = node.client()
    ask(client, "SET a 1")
    cluster.isolate("node1")
    client.send("FLUSHALL")
    cluster.advance(3000)
    assert (client.take(), told(node)) == ([b"OK"], ["default FLUSHALL OK"])


def test_client_that_vanishes_leaves_a_record(node: VirtualNode) -> None:
    node.client().send("FLUSHALL").vanish()
    node.cluster.advance(200)
    assert told(node) == [f"default FLUSHALL {'OK' if node.leading else 'UNKNOWN'}"]


def test_command_that_commits_after_its_client_has_left_a_reelected_leader_is_recorded_as_done(
    cluster: Cluster,
) -> None:
    node = cluster.nodes["node1"]
    cluster.isolate("node1")
    client = node.client().send("INCR n")
    cluster.advance(3_000)
    cluster.heal()
    cluster.advance(1_000)
    assert client.take() == [1]  # node1 has forwarded this write as a former leader
    cluster.elect("node1")
    cluster.advance(500)

    cluster.isolate("node1")
    client.send("FLUSHALL")
    cluster.settle()
    client.vanish()
    cluster.heal()
    cluster.advance(500)
    assert told(node) == ["default FLUSHALL OK"]


def test_flood_neither_fills_the_disk_nor_displaces_commands(tmp_path: Path) -> None:
    file = AuditFile(str(tmp_path / "audit.log"), 40_000)
    file.write({"command": "FLUSHALL"})
    for _ in range(5_000):
        file.write_limited("refusal", {"command": "AUTH"})
    file.write_omitted()
    first, *refusals, last = records(tmp_path)
    assert first["command"] == "FLUSHALL"
    assert len(refusals) + last["omitted"] == 5_000
    assert audit_file.BURST <= len(refusals) < 2 * audit_file.BURST
    for number in range(2_000):
        file.write({"number": number})
    assert 20_000 < sum(each.stat().st_size for each in tmp_path.iterdir()) <= 40_000
    assert records(tmp_path)[-1]["number"] == 1_999


def test_user_of_an_application_cannot_displace_records(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(audit_file, "RECORDS_PER_S", 1e-9)
    node = cluster.nodes["node1"]
    ask(node.client(), "ACL SETUSER app on >secret ~* +@all -@dangerous")
    ask(node.client(), "AUTH app secret", *["SCRIPT KILL"] * 300, "SCRIPT FLUSH")
    ask(node.client(), "SCRIPT KILL")
    assert told(node)[1:] == [
        *["app SCRIPT KILL NOTBUSY"] * audit_file.BURST, "app SCRIPT FLUSH OK", "default SCRIPT KILL NOTBUSY"
    ]  # fmt: skip


def test_file_that_cannot_be_written(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "audit.log"
    with pytest.raises(FatalError, match=r"audit\.file"):
        AuditFile(str(path / "missing"), 1 << 20)
    file = AuditFile(str(path), 1 << 20)
    path.unlink()
    path.mkdir()
    file.write({})
    file.write({})
    path.rmdir()
    file.write_omitted()
    assert (records(tmp_path)[0]["omitted"], caplog.text.count("records are lost")) == (2, 1)


@pytest.mark.system
def test_console_and_shutdown_of_a_real_node(tmp_path: Path) -> None:
    settings: Any = {"audit": {"file": "audit.log"}, "http": {"enabled": True, "token": "right"}}
    with Server(parent=tmp_path, settings=settings) as server:
        url = f"http://127.0.0.1:{server.settings.http_port}/api/members/remove?id=node9"
        for token in ("wrong", "right"):
            with pytest.raises(urllib.error.HTTPError) as refusal:
                urllib.request.urlopen(urllib.request.Request(url, b"", {"Authorization": f"Bearer {token}"}))
            refusal.value.close()
        with server.connect() as client:
            client.socket.sendall(b"SHUTDOWN\r\n")
            wait_for(lambda: server.process() is None, "it has stopped")
        found = [(each["address"][:8], each["command"], each["result"]) for each in records(server.data_dir)]
    assert found == [
        ("console:", "HTTP", "WRONGPASS"), ("console:", "RAFT REMOVE", "ERR"), ("127.0.0.", "SHUTDOWN", "OK")
    ]  # fmt: skip


def test_denials_behind_an_audited_command_in_flight_are_recorded(node: VirtualNode) -> None:
    ask(node.client(), "ACL SETUSER bob on nopass +flushdb")
    ask(node.client(), "AUTH bob x", "FLUSHDB", "GET key", "FLUSHALL", "FLUSHDB", "SET key 1")
    assert sorted(told(node)[1:]) == [
        "bob FLUSHALL NOPERM", "bob FLUSHDB 0 OK", "bob FLUSHDB 0 OK", "bob GET NOPERM", "bob SET NOPERM"
    ]  # fmt: skip


def test_denials_after_the_arrival_of_a_request_are_recorded(node: VirtualNode) -> None:
    administrator, queued, blocked, scripted = (node.client() for _ in range(4))
    ask(administrator, "ACL SETUSER bob on nopass ~* +@all")
    ask(queued, "AUTH bob x", "MULTI", "SET a 1", "INCR b")
    ask(blocked, "AUTH bob x", "BLPOP list 0")
    ask(administrator, "ACL SETUSER bob -incr -blpop -get", "RPUSH list element")
    ask(queued, "EXEC")
    ask(scripted, "AUTH bob x", ["EVAL", "redis.pcall('get', 'a')", "0"])
    denials = [record for record in told(node) if record.startswith("bob")]
    assert denials == ["bob BLPOP NOPERM", "bob INCR NOPERM", "bob GET NOPERM script"]
