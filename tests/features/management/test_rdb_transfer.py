"""SYNC: a client gets the state as an RDB file."""

import io
from random import Random
from typing import Any

import pytest

from ironkv.state.rdb import file
from ironkv.state.rdb.values import encode
from ironkv.storage.snapshots import transfer
from tests.state.rdb.keys import making
from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode

LIBRARY = b"#!lua name=lib\nredis.register_function('f', function() return 1 end)"
ANNOUNCED = ("REPLCONF capa eof", "REPLCONF rdb-only 1")


def _filled(cluster: Cluster) -> dict[tuple[int, bytes], Any]:
    """Write keys to the leader, and return their values as the leader holds them."""
    leader = cluster.elect()
    chance = Random(5)
    client = leader.client()
    for db in (0, 3):
        client.ask(f"SELECT {db}")
        for number in range(40):
            for command in making(b"key:%d" % number, chance):
                client.raw(
                    b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in command)
                )
        client.ask("SET expired 1 PX 1", "SET later 1 PX 9999999")
    client.raw(b"*3\r\n$8\r\nFUNCTION\r\n$4\r\nLOAD\r\n$%d\r\n%b\r\n" % (len(LIBRARY), LIBRARY))
    cluster.advance(500)
    client.ask("SET last write")
    return _values(leader)


def _values(node: VirtualNode) -> dict[tuple[int, bytes], Any]:
    return {
        (db.index, key): (encode(db.find(key)), db.deadline(key))
        for db in node.keyspace.used()
        for key in list(db.keys())
    }


def _file_of(client: Client) -> file.RdbReader:
    """Return the file that a client has received completely."""
    sent = bytes(client.transport.sent)
    _, _, body = sent.partition(b"$EOF:")
    mark, _, body = body.partition(b"\r\n")
    assert len(mark) == 40
    assert body.endswith(mark)
    assert client.transport.closed
    return file.read(io.BytesIO(body[:-40]))


def _read(client: Client) -> tuple[dict[tuple[int, bytes], Any], list[bytes]]:
    reading = _file_of(client)
    found = {(db, key): (encode(value), deadline) for db, key, value, deadline in reading}
    return found, reading.libraries


@pytest.mark.extended
@pytest.mark.parametrize("place", [0, 1])
def test_any_node_sends_every_acknowledged_write(make_cluster: Maker, place: int) -> None:
    cluster = make_cluster().boot()
    expected = _filled(cluster)
    node = [cluster.leader(), *cluster.followers()][place]
    client = node.client()
    assert client.ask(*ANNOUNCED) == [b"OK", b"OK"]
    client.send("SYNC")
    cluster.advance(5_000)
    found, libraries = _read(client)
    assert found == {name: held for name, held in expected.items() if name[1] != b"expired"}
    assert libraries == [LIBRARY]


