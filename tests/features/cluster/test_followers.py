"""Followers in `redirect` mode: requests without keys, and what they serve after READONLY."""

from hashlib import sha1

import pytest

from tests.support.virtual_cluster import Client, Cluster, Maker

MOVED = "-MOVED 15495 10.0.0.1:7000"
"""Redirection of the key `a`."""
READ_ONLY = "-READONLY You can't write against a read only replica."
GET = "EVAL return(redis.call('get',KEYS[1])) 1 a"


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(on_follower_write="redirect").boot()
    made.elect("node1")
    return made.advance(200)


@pytest.fixture
def reader(cluster: Cluster) -> Client:
    """Return a client of node2 after READONLY."""
    client = cluster.nodes["node2"].client()
    client.ask("READONLY")
    return client


def _write(cluster: Cluster, *commands: str) -> None:
    cluster.leader().client().ask(*commands)
    cluster.advance(100)


def test_a_follower_passes_on_what_a_replica_of_redis_runs_itself(cluster: Cluster, reader: Client) -> None:
    sha = sha1(b"return(7)").hexdigest()
    reader.send(
        "SCRIPT LOAD return(7)", "SET a 1", f"EVALSHA_RO {sha} 0", "SCRIPT FLUSH", f"SCRIPT EXISTS {sha}"
    )
    reader.send("ACL SETUSER app on", "CONFIG SET hash-max-listpack-entries 7")
    cluster.advance(500)
    assert reader.take() == [sha.encode(), MOVED, 7, b"OK", [0], b"OK", b"OK"]
    assert cluster.leader().client().ask("CONFIG GET hash-max-listpack-entries")[0][1] == b"7"


def test_a_request_without_keys_never_gets_moved(cluster: Cluster) -> None:
    client = cluster.nodes["node2"].client()
    writes = "FLUSHALL", "FUNCTION FLUSH", "EVAL redis.call('set','a','1') 0"
    assert client.ask(*writes, "EVAL return(1) 0") == [READ_ONLY, READ_ONLY, READ_ONLY, 1]
    assert client.ask("WAIT 0 0")[0].startswith("-ERR WAIT cannot be used with replica instances")
    assert client.ask("SHARDS CANCEL") == ["-NOTLEADER not leader: the leader is node1 at 10.0.0.1:7000"]


def test_exec_at_a_former_leader_names_the_slot(cluster: Cluster) -> None:
    client = cluster.leader().client()
    client.ask("MULTI", "SET a 1")
    cluster.elect("node2")
    assert client.ask("EXEC", "DISCARD") == ["-MOVED 15495 10.0.0.1:7001", "-ERR DISCARD without MULTI"]


def test_without_readonly_they_are_redirected(cluster: Cluster) -> None:
    client = cluster.nodes["node2"].client()
    assert client.ask(GET, "WATCH a", "XREAD BLOCK 10 STREAMS a $") == [MOVED] * 3


def test_a_script_runs_until_it_writes(cluster: Cluster, reader: Client) -> None:
    _write(cluster, "SET a 1")
    assert reader.ask(GET, "MULTI", GET, "EXEC") == [b"1", b"OK", b"QUEUED", [b"1"]]
    writing = "EVAL redis.pcall('set',KEYS[1],'2') 1 a"
    assert reader.ask(writing, "MULTI", writing, "EXEC", "GET a") == [MOVED, b"OK", b"QUEUED", MOVED, b"1"]
    assert not reader.node.keyspace.tables.scripts.texts, "only the log may change the cache"


@pytest.mark.parametrize("requests", [(GET,), ("MULTI", GET, "EXEC")])
def test_a_script_that_may_write_reads_no_stale_value(
    cluster: Cluster, reader: Client, requests: tuple[str, ...]
) -> None:
    cluster.isolate("node2")
    _write(cluster, "SET a 1")
    assert reader.call(b"EVAL", b"#!lua flags=no-writes\nreturn redis.call('get', 'a')", b"0") is None
    reader.send(*requests)
    cluster.advance(50).heal()
    cluster.advance(200)
    assert reader.take()[-1] in (b"1", [b"1"])


def test_a_script_that_may_write_fails_without_a_leader(cluster: Cluster, reader: Client) -> None:
    cluster.isolate("node2")
    reader.send(GET)
    cluster.advance(3_000)
    assert reader.take()[0].startswith("-CLUSTERDOWN ")


def test_xread_waits_at_a_follower(cluster: Cluster, reader: Client) -> None:
    assert reader.ask("XREAD BLOCK 0 STREAMS a $") == []
    _write(cluster, "XADD a 1 f v")
    assert reader.take() == [[[b"a", [[b"1-0", [b"f", b"v"]]]]]]
    reader.send("XREAD BLOCK 50 STREAMS a $")
    cluster.advance(100)
    assert reader.take() == [None]


def test_watch_at_a_follower_notices_a_change_that_has_not_arrived(cluster: Cluster, reader: Client) -> None:
    assert reader.ask("WATCH a", "MULTI", "GET a", "EXEC", "WATCH a")[3:] == [[None], b"OK"]
    cluster.isolate("node2")
    _write(cluster, "SET a 1")
    reader.send("MULTI", "GET a", "EXEC")
    cluster.heal()
    cluster.advance(200)
    assert reader.take() == [b"OK", b"QUEUED", None]


def test_a_watch_from_a_follower_guards_no_write(cluster: Cluster, reader: Client) -> None:
    reader.ask("WATCH a")
    cluster.elect("node2")
    assert reader.ask("MULTI", "SET a 1", "EXEC") == [b"OK", b"QUEUED", None]
