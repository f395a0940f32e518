"""`ironkv shards` and `ironkv cluster start --shards` with real nodes."""

import gc
import json
import re
import shutil
import socketserver
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

from ironkv import errors
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Argument, Client, Reply
from ironkv.admin.local.cluster import wait_for
from ironkv.admin.local.processes import port_is_free
from ironkv.cli.__main__ import main
from ironkv.cli.local.directory import ClusterDirectory
from ironkv.modules.shards.cli import shard_changes
from ironkv.modules.shards.cli.shard_check import CheckReport
from ironkv.testing import Cluster, Server, ShardedCluster
from tests.support.ports import port_for_a_cluster, ports_from
from tests.support.proxy_process import running_proxy
from tests.support.shard_directories import PASSWORD, settings

Ctl = Callable[..., tuple[int, str, str]]


@pytest.fixture
def ctl(capsys: pytest.CaptureFixture[str]) -> Ctl:
    """Return a function that runs `ironkv`, and returns the exit status, stdout and stderr."""

    def run(*words: object) -> tuple[int, str, str]:
        return (main([*map(str, words)]), *capsys.readouterr())

    return run


def document(result: tuple[int, str, str]) -> Any:
    assert result[0] == 0, result
    return json.loads(result[1])


@pytest.mark.system
def test_a_cluster_that_cannot_be_a_shard_is_told_all_steps(ctl: Ctl) -> None:
    with Cluster(1) as cluster, Server() as other, redis.Redis.from_url(cluster.url, db=3) as client:
        client.set("key", "through the proxy")
        status, out, err = ctl("shards", "add", other.address, "-p", cluster.nodes[0].port, "--yes")
        assert (status, out) == (1, "")
        for step in ("cluster.enabled", "database 3", '"redirect" on node1'):
            assert step in err
        assert ctl("shards", "rebalance", "-p", other.port)[0] == 1
        assert document(ctl("shards", "--json", "-p", other.port))["shards"] == []


@pytest.mark.system
def test_a_cluster_is_not_joined_if_that_would_remove_its_password(ctl: Ctl) -> None:
    """The new cluster has the password in its log. The first shard's users, which have none, replace that."""
    without = {**settings("b"), "server": {"on_follower_write": "redirect"}}
    with Cluster(1, settings=settings("a")) as a, Cluster(1, settings=without) as b:
        b.write("CONFIG", "SET", "requirepass", PASSWORD)
        status, _, err = ctl("shards", "add", b.nodes[0].address, "-u", a.nodes[0].url, "--yes")
        assert status == 1
        assert "the same server.requirepass: b/node1 has `none`" in err


@pytest.mark.system
def test_new_shard_needs_the_stored_password_and_not_that_of_the_settings(ctl: Ctl) -> None:
    outdated = {**settings("a"), "server": {"on_follower_write": "redirect", "requirepass": "outdated"}}
    with Cluster(1, settings=outdated) as a, Cluster(1, settings=settings("b")) as b:
        a.write("CONFIG", "SET", "requirepass", PASSWORD)
        url = a.nodes[0].url.replace("outdated", PASSWORD)
        status, _, err = ctl("shards", "add", b.nodes[0].address, "-u", url, "--dry-run")
        assert status == 0, err