def test_the_file_has_the_state_of_one_moment(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    writer = cluster.elect().client()
    writer.ask("MSET a 0 b 0")
    client = cluster.leader().client()
    client.send(*ANNOUNCED, "SYNC")
    for number in range(200):
        writer.ask(f"MSET a {number} b {number}")
        cluster.advance(3)
    cluster.advance(1_000)
    found, _ = _read(client)
    assert found[0, b"a"] == found[0, b"b"]


def test_slow_reader_gets_the_whole_file(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfer, "TIMEOUT_MS", 2_000)
    cluster = make_cluster(1).boot()
    leader = cluster.elect()
    chance = Random(0)
    leader.client().ask(*(f"SET key{number} {chance.randbytes(100_000).hex()}" for number in range(20)))
    client = leader.client()
    client.ask(*ANNOUNCED)
    client.transport.stuck = True
    client.send("SYNC")
    cluster.advance(4_000)
    assert not client.transport.closed
    client.transport.stuck = False
    client.transport.drain()
    cluster.advance(1_000)
    assert len(_read(client)[0]) == 20


@pytest.mark.parametrize("end", ["last page", "disconnect"])
def test_backup_keeps_its_snapshot_while_the_reader_needs_it(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    monkeypatch.setattr(transfer, "TIMEOUT_MS", 2_000)
    cluster = make_cluster(1).boot()
    leader = cluster.elect()
    client = leader.client()
    client.ask("SET a 1", "IRONKV BACKUP")
    cluster.advance(200)
    client.take()
    index = b"%d" % leader.persistence.snapshots.manifests[0].index
    page = client.call(b"IRONKV", b"RECORDS", index, b"")
    client.ask("SET a 2", "BGSAVE")
    cluster.advance(4_000)
    assert len(leader.persistence.snapshots.manifests) == 2
    if end == "last page":
        assert client.call(b"IRONKV", b"RECORDS", index, page[-2]) == []
    else:
        client.vanish()
    cluster.advance(4_000)
    assert len(leader.persistence.snapshots.manifests) == 1


def test_large_values_are_encoded_in_a_thread(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = make_cluster(1).boot()
    leader = cluster.elect()
    writer = leader.client()
    for name in ("RPUSH first", "SADD second", "RPUSH last"):
        for start in range(0, 10_000, 1_000):
            writer.ask(f"{name} {' '.join(map(str, range(start, start + 1_000)))}")
    writer.ask("PEXPIRE second 1")
    cluster.advance(10)
    writer.ask("SET small 1")
    in_thread: list[str] = []
    run = leader.group.persistence.in_thread

    def record(work: Any, done: Any) -> None:
        in_thread.append(work.__name__)
        run(work, done)

    monkeypatch.setattr(leader.group.persistence, "in_thread", record)
    client = leader.client()
    client.send(*ANNOUNCED, "SYNC")
    cluster.advance(5_000)
    found, _ = _read(client)
    assert found == {name: held for name, held in _values(leader).items() if name[1] != b"second"}
    assert len(found) == 3
    assert in_thread.count("_add_large") == 3


def test_functions_alone(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    _filled(cluster)
    client = cluster.leader().client()
    client.ask(*ANNOUNCED, "REPLCONF rdb-filter-only functions")
    client.send("SYNC")
    cluster.advance(100)
    assert _read(client) == ({}, [LIBRARY])


def test_psync_gets_its_own_reply_first(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    cluster.elect().client().ask("SET k v")
    client = cluster.leader().client()
    client.ask(*ANNOUNCED)
    before = len(client.transport.sent)
    client.send("PSYNC ? -1")
    cluster.advance(1_000)
    head = bytes(client.transport.sent[before:]).lstrip(b"\n").split(b"\r\n")[0].split()
    assert (head[0], len(head[1])) == (b"+FULLRESYNC", 40)
    assert len(_read(client)[0]) == 1


def test_a_server_that_wants_to_be_a_replica_is_refused(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    client.ask("REPLCONF listening-port 6380 ip-address 10.0.0.9", "REPLCONF capa eof capa psync2")
    for request in ("PSYNC ? -1", "SYNC"):
        (reply,) = client.ask(request)
        assert "cannot be a replica" in reply


@pytest.mark.extended
@pytest.mark.parametrize("options", [(), ("REPLCONF rdb-filter-only functions",)])
def test_a_client_without_capa_eof_gets_the_length_first(
    make_cluster: Maker, options: tuple[str, ...]
) -> None:
    cluster = make_cluster(1).boot()
    values = _filled(cluster)
    client = cluster.leader().client()
    client.ask("PING", *options)
    before = len(client.transport.sent)
    client.send("SYNC")
    cluster.advance(5_000)
    head, _, body = bytes(client.transport.sent[before:]).lstrip(b"\n").partition(b"\r\n")
    assert head == b"$%d" % len(body)
    assert len([*file.read(io.BytesIO(body))]) == (0 if options else len(values))
    assert client.transport.closed


def test_options_of_replconf(make_cluster: Maker) -> None:
    client = make_cluster(1).boot().elect().client()
    assert client.ask("REPLCONF", "REPLCONF version 8.0.0", "REPLCONF ACK 0", "PING") == [
        b"OK",
        b"OK",
        b"PONG",
    ]
    errors = client.ask("REPLCONF x", "REPLCONF x 1", "REPLCONF rdb-only 2", "REPLCONF rdb-filter-only keys")
    assert errors == [
        "-ERR syntax error",
        "-ERR Unrecognized REPLCONF option: x",
        "-ERR value is out of range, value must between 0 and 1",
        "-ERR Unsupported rdb-filter-only option: keys",
    ]


@pytest.mark.extended
def test_a_node_without_a_leader_sends_an_error(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    cluster.elect()
    node = cluster.followers()[0]
    cluster.isolate(node.id)
    client = node.client()
    client.ask(*ANNOUNCED)
    client.send("SYNC")
    cluster.advance(30_000)
    (reply,) = client.take()
    assert reply.startswith("-CLUSTERDOWN")


def test_a_client_that_reads_slowly_uses_little_memory(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    leader = cluster.elect()
    writer = leader.client()
    for number in range(40):
        writer.raw(
            b"*3\r\n$3\r\nSET\r\n$2\r\n%02d\r\n$200000\r\n%b\r\n" % (number, b"%02d" % number * 100_000)
        )
        cluster.settle()
    client = leader.client()
    client.ask(*ANNOUNCED)
    client.transport.stuck = True
    client.send("SYNC")
    highest = 0
    for _ in range(200):
        cluster.advance(100)
        held = client.transport.buffered + sum(map(len, client.connection.out))
        highest = max(highest, held)
        client.transport.drain()
    assert len(_read(client)[0]) == 40
    assert highest < 3 << 20


def test_a_client_that_leaves_ends_its_transfer(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    cluster.elect().client().ask("SET k v")
    client = cluster.leader().client()
    client.ask(*ANNOUNCED)
    client.send("SYNC")
    client.vanish()
    cluster.advance(5_000)
    assert b"$EOF" not in client.transport.sent


@pytest.mark.extended
def test_two_clients_at_once(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    expected = _filled(cluster)
    clients = [cluster.leader().client() for _ in range(2)]
    for client in clients:
        client.send(*ANNOUNCED, "SYNC")
    cluster.advance(5_000)
    for client in clients:
        assert len(_read(client)[0]) == len(expected)
