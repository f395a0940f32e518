"""Deadlines of hash fields on nodes: followers, new leaders, scripts, transactions, and idle clusters."""

import pytest

from ironkv.admin.client.connection import encode
from ironkv.state.keyspace import slot_codec
from tests.support.virtual_cluster import Client, Cluster, VirtualNode


def ask(client: Client, *words: str) -> object:
    client.raw(encode([*words]))
    client.node.cluster.advance(100)
    (reply,) = client.take()
    return reply


def test_expired_field_stays_expired_under_the_next_leader(cluster: Cluster, leader: VirtualNode) -> None:
    cluster.nodes[leader.id].client().ask("HSET h keep 1", "HSETEX h PX 1000 FIELDS 1 f v")
    cluster.advance(900)
    assert leader.client().ask("HGET h f") == [b"v"]
    cluster.advance(100)
    assert leader.client().ask("HGET h f", "HGETALL h") == [None, [b"keep", b"1"]]
    # The wall clock of the next leader is behind, but the log holds the expiry.
    for node in cluster.followers():
        node.wall_off_ms = -60_000.0
    cluster.crash(leader.id)
    successor = cluster.elect()
    assert successor.client().ask("HGET h f", "HLEN h") == [None, 1]


def test_get_finds_no_key_after_the_last_field_has_expired(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("HSETEX h PX 1 FIELDS 1 f v")
    cluster.advance(1)
    assert client.ask("GET h", "TYPE h") == [None, b"none"]


def test_fields_and_keys_expire_together_on_every_node(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask(
        "MULTI", "HSETEX h PX 1000 FIELDS 2 f v g w", "HPERSIST h FIELDS 1 g", "SET k v PX 1000", "EXEC"
    )
    for _ in range(15):
        cluster.advance(100)
        for node in cluster.nodes.values():
            client = node.client().send("MULTI", "GET k", "HGET h f", "HKEYS h", "EXEC")
            cluster.advance(5)
            value = client.take()[-1][0]
            assert client.replies[-1] == (
                [None, None, [b"g"]] if value is None else [b"v", b"v", [b"f", b"g"]]
            )
    assert value is None


def test_fields_are_freed_without_clients(cluster: Cluster, leader: VirtualNode) -> None:
    leader.client().ask("HSETEX h PX 1000 FIELDS 2 f v g w", "HSETEX i PX 1000 FIELDS 1 f v", "HSET i g w")
    cluster.advance(5_000)
    for node in cluster.nodes.values():
        database = node.keyspace.database(0)
        assert len(database) == 1
        assert database.field_deadlines.by_name == {}
        assert node.keyspace.counters.expired_fields == 3
    digests = {slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}
    assert len(digests) == 1
    info = leader.client().ask("INFO stats")[0]
    assert b"expired_subkeys:3\r\n" in info


@pytest.mark.parametrize("in_transaction", [False, True])
def test_scripts_set_and_see_deadlines(cluster: Cluster, leader: VirtualNode, in_transaction: bool) -> None:
    client = leader.client()
    client.ask("HSET h f v g w k x")
    script = """
        redis.call('HPEXPIRE', 'h', '1000', 'FIELDS', '1', 'f')
        redis.call('HSETEX', 'h', 'PX', '2000', 'FIELDS', '1', 'g', 'EX')
        return {redis.call('HPTTL', 'h', 'FIELDS', '3', 'f', 'g', 'k'), redis.call('HGETALL', 'h')}
    """
    if in_transaction:
        assert ask(client, "MULTI") == b"OK"
        ask(client, "EVAL", script, "0")
        (reply,) = ask(client, "EXEC")  # type: ignore[misc]
    else:
        reply = ask(client, "EVAL", script, "0")
    assert reply == [[1000, 2000, -1], [b"f", b"v", b"g", b"EX", b"k", b"x"]]
    assert ask(client, "EVAL", "return redis.call('HGET', 'h', 'f')", "0") == b"v"
    cluster.advance(1_000)
    assert ask(client, "EVAL", "return redis.call('HKEYS', 'h')", "0") == [b"g", b"k"]
    assert ask(client, "EVAL", "return redis.call('HSETNX', 'h', 'f', 'new')", "0") == 1
    cluster.advance(2_000)
    assert ask(client, "HKEYS", "h") == [b"k", b"f"]
    digests = {slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}
    assert len(digests) == 1


def test_transactions_see_one_time(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("HSETEX h PX 1000 FIELDS 1 f v", "HSET h g w")
    cluster.advance(1_000)
    replies = client.ask("MULTI", "HGET h f", "HINCRBY h f 5", "HPTTL h FIELDS 1 f", "HLEN h", "EXEC")
    assert replies[-1] == [None, 5, [-1], 2]


def test_pipelined_writes_treat_expired_fields_as_new(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("HSETEX h PX 1000 FIELDS 2 a 1 b 2", "HSET h k 1")
    cluster.advance(1_000)
    assert client.ask(*(f"HSET h {field} 9" for field in "abkcd")) == [1, 1, 0, 1, 1]
    assert client.ask("HPTTL h FIELDS 2 a b", "HLEN h") == [[-1, -1], 5]


def test_expiry_of_a_field_counts_as_a_change_of_a_watched_hash(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    leader.driver.expires_actively = False
    client.ask("HSETEX h PX 100 FIELDS 1 f v", "WATCH h", "MULTI", "SET a 1")
    cluster.advance(150)
    assert client.ask("EXEC", "EXISTS a") == [None, 0]


@pytest.mark.slow
@pytest.mark.parametrize(
    "writes",
    [
        ["HDEL h f"], ["HPERSIST h FIELDS 1 f"], ["HSET h f w"], ["HSET h f w"] * 5, ["HGETDEL h FIELDS 1 f"],
        ["HGETEX h PERSIST FIELDS 1 f"], ["HEXPIRE h 0 FIELDS 1 f"], ["SET h v"], ["SET h v"] * 5,
        ["SET h v EX 9"], ["MSET h v"], ["SET k v", "RENAME k h"], ["SADD s a", "SUNIONSTORE h s"],
        ["EVAL redis.call('hdel','h','f') 0"],
    ],
)  # fmt: skip
def test_info_counts_only_hashes_that_have_deadlines(
    cluster: Cluster, leader: VirtualNode, writes: list[str]
) -> None:
    client = leader.client()
    client.ask("HSET h keep 1", "HSETEX h EX 1000 FIELDS 1 f v")
    assert b"subexpiry=1" in client.ask("INFO keyspace")[0]
    client.ask(*writes)
    cluster.advance(100)
    for node in cluster.nodes.values():
        assert b"subexpiry=0" in node.client().ask("INFO keyspace")[0]