@pytest.mark.smoke
def test_a_cluster_grows_and_shrinks(ctl: Ctl) -> None:
    with Cluster(1, settings=settings("a")) as a, Cluster(1, settings=settings("b")) as b:
        at = ("-u", a.nodes[0].url)
        new = b.nodes[0].address
        with a.connect_to_leader() as client:
            client.pipeline([("SET", f"key{i}", "v" * 20_000) for i in range(1000)])
        with Cluster(1, settings=settings("a", secret="t" * 32)) as unfit:
            unfit.write("SET", "key", "value")
            status, _, err = ctl("shards", "add", unfit.nodes[0].address, *at, "--yes")
        assert status == 1
        assert all(step in err for step in ("cluster.name", "1 key", "same cluster.secret"))
        status, out, _ = ctl("shards", "add", new, *at, "--yes")
        assert status == 1
        assert "the requests at node1 are not checked" in out
        status, out, _ = ctl("shards", "add", new, *at, "--dry-run", "--force")
        assert status == 0
        assert "CROSSSLOT" in out
        assert "users, functions" in out
        assert out.count("Set cluster.sharded = true") == 2
        assert ctl("shards", "add", new, *at, "--force")[0] == 64
        assert document(ctl("shards", "--json", *at))["shards"] == []
        assert [
            document(ctl("shards", "add", new, *at, "-y", "--unchecked", "--json"))["added"] for _ in "12"
        ] == [
            True,
            False,
        ]

        b.write("CONFIG", "SET", "maxmemory", used_memory(b) + (3 << 20))
        status, _, err = ctl("shards", "rebalance", *at, "--yes")
        assert status == 1
        assert "b has too little memory" in err
        assert "maxmemory" in err
        b.write("CONFIG", "SET", "maxmemory", 0)
        (planned,) = document(ctl("shards", "rebalance", *at, "--dry-run", "--json"))["transfers"]
        assert (planned["slots"], planned["target"]) == ("8192-16383", "b")
        assert 0.7 < planned["bytes"] / (20_000 * planned["keys"]) < 1.5
        shown = document(ctl("shards", "status", "--json", *at))
        assert ([each["slot_count"] for each in shown["shards"]], shown["moves"]) == ([16384, 0], [])

        assert ctl("shards", "rebalance", "-u", b.nodes[0].url, "--yes")[0] == 0
        assert b.write("DBSIZE") == planned["keys"]
        assert ctl("shards", "rebalance", *at)[:2] == (0, "the slots are even already\n")
        assert ctl("shards", "move", "0-9,9000", "--to", "b", *at, "--yes")[0] == 0
        assert "0-9,8192-16383" in ctl("shards", *at)[1]

        assert "cannot be removed" in ctl("shards", "remove", "a", *at, "--yes")[2]
        assert ctl("shards", "remove", "b", *at, "--yes")[0] == 0
        assert (a.write("DBSIZE"), b.write("DBSIZE")) == (1000, 0)
        assert "no shard named b" in ctl("shards", "remove", "b", *at, "--yes")[2]
        assert ctl("shards", "add", new, *at, "--yes")[0] == 0
        assert ctl("shards", "move", "0", "--to", "b", *at, "--yes")[0] == 0

        assert "first remove b" in ctl("shards", "disable", *at, "--yes")[2]
        assert ctl("shards", "remove", "b", *at, "--yes")[0] == 0
        assert not document(ctl("shards", "disable", *at, "--dry-run", "--json"))["disabled"]
        assert ctl("shards", "disable", *at)[0] == 64
        assert [document(ctl("shards", "disable", *at, "-y", "--json"))["disabled"] for _ in "12"] == [
            True,
            False,
        ]
        assert a.write("MSET", "a", 1, "b", 2) == "OK"
        assert ctl("shards", "add", new, *at, "--yes", "--force")[0] == 0  # it has run all the while
        assert ctl("shards", "move", "15495", "--to", "b", *at, "--yes")[0] == 0
        assert b.write("GET", "a") == b"1"


@pytest.mark.nightly
def test_requests_that_shards_would_refuse_stop_the_first_shard(ctl: Ctl) -> None:
    with ShardedCluster(1, size=1) as cluster:
        at = ("-p", cluster.nodes[0].port)
        adding = ("shards", "add", cluster.spare().nodes[0].address, *at, "--yes")
        assert "has shards already" in ctl("shards", "check", *at)[2]
        assert ctl("shards", "disable", *at, "--yes")[0] == 0
        for _ in range(2):
            cluster.first.write("MSET", "a", 1, b"\xff", 2)
        status, out, err = ctl(*adding, "--unchecked")
        assert (status, "nothing was changed" in err) == (1, True)
        assert re.search(r'2 +MSET +default +\d+ s ago +a "\\xff"', out)
        assert ctl(*adding, "--force", "--dry-run")[0] == 0
        status, out, _ = ctl("shards", "check", *at, "--json")
        assert (status, json.loads(out)["refused"]) == (1, 2)
        assert "none would be refused" in ctl("shards", "check", *at, "--reset")[1]
        assert ctl(*adding)[0] == 0


