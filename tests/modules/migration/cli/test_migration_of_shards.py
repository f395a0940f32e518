"""Migration from a real Redis Cluster under writes, which moves a slot and fails over meanwhile."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import ErrorReply, info
from ironkv.modules.migration.cli.comparison import ACCEPT
from ironkv.state.slots import slot_of
from ironkv.testing import ShardedCluster, free_ports, wait_for
from tests.modules.archive.helpers import Ran, at_owner, ironkv
from tests.modules.migration.source_server import PASSWORD, SourceServer, running_source
from tests.support.write_load import Following, Pattern, WriteLoad

KEYS = 2_000
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
B = slot_of(b"b")
"""A slot of the first primary."""


def call(server: SourceServer, *words: Any) -> Any:
    with server.connect() as client:
        return client.call(*words)


def id_of(server: SourceServer) -> Any:
    return call(server, "CLUSTER", "MYID")


@pytest.fixture
def source(tmp_path: Path) -> Iterator[list[SourceServer]]:
    """Provide two primaries with uneven slots, and a replica of the second."""
    with ExitStack() as stack:
        ports = free_ports(3)
        options = "--cluster-enabled", "yes", "--masterauth", PASSWORD, "--cluster-port"
        servers = [stack.enter_context(running_source(tmp_path / str(at), *options, str(at))) for at in ports]
        one, two, replica = servers
        call(one, "CLUSTER", "ADDSLOTSRANGE", 0, 7999, 9000, 9099)
        call(two, "CLUSTER", "ADDSLOTSRANGE", 8000, 8999, 9100, 16383)
        for number, server in enumerate(servers):
            call(server, "CLUSTER", "SET-CONFIG-EPOCH", number + 1)
        for server in servers:
            for other, port in zip(servers, ports, strict=True):
                call(server, "CLUSTER", "MEET", "127.0.0.1", other.port, port)
        wait_for(lambda: id_of(two) in call(replica, "CLUSTER", "NODES"), "the nodes have met")
        call(replica, "CLUSTER", "REPLICATE", id_of(two))
        for server in servers:
            wait_for(
                lambda at=server: info(call(at, "CLUSTER", "INFO"))["cluster_state"] == "ok", "it serves"
            )  # type: ignore[misc]
        yield servers


def open_move(source: SourceServer, target: SourceServer) -> None:
    call(target, "CLUSTER", "SETSLOT", B, "IMPORTING", id_of(source))
    call(source, "CLUSTER", "SETSLOT", B, "MIGRATING", id_of(target))


def end_move(source: SourceServer, target: SourceServer) -> None:
    keys = call(source, "CLUSTER", "GETKEYSINSLOT", B, 100)
    call(source, "MIGRATE", "127.0.0.1", target.port, "", 0, 5000, "AUTH", PASSWORD, "KEYS", *keys)
    for server in (target, source):
        call(server, "CLUSTER", "SETSLOT", B, "NODE", id_of(target))


def unable_to_end_at_the_second_shard(
    leader: ClusterClient, *words: Any, real: Any = ClusterClient.call, **options: Any
) -> Any:
    if leader.name == "shard2" and words[2:5] == ("NO", "ONE", "COMMIT"):
        raise OSError("it is down")
    return real(leader, *words, **options)


@pytest.mark.system
@pytest.mark.slow
def test_each_primary_gets_a_shard(
    source: list[SourceServer], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    one, two, replica = source
    for server in (one, two):  # each refuses the keys of the other
        with server.connect() as client:
            client.pipeline([("SET", key, 1) for key in ("b", *(f"key:{number}" for number in range(KEYS)))])
    address = f"redis://127.0.0.1:{two.port}"
    with ShardedCluster(2, 1, parent=tmp_path) as cluster:

        def migrate(*words: str) -> Ran:
            return ironkv("migrate", "-p", cluster.nodes[1].port, ACCEPT, *words)

        call(two, "FUNCTION", "LOAD", LIBRARY)
        assert "load the same libraries into all primaries" in migrate(address).err
        call(one, "FUNCTION", "LOAD", LIBRARY)
        assert "all 2 shards replicate" in migrate(address).out

        open_move(one, two)
        assert f"the source is moving slot {B}" in migrate("--finish").err
        end_move(one, two)
        assert "the source has moved slots" in migrate("--finish").err
        open_move(two, one)
        end_move(two, one)
        assert "the source is moving slots between its primaries" in migrate("--finish").err
        assert migrate("--abort").status == 0

        assert migrate(address).status == 0
        wait_for(
            lambda: info(call(replica, "INFO", "replication"))["master_link_status"] == "up",
            "it is a replica",
        )
        call(replica, "CLUSTER", "FAILOVER")
        wait_for(lambda: call(two, "ROLE")[0] == b"slave", "the source has failed over")
        wait_for(lambda: "has failed over" in migrate("--finish").err, "all primaries know it")
        writer = Following([Access(port=one.port, password=PASSWORD)])
        with WriteLoad([writer.connect], pattern=Pattern(counters=50, sets=0, rest_s=0.002)) as load:
            assert migrate(address).status == 0
            wait_for(lambda: load.acknowledged > 200, "clients write")
            with monkeypatch.context() as patch:
                patch.setattr(ClusterClient, "call", unable_to_end_at_the_second_shard)
                assert "Some shards may accept writes already" in migrate("--finish").err
            assert "a switch may have been interrupted" in migrate("--abort").err
            assert "all shards but shard1" in migrate(address).out, "another failover would need this"
            finished = migrate("--finish")
            assert "all 2 shards accept writes" in finished.out, finished.err
        first = cluster.nodes[0].access
        counts = load.counter_values()
        assert {key: int(at_owner(first, "GET", key)) for key in counts} == counts
        assert sum(at_owner(node.access, "DBSIZE") for node in cluster.nodes) == KEYS + 1 + len(counts)
        assert [at_owner(first, *each.split()) for each in ("INCR a", "INCR b", "FCALL one 1 a")] == [1, 2, 1]

        # An abort that has reached only the first shard leaves the same traces as a switch, but no keys.
        assert "has happened already" in migrate(address).err
        for node in cluster.nodes:
            attempt = at_owner(node.access, "IRONKV", "FOLLOW", "NO", "ONE", "CANCEL")[0]
            at_owner(node.access, "IRONKV", "FOLLOW", "NO", "ONE", "RELEASE", attempt)
            at_owner(node.access, "FLUSHALL")
        at_owner(first, "FUNCTION", "FLUSH")
        assert migrate(address).status == 0
        at_owner(first, "IRONKV", "FOLLOW", "NO", "ONE", "DISCARD")
        assert "shard1 does not replicate" in migrate("--finish").err
    with pytest.raises(ErrorReply, match="NOREPLICAS"):
        call(one, "SET", "b", 1)
    assert call(two, "CONFIG", "GET", "min-replicas-to-write")[1] != b"0", "it could be promoted"
    released = ironkv("migrate", "-p", first.port, "--release-source", "--force", address)
    assert "cannot find out from the cluster" in released.out
    assert released.out.count("accepts writes again") == 3
    assert call(one, "SET", "b", 1) == "OK"
