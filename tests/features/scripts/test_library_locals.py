"""The local variables of a function library never show a call whose writes were discarded."""

from tests.support.scripts import ask
from tests.support.virtual_cluster import Cluster, VirtualNode

ONCE = """#!lua name=once
local seen = {}
redis.register_function('add_once', function(keys, args)
  if seen[args[1]] then return 'duplicate' end
  seen[args[1]] = true
  for _ = 1, tonumber(args[2] or 0) do end
  return redis.call('RPUSH', keys[1], args[1])
end)
redis.register_function{function_name='get_once', flags={'no-writes'}, callback=function(keys, args)
  if seen[args[1]] then return 'duplicate' end
  seen[args[1]] = true
  return redis.call('GET', keys[1])
end}"""
LONG = 1_000_000


def test_a_restarted_call_does_not_see_its_first_run(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    ask(client, "FUNCTION", "LOAD", ONCE)
    leader.slow_down_scripts(50)
    client.send(f"FCALL add_once 1 jobs a {LONG}")
    cluster.advance(500)
    assert client.take() == [1]
    client.send("FCALL add_once 1 jobs a")
    cluster.advance(500)
    assert client.take() == [b"duplicate"], "a completed call keeps its changes"


def test_a_restarted_transaction_does_not_see_its_completed_calls(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    ask(client, "FUNCTION", "LOAD", ONCE)
    leader.slow_down_scripts(50)
    client.ask("MULTI", "FCALL add_once 1 jobs a")
    ask(client, "EVAL", f"for _ = 1, {LONG} do end return 7", "0")
    client.send("EXEC")
    cluster.advance(500)
    assert client.take() == [[1, 7]]


def test_a_read_that_meets_an_expired_key_does_not_see_its_first_run(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    ask(client, "FUNCTION", "LOAD", ONCE)
    client.ask("SET k v PX 1")
    cluster.advance(3)
    assert client.ask("FCALL_RO get_once 1 k a") == [None]


def test_a_call_that_a_failover_has_discarded_leaves_no_trace(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    ask(client, "FUNCTION", "LOAD", ONCE)
    cluster.isolate(leader.id)
    client.send("FCALL add_once 1 jobs a")
    cluster.settle()
    client.vanish()
    cluster.advance(3_000)
    cluster.heal(lose=True)
    cluster.advance(2_000)
    assert cluster.elect(leader.id).client().ask("LLEN jobs", "FCALL add_once 1 jobs a") == [0, 1]