@pytest.mark.system
@pytest.mark.slow
def test_a_shard_with_another_secret_or_without_its_state_is_named(ctl: Ctl, tmp_path: Path) -> None:
    with Cluster(1, settings=settings("a")) as a, Cluster(1, settings=settings("b")) as b:
        at = ("-u", a.nodes[0].url)
        node = b.nodes[0]
        assert ctl("shards", "add", node.address, *at, "--yes")[0] == 0
        node.kill()
        file = node.settings.config
        file.write_text(file.read_text().replace("s" * 32, "t" * 32))
        b.start()
        wait_for(lambda: "its heartbeats do not reach a" in ctl("shards", *at)[1], "b is unheard")
        assert ctl("shards", "move", "0", "--to", "b", *at, "--yes", "--no-wait")[0] == 0
        wait_for(lambda: "b has no leader, or cannot be reached" in ctl("shards", *at)[1], "the move waits")
        assert ctl("shards", "cancel", *at)[1].startswith("move")

        node.kill()
        shutil.rmtree(node.data_dir)
        file.write_text(file.read_text().replace("[cluster]\n", "[cluster]\nsharded = true\n"))
        b.found()
        for tool in ("status", "doctor"):
            status, out, _ = ctl(tool, "-u", node.url)
            assert status
            assert "its shard is not part of the cluster" in " ".join(out.split())
            out = " ".join(ctl(tool, *at)[1].split())
            assert "lost all their disks" in out
            assert "secret, and reach" not in out
        for words in (["status"], ["rebalance", "--dry-run"]):
            status, out, err = ctl("shards", *words, "-u", node.url)
            assert status == 1
            assert "serves no keys until it is a shard" in out + err
        for words in (
            ["shards", "status", *at],
            ["shards", "rebalance", "--dry-run", *at],
            ["shards", "add", node.address, "--yes", *at],
            ["shards", "add", a.nodes[0].address, "--yes", "-u", node.url],
            ["backup", str(tmp_path / "backup"), *at],
        ):
            status, out, err = ctl(*words)
            assert status == 1
            assert "b has lost its state" in out + err, words


def used_memory(cluster: Cluster) -> int:
    with redis.Redis.from_url(cluster.nodes[0].url) as client:
        return int(client.info("memory")["used_memory"])


@pytest.fixture(scope="module")
def running() -> Iterator[ShardedCluster]:
    with ShardedCluster(1) as cluster:
        cluster.add_shard()
        yield cluster


@pytest.fixture
def cluster(running: ShardedCluster) -> Iterator[ShardedCluster]:
    """Yield two shards of three nodes, of which the second has no slots."""
    yield running
    for each in running.shards.values():
        each.start()
    running.move("0-16383", "shard1")


