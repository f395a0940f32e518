"""Function libraries in a cluster: equal on all nodes after failovers, restarts and snapshots."""

import pytest

from ironkv.state.keyspace import slot_codec
from tests.support.scripts import ask
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

TAIL = {"trailing_log_entries": 5, "trailing_log_bytes": 0}
LIBRARY = """#!lua name=counters
local calls = 0
redis.register_function('count', function(keys, args)
  calls = calls + 1
  return {calls, redis.call('INCR', keys[1])}
end)
redis.register_function{function_name='look', flags={'no-writes'}, callback=function(keys)
  return redis.call('GET', keys[1])
end}"""


def alike(cluster: Cluster) -> bool:
    return len({slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1


def test_libraries_survive_failovers_and_snapshots(make_cluster: Maker) -> None:
    cluster = make_cluster(3, snapshot=TAIL).boot()
    leader = cluster.elect()
    behind = cluster.followers()[0].id
    cluster.isolate(behind)
    client = leader.client()
    assert ask(client, "FUNCTION", "LOAD", LIBRARY) == b"counters"
    for number in range(30):
        assert client.ask("FCALL count 1 n")[0][1] == number + 1
    leader.persistence.begin()
    cluster.advance(2_000)
    cluster.heal(lose=True)
    cluster.advance(5_000)
    assert cluster.nodes[behind].journal.first_index > 10, "it was sent a snapshot"
    assert alike(cluster)
    client.ask("FCALL count 1 n")
    cluster.crash(leader.id)
    cluster.advance(3_000)
    successor = cluster.elect(behind)
    first, *others, last = successor.client().ask(
        "FCALL count 1 n", "FCALL_RO look 1 n", "FLUSHALL", "FCALL count 1 n"
    )
    assert (first[1], others, last[1]) == (32, [b"32", b"OK"], 1)
    cluster.boot(leader.id)
    cluster.advance(3_000)
    assert alike(cluster)


@pytest.fixture
def leader(make_cluster: Maker) -> VirtualNode:
    node = make_cluster(on_follower_write="forward").boot().elect()
    ask(node.client(), "FUNCTION", "LOAD", LIBRARY)
    return node


def test_followers_run_readonly_functions_and_forward_others(leader: VirtualNode) -> None:
    follower = leader.cluster.followers()[0]
    client = follower.client()
    client.send("FCALL count 1 n", "FCALL_RO look 1 n", "FUNCTION STATS")
    leader.cluster.advance(100)
    assert client.take() == [[1, 1], b"1", [b"running_script", None, b"engines", [b"LUA", COUNTS]]]


COUNTS = [b"libraries_count", 1, b"functions_count", 2]


def test_readonly_functions_are_not_logged(leader: VirtualNode) -> None:
    """They also run during CLIENT PAUSE WRITE and above `maxmemory`."""
    client = leader.client()
    assert client.ask("FCALL count 1 n", "FCALL look 1 n") == [[1, 1], b"1"]
    logged = leader.driver.proposals.stats.batches
    client.ask("CLIENT PAUSE 100000 WRITE", "CONFIG SET maxmemory 1")
    before = logged.total
    assert client.ask("FCALL look 1 n", "FCALL nope 0") == [b"1", "-ERR Function not found"]
    assert client.ask(*["FCALL look 1 n"] * 20) == [b"1"] * 20
    assert logged.total == before
    client.ask("CLIENT UNPAUSE", "CONFIG SET maxmemory 0")
    assert ask(client, "FUNCTION", "LOAD", "REPLACE", LIBRARY.replace("'GET'", "'STRLEN'")) == b"counters"
    assert client.ask("INCRBY n 20", "FCALL look 1 n", "FUNCTION FLUSH", "FCALL look 1 n") == [
        21, 2, b"OK", "-ERR Function not found",
    ]  # fmt: skip


def test_readonly_functions_do_not_see_expired_keys(leader: VirtualNode) -> None:
    client = leader.client()
    assert client.ask("SET n 1 PX 50", "FCALL look 1 n") == [b"OK", b"1"]
    leader.cluster.advance(100)
    assert client.ask("FCALL look 1 n") == [None]


def test_isolated_leader_does_not_answer_readonly_functions(leader: VirtualNode) -> None:
    client = leader.client()
    assert client.ask("SET n 5", "FCALL look 1 n") == [b"OK", b"5"]
    leader.cluster.isolate(leader.id)
    leader.cluster.advance(290)  # the other nodes may soon elect another leader
    client.send("FCALL look 1 n")
    leader.cluster.settle()
    assert b"5" not in client.take()


def test_functions_run_in_transactions(leader: VirtualNode) -> None:
    client = leader.client()
    assert client.ask("MULTI", "FCALL count 1 n", "FCALL_RO look 1 n", "FUNCTION FLUSH", "EXEC")[-1] == [
        [1, 1],
        b"1",
        b"OK",
    ]
    leader.cluster.advance(100)
    assert alike(leader.cluster)


def test_functions_respect_acl_permissions(leader: VirtualNode) -> None:
    leader.client().ask("SET b 5", "ACL SETUSER bob on >pw ~a +@all -@dangerous")
    bob = leader.client()
    replies = bob.ask(
        "AUTH bob pw", "FCALL count 1 a", "FCALL count 1 b", "FCALL_RO look 1 b", "FCALL count x b"
    )
    assert replies == [
        b"OK", [1, 1], *["-NOPERM No permissions to access a key"] * 2, "-ERR Bad number of keys provided",
    ]  # fmt: skip
    spy = (
        "#!lua name=spy\nredis.register_function{function_name='spy', flags={'no-writes'},"
        " callback=function() return redis.call('GET', 'b') end}"
    )
    assert ask(bob, "FUNCTION", "LOAD", spy) == b"spy"
    assert "NOPERM ACL failure in script" in str(bob.ask("FCALL spy 0")[0])
    assert "NOPERM ACL failure in script" in str(bob.ask("FCALL_RO spy 0")[0])
    assert leader.client().ask("FCALL spy 0") == [b"5"]


def test_writing_functions_fail_when_memory_is_full(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET n 1", "CONFIG SET maxmemory 1")
    assert "OOM" in str(client.ask("FCALL count 1 n")[0])
    assert "OOM" in str(ask(client, "FUNCTION", "LOAD", "REPLACE", LIBRARY))
    assert client.ask("FCALL look 1 n", "FCALL_RO look 1 n", "FUNCTION DELETE counters") == [
        b"1",
        b"1",
        b"OK",
    ]
    leader.cluster.advance(100)
    assert alike(leader.cluster)
