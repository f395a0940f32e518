"""`ironkv config set` and `get` with real nodes, and the copy of a cluster for staging."""

import json
from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client, mapped
from ironkv.testing import Cluster, Node, Server, wait_for
from ironkv.testing.sharded import ShardedCluster
from tests.modules.archive.helpers import ironkv

pytestmark = pytest.mark.system

CALM = {"raft": {"election_timeout_ms": 1_000}}


def value_at(node: Node, name: str) -> str:
    with node.connect() as client:
        return mapped(client.call("CONFIG", "GET", name))[name]


def got(node: Node, *names: str) -> list[tuple[str, str, str, int]]:
    listed = json.loads(ironkv("config", "get", node.address, *names, "--json").out)
    return [(each["name"], each["value"], each["source"], len(each["nodes"])) for each in listed]


def test_set_and_get(tmp_path: Path) -> None:
    with Cluster(parent=tmp_path, settings={**CALM, "server": {"timeout": 100}}) as cluster:
        with Client("127.0.0.1", cluster.proxy().port, 30) as client:
            assert client.call("CONFIG", "SET", "maxmemory", "100mb") == "OK"
        follower = cluster.followers()[0]
        ran = ironkv(
            "-p", follower.port, "config", "set", "maxmemory-policy", "allkeys-lru", "loglevel", "debug"
        )
        assert ran.status == 0, ran.err
        assert [value_at(node, "loglevel") for node in cluster.nodes] == ["debug"] * 3
        cluster.kill_all()
        cluster.start()
        cluster.wait_until_level()
        assert got(follower, "limits.maxmemory", "*-policy", "timeout", "maxclients", "loglevel") == [
            ("maxmemory", str(100 << 20), "CONFIG SET", 3),
            ("maxmemory-policy", "allkeys-lru", "CONFIG SET", 3),
            ("timeout", "100", "files of the majority", 3),
            ("maxclients", value_at(follower, "maxclients"), "default", 3),
            ("loglevel", "notice", "the node", 3),
        ]
        assert "maxmemory-samples" in ironkv("config", "get", follower.address).out

        for words, status, message in (
            (["set", "maxmemory", "500000gb"], 1, "has memory for at most"),
            (["set", "maxmemory"], 64, "each name needs one value"),
            (["get", "maxmemroy"], 64, "maxmemory"),
        ):
            ran = ironkv("config", *words, "-p", follower.port)
            assert (ran.status, message in ran.err) == (status, True), ran.err

        cluster.followers()[0].kill()
        leader = cluster.wait_for_leader()
        assert ironkv("config", "set", leader.address, "requirepass", "db:1234").status == 0
        shown = ironkv("config", "get", leader.address, "requirepass", "-a", "db:1234").out
        assert "***" in shown
        assert "db:1234" not in shown


def test_set_reaches_all_shards(tmp_path: Path) -> None:
    with ShardedCluster(2, 1, parent=tmp_path) as shards:
        ran = ironkv("config", "set", shards.nodes[-1].address, "timeout", "9")
        assert ran.status == 0, ran.err
        assert got(shards.nodes[0], "timeout") == [("timeout", "9", "CONFIG SET", 2)]
        with Client("127.0.0.1", shards.proxy().port, 30) as client:
            assert client.call("CONFIG", "SET", "timeout", "8") == "OK"
        assert [value_at(node, "timeout") for node in shards.nodes] == ["8"] * 2


def test_acl_save_through_the_proxy_reaches_all_shards(tmp_path: Path) -> None:
    file = tmp_path / "users.acl"
    file.write_text("user app on >p\nuser bob on >p\n")
    with ShardedCluster(2, 1, parent=tmp_path, settings={"server": {"aclfile": str(file)}}) as shards:
        with Client("127.0.0.1", shards.proxy().port, 30) as client:
            assert client.pipeline([["ACL", "DELUSER", "bob"], ["ACL", "SAVE"]]) == [1, "OK"]
        assert [line.split()[1] for line in file.read_text().splitlines()] == ["app", "default"]


def test_copy_for_staging(tmp_path: Path) -> None:
    file = tmp_path / "backup"
    users = {"server": {"users": "admin on >production ~* &* +@all"}}
    with Server(parent=tmp_path, settings=users) as production, production.connect() as client:
        client.call("MSET", "order:1", "a", "session:1", "b" * (3 << 20), "token:1", "c")
        client.call("ACL", "SETUSER", "own", "on", ">production")
        assert ironkv("backup", file, "-p", production.port).status == 0

    kept = ironkv("restore", file, "--cluster", "staging", "--into", f"node1={tmp_path / 'kept'}").out
    assert "define them: own." in kept
    assert "name no users: admin." in kept
    assert "--drop-users" in kept

    with Server(parent=tmp_path, settings={"cluster": {"name": "staging"}}) as staging:
        ran = ironkv(
            "import", file, "-p", staging.port, *(f"--exclude={x}:*" for x in ("session", "token", "typo"))
        )
        assert (ran.status, ran.err.count("matches no key"), "'typo:*'" in ran.err) == (0, 1, True)
        with staging.connect() as client:
            assert client.call("KEYS", "*") == [b"order:1"]
            client.call("CONFIG", "SET", "maxmemory", "2mb")  # too little for the session

        flush = ("import", file, "-p", staging.port, "--flush", "--exclude=session:*", "--exclude=typo:*")
        ran = ironkv(*flush)
        assert ("use --yes" in ran.err, "'typo:*' matches no key" in ran.err) == (True, True), ran.err
        ran = ironkv(*flush, "--yes")
        assert (ran.status, ran.err.count("matches no key"), "2 keys written" in ran.out) == (0, 1, True), ran

        staging.stop()
        staging.data_dir.rename(tmp_path / "former")
        ran = ironkv(
            "restore", file, "--cluster", "staging", "--into", f"node1={staging.data_dir}", "--drop-users"
        )
        assert (ran.status, "users" in ran.out) == (0, False), ran
        staging.start()
        with staging.connect() as client:
            wait_for(lambda: client.call("DBSIZE") == 3, "the keys are there")
            assert client.call("ACL", "USERS") == [b"default"]
