"""The settings and the saved users of a sharded cluster with real nodes."""

from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client, mapped
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.testing import Cluster, Node, ShardedCluster, wait_for
from tests.modules.archive.helpers import ironkv
from tests.support.shard_directories import settings

pytestmark = pytest.mark.system


def values(node: Node, *names: str) -> list[str]:
    with node.connect() as client:
        found = mapped(client.call("CONFIG", "GET", *names))
    return [found[name] for name in names]


def is_open(node: Node) -> bool:
    with Client(node.host, node.port, 30) as client:
        return client.pipeline([["PING"]]) == ["PONG"]


def users_in(directory: Path) -> set[bytes]:
    with OfflineNode(directory) as node:
        return {*node.state(node.last, lambda *_: None).keyspace.tables.users} - {b"default"}


def test_new_shard_gets_the_values_of_config_set(tmp_path: Path) -> None:
    files = {"limits": {"maxmemory": "20mb", "maxmemory_policy": "allkeys-lru"}}
    with (
        Cluster(1, parent=tmp_path, settings={**settings("a"), **files}) as a,
        Cluster(1, parent=tmp_path, settings={**settings("b"), **files}) as b,
    ):
        a.write("CONFIG", "SET", "maxmemory", "200mb", "maxmemory-policy", "noeviction", "timeout", "900")
        a.write("CONFIG", "SET", "client-output-buffer-limit", "pubsub 1000000 0 0")
        b.write("CONFIG", "SET", "timeout", "800")
        (new,) = b.nodes
        adding = "shards", "add", new.address, "-u", a.nodes[0].url, "--yes"
        assert "maxmemory-policy noeviction" in ironkv(*adding, "--dry-run").out
        assert values(new, "maxmemory-policy") == ["allkeys-lru"]
        ran = ironkv(*adding)
        assert ran.status == 0, ran.err
        assert values(new, "maxmemory", "maxmemory-policy", "timeout") == [
            str(200 << 20),
            "noeviction",
            "800",
        ]
        assert values(new, "client-output-buffer-limit")[0].endswith("pubsub 1000000 0 0")


def test_empty_password_opens_all_shards_or_none(tmp_path: Path) -> None:
    with ShardedCluster(3, 1, parent=tmp_path, settings={"server": {"requirepass": "revoked"}}) as shards:
        with Client("127.0.0.1", shards.proxy().port, 30) as client:
            client.call("AUTH", "revoked")
            assert client.call("CONFIG", "SET", "requirepass", "present") == "OK"
            ran = ironkv("config", "set", shards.nodes[0].address, "requirepass", "", "-a", "present")
            assert (ran.status, "through a proxy" in ran.err) == (1, True), ran
            assert not any(map(is_open, shards.nodes))
            assert client.call("CONFIG", "SET", "requirepass", "") == "OK"
        wait_for(lambda: all(map(is_open, shards.nodes)), "no shard requires a password")


def test_copy_without_users(tmp_path: Path) -> None:
    with ShardedCluster(2, 1, parent=tmp_path) as shards:
        shards.first.write("ACL", "SETUSER", "admin", "on", ">production", "+@all")
        assert ironkv("backup", tmp_path / "backup", "-p", shards.nodes[0].port).status == 0
    for name, flags in (("kept", []), ("dropped", ["--drop-users"])):
        into = [f"--into=shard{number}/node1={tmp_path / name / str(number)}" for number in (1, 2)]
        address = "--address=shard1/node1=127.0.0.1:7000:7001"
        ran = ironkv("restore", tmp_path / "backup", "--cluster", name, *into, address, *flags)
        assert (ran.status, "admin" in ran.out) == (0, not flags), ran
        for number in (1, 2):
            assert users_in(tmp_path / name / str(number)) == (set() if flags else {b"admin"})
