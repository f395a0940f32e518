"""The leader decodes the payload of a RESTORE once, and still stores what the followers store."""

from dataclasses import replace
from unittest import mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.state.keyspace import decoded_payloads
from ironkv.state.keyspace.decoded_payloads import Decoding
from ironkv.state.rdb import payload
from ironkv.state.tables import encoding_limits
from ironkv.state.types.definitions import stream_type
from tests.support.virtual_cluster import Client, Cluster, Maker

WORDS = [f"{number:030}" for number in range(1_000)]
VALUES = {
    "list": (["RPUSH source " + " ".join(WORDS)], "RPUSH k x"),
    "set": (["SADD source " + " ".join(WORDS)], "SADD k x"),
    "hash": (["HSET source " + " ".join(WORDS)], "HINCRBY k x 1"),
    "hash with a TTL": (
        ["HSET source " + " ".join(WORDS), f"HEXPIRE source 999 FIELDS 1 {WORDS[0]}"],
        "HINCRBY k x 1",
    ),
    "sorted set": (["ZADD source " + " ".join(WORDS)], "ZINCRBY k 1 x"),
    "stream": (
        [f"XADD source * f {word} n 7" for word in WORDS[:120]]
        + ["XGROUP CREATE source g 0", "XREADGROUP GROUP g c COUNT 5 STREAMS source >"],
        "XREADGROUP GROUP g c COUNT 5 STREAMS k >",
    ),
    "string": (["SETRANGE source 20000 x"], "APPEND k x"),
}


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    return make_cluster(3).boot()


@pytest.fixture
def client(cluster: Cluster) -> Client:
    return cluster.elect().client()


def dumped(client: Client, kind: str) -> bytes:
    client.ask(*VALUES[kind][0])
    return client.ask("DUMP source")[0]


def transaction(client: Client, *commands: list[str | bytes]) -> list:
    client.raw(b"".join(map(encode, [["MULTI"], *commands, ["EXEC"]]))).node.cluster.advance(200)
    return client.take()[-1]


def dumps_of_replicas(cluster: Cluster, key: bytes) -> set[bytes]:
    return {payload.dump(node.group.keyspace.database(0).find(key)) for node in cluster.nodes.values()}


@pytest.mark.parametrize(("kept_bytes", "count"), [(decoded_payloads.DECODED_MAX, 3), (10_000, 4)])
def test_each_node_decodes_once_unless_the_value_is_too_large(
    cluster: Cluster, client: Client, monkeypatch: pytest.MonkeyPatch, kept_bytes: int, count: int
) -> None:
    monkeypatch.setattr(decoded_payloads, "DECODED_MAX", kept_bytes)
    data = dumped(client, "stream")
    with mock.patch.object(payload, "load", side_effect=payload.load) as load:
        assert client.call(b"RESTORE", b"k", b"0", data) == b"OK"
        cluster.advance(200)
    assert load.call_count == count
    assert dumps_of_replicas(cluster, b"k") == {data}


@pytest.mark.parametrize("kind", VALUES)
def test_no_other_write_reaches_the_kept_value(cluster: Cluster, client: Client, kind: str) -> None:
    data = dumped(client, kind)
    write = VALUES[kind][1].split()
    transaction(client, ["RESTORE", "other", "0", data], ["RESTORE", "k", "0", data], write)
    assert dumps_of_replicas(cluster, b"other") == {data}
    (changed,) = dumps_of_replicas(cluster, b"k")
    assert changed != data
    again = ["RESTORE", "other", "0", data, "REPLACE"]
    transaction(client, ["RESTORE", "k", "0", data, "REPLACE"], again, ["RENAME", "other", "k"], write)
    assert len(dumps_of_replicas(cluster, b"k")) == 1
    transaction(client, again, ["COPY", "other", "copy"], ["UNLINK", "other"])
    assert dumps_of_replicas(cluster, b"copy") == {data}


def test_a_value_is_only_for_the_next_entry_and_for_the_same_limits(cluster: Cluster, client: Client) -> None:
    keyspace = client.node.group.keyspace
    data = client.ask("SET source v", "DUMP source")[1]
    limits = replace(encoding_limits.DEFAULT, hash_entries=1)
    keyspace.decoded.keep(Decoding(data, keyspace.feature_level, limits), b"stale", 1)
    assert client.call(b"RESTORE", b"k", b"0", data) == b"OK"
    assert client.ask("GET k") == [b"v"]
    assert not keyspace.decoded.values


def test_a_refused_value_is_not_kept(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    data = dumped(client, "stream")
    client.ask("CONFIG SET stream-node-max-entries 10")
    monkeypatch.setattr(stream_type, "RESTORED_BLOCK_MAX", 10)
    assert "raise stream-node-max-entries" in client.call(b"RESTORE", b"k", b"0", data)
    assert not client.node.group.keyspace.decoded.values
    assert client.ask("EXISTS k") == [0]