@pytest.mark.system
@pytest.mark.slow
def test_an_obstacle_is_shown_and_its_moves_can_be_cancelled(
    ctl: Ctl, cluster: ShardedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    at = ("-p", cluster.nodes[0].port)
    target = cluster.shards["shard2"]
    reports = []
    progress = shard_changes._progress

    def interrupt_at_the_obstacle(*given: Any) -> Any:
        reports.append(progress(*given))
        if "too full" in reports[-1][0]:
            raise KeyboardInterrupt
        return reports[-1]

    monkeypatch.setattr(shard_changes, "_progress", interrupt_at_the_obstacle)
    target.write("CONFIG", "SET", "maxmemory", 1)
    try:
        status, _, err = ctl("shards", "move", "0-1023", "--to", "shard2", *at, "--yes", "--ignore-memory")
        assert status == 130
        assert "The moves continue" in err
        status, out, _ = ctl("shards", *at)
        assert status == 1
        assert "waits, because the target is too full" in out
        first, second = (each.id for each in cluster.status().moves)
        assert document(ctl("shards", "cancel", *at, "--dry-run", "--json"))["cancelled"] == [first, second]
        assert ctl("shards", "cancel", second + 1, *at)[1] == "no move with that id is in progress\n"
        assert document(ctl("shards", "cancel", second, *at, "--json"))["cancelled"] == [second]
    finally:
        target.write("CONFIG", "SET", "maxmemory", 0)
    monkeypatch.undo()
    assert ctl("shards", "move", "0-511", "--to", "shard2", *at)[0] == 0  # it only waits, so it need not ask
    assert cluster.status().shards[1].slots == ((0, 511),)


@pytest.mark.nightly
def test_a_rebalance_survives_a_lost_reply_and_the_death_of_the_leader(
    ctl: Ctl, cluster: ShardedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = ClusterClient.call
    leader = cluster.first.wait_for_leader()

    def lose_the_reply(self: ClusterClient, *command: Argument) -> Reply:
        if command[:2] == ("SHARDS", "MOVE") and leader.process():
            call(self, *command)
            leader.kill()
        return call(self, *command)

    monkeypatch.setattr(ClusterClient, "call", lose_the_reply)
    assert ctl("shards", "rebalance", "-p", leader.port, "--yes")[0] == 0
    assert [each.slot_count for each in cluster.status().shards] == [8192, 8192]


@pytest.mark.system
def test_a_member_that_is_loading_is_passed_over(cluster: ShardedCluster) -> None:
    class Loading(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            while self.request.recv(1 << 16):
                self.request.sendall(errors.LOADING.wire)

    node = cluster.first.wait_for_leader()
    with socketserver.TCPServer(("127.0.0.1", 0), Loading) as server:
        serving = threading.Thread(target=server.handle_request)
        serving.start()
        members = [node.access.for_node("127.0.0.1", server.server_address[1], "loading"), node.access]
        with ClusterClient(node.access, members, patience_s=20) as leader:
            assert leader.call("PING") == "PONG"
        serving.join()


@pytest.mark.slow
@pytest.mark.smoke
def test_other_subcommands_know_of_the_other_shards(ctl: Ctl, cluster: ShardedCluster) -> None:
    at = ("-p", cluster.nodes[-1].port)
    assert len(document(ctl("snapshot", "--all", "--json", *at))) == 6
    assert "members of shard2" in ctl("members", *at)[1]


@pytest.mark.smoke
def test_a_change_fails_if_its_moves_are_cancelled(
    ctl: Ctl, cluster: ShardedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit = shard_changes.Change._submit

    def submit_and_cancel(self: shard_changes.Change) -> None:
        cluster.shards["shard2"].write("CONFIG", "SET", "maxmemory", 1)
        submit(self)
        cluster.first.write("SHARDS", "CANCEL")
        cluster.shards["shard2"].write("CONFIG", "SET", "maxmemory", 0)

    monkeypatch.setattr(shard_changes.Change, "_submit", submit_and_cancel)
    status, _, err = ctl("shards", "rebalance", "-p", cluster.nodes[0].port, "--yes")
    assert status == 1
    assert "were cancelled" in err


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:subprocess .* is still running")  # the nodes outlive the command
def test_a_local_cluster_with_shards(ctl: Ctl, tmp_path: Path) -> None:
    port = port_for_a_cluster()
    at = ("--dir", tmp_path)
    try:
        new = ("--shards", 2, "--nodes", 1, "-p", port, "--proxy-port", 0)
        started = document(ctl("cluster", "start", *at, *new, "--json"))
        assert [(each["name"], each["slots"]) for each in started["shards"]] == [
            ("shard1", 8192),
            ("shard2", 8192),
        ]
        assert "--shards 2" in ctl("cluster", "start", *at, "--shards", 3)[2]
        assert ctl("cluster", "stop", "shard1", *at)[0] == 0
        with running_proxy([], tmp_path / "proxy.log", "--dir", str(tmp_path)):
            pass  # it has served a key of the second shard
        assert ctl("cluster", "start", *at)[0] == 0
        assert document(ctl("shards", "add", *at, "--json"))["shard"] == "shard3"
        assert ctl("shards", "rebalance", "-p", port, "--yes")[0] == 0
        assert ctl("shards", "remove", "shard2", *at, "--yes")[0] == 0
        assert document(ctl("cluster", "stop", "shard3", *at, "--json")) == {"stopped": ["node3"]}
        assert ctl("cluster", "status", *at)[0] == 1
        status, out, _ = ctl("cluster", "start", *at)
        assert status == 0
        assert "shard3, 8,192 slots" in out
        # A warning may name shard2 for some seconds, if it has sent a heartbeat just after its removal.
        assert not any(line.startswith("shard2") for line in out.splitlines())
        assert ctl("cluster", "test", *at)[0] == 0
        ClusterDirectory(tmp_path).formed_mark.unlink()  # as after an interrupted first start
        assert ctl("cluster", "status", *at)[0] == 1
        assert ctl("cluster", "start", *at)[0] == 0

        assert ctl("cluster", "stop", "shard1", *at)[0] == 0
        shutil.rmtree(tmp_path / "data" / "node1")
        (tmp_path / "data" / "node1.founded").unlink()
        status, out, _ = ctl("cluster", "start", *at)
        assert status == 1
        assert "shard1 is not part of the cluster" in out
        assert ctl("cluster", "test", *at)[0] == 1
        third = ClusterDirectory(tmp_path).open()["node3"]
        for words in (("add", *at), ("add", f"127.0.0.1:{port + 2}", "-p", third.port), ("rebalance", *at)):
            assert "shard1 has lost its state" in ctl("shards", *words, "--yes")[2]
        indirect = ("-h", "localhost", "-p", port)  # like a proxy's, this address is not in the shard map
        assert "shard1 has lost its state" in ctl("shards", "add", third.address, *indirect, "--yes")[2]
        ClusterDirectory(tmp_path).formed_mark.unlink()
        assert "shard1 has lost its state" in ctl("cluster", "start", *at)[2]
        third.kill()  # so nothing proves the loss
        assert "If it has lost its disks" in ctl("shards", "add", *at, "--dry-run")[1]
    finally:
        ClusterDirectory(tmp_path).open().kill_all()
        gc.collect()


@pytest.mark.nightly
@pytest.mark.filterwarnings("ignore:subprocess .* is still running")
def test_a_local_cluster_gives_up_its_shards(ctl: Ctl, tmp_path: Path) -> None:
    at = ("--dir", tmp_path)
    try:
        new = ("--shards", 2, "--nodes", 1, "-p", port_for_a_cluster())
        port = document(ctl("cluster", "start", *at, *new, "--json"))["proxy"]["port"]
        with Client("127.0.0.1", port, 60) as client:
            assert client.call("MSET", "a", 1, "b", 2) == "OK"
            assert ctl("shards", "remove", "shard2", *at, "--yes")[0] == 0
            assert ctl("shards", "disable", *at, "--yes")[0] == 0
            assert ctl("cluster", "restart", "node1", *at)[0] == 0
            assert client.call("MGET", "a", "b") == [b"1", b"2"]
        assert ctl("cluster", "restart", *at)[0] == 0
        assert "node1 leads" in ctl("cluster", "status", *at)[1]
        assert ctl("cluster", "test", *at)[0] == 0
        assert document(ctl("shards", "add", *at, "--yes", "--force", "--json"))["shard"] == "shard2"
        assert "shard1, 16,384 slots" in ctl("cluster", "status", *at)[1]

        assert document(ctl("cluster", "stop", "proxy", *at, "--json")) == {"stopped": ["proxy"]}
        status, out, _ = ctl("cluster", "status", *at)
        assert (status, "the proxy is not up" in out) == (1, True)
        assert f"the cluster is up: redis-cli -p {port}" in ctl("cluster", "start", "proxy", *at)[1]
        taken = ClusterDirectory(tmp_path).open().nodes[0].port
        assert "which the proxy needs, is taken" in ctl("cluster", "start", *at, "--proxy-port", taken)[2]
        assert port_is_free("127.0.0.1", port)
        assert "need a proxy" in ctl("cluster", "start", *at, "--proxy-port", 0)[1]
        assert "there is no proxy" in ctl("cluster", "stop", "proxy", *at)[2]
    finally:
        ctl("cluster", "stop", *at, "--timeout", 1)
        gc.collect()


@pytest.mark.smoke
def test_local_shards_prefer_leaders_at_different_positions(tmp_path: Path) -> None:
    directory = ClusterDirectory(tmp_path)
    directory.create(ports_from(port_for_a_cluster(), 6), shards=2)
    directory.add_shard("shard3")
    nodes = directory.shards(directory.open())
    preferred = {
        name: [node.id for node in each.nodes if node.settings.priority] for name, each in nodes.items()
    }
    assert preferred == {"shard1": ["node1"], "shard2": ["node5"], "shard3": ["node9"]}


def test_check_names_all_settings_that_a_node_needs_to_count() -> None:
    """A node that gets `cluster.sharded` alone refuses to start."""
    report = CheckReport("a", has_keys=True, observed_s=0, requests=[], not_counting=["node1"], absent=[])
    (advice,) = report.objections()
    assert 'cluster.sharded = true and server.on_follower_write = "redirect"' in advice
