"""Drafts on real nodes: all replicas reach the state that a script has seen."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.admin.client.connection import encode
from tests.state.commands.compare import written_out
from tests.state.commands.strategies import GROUPS
from tests.state.commands.strategies.common import KEYS, Args
from tests.support.scripts import all_equal, run, send_script
from tests.support.virtual_cluster import Cluster, VirtualNode

CALL = "return redis.pcall(unpack(ARGV))"
BESIDE = "redis.call('SET', 'other', 1) return ARGV[1] and redis.call(unpack(ARGV))"
"""Script that always has an effect, and runs the command of its arguments."""
MANY = 300
"""More elements than a draft copies at once (`overlay.FEW`)."""
FILL: dict[str, Callable[[bytes], list[list[Any]]]] = {
    "lists": lambda key: [["RPUSH", key, *(f"e{i}" for i in range(MANY))]],
    "sets": lambda key: [["SADD", key, *(f"m{i}" for i in range(MANY))]],
    "zsets": lambda key: [["ZADD", key, *(word for i in range(MANY) for word in (i % 7, f"m{i}"))]],
    "hashes": lambda key: [["HSET", key, *(word for i in range(MANY) for word in (f"f{i}", "v"))]],
    "streams": lambda key: [["XADD", key, f"{i}-1", "f", "v"] for i in range(1, MANY)],
    "strings": lambda key: [["SET", key, "value", "EX", 1000]],
}
"""Group of commands -> requests that fill a key for them."""
SEQUENCES = st.sampled_from(sorted(FILL)).flatmap(
    lambda group: st.tuples(
        st.sampled_from([None, group]),
        st.lists(st.lists(st.one_of(GROUPS[group]), min_size=1, max_size=3), min_size=1, max_size=12),
    )
)
"""(Group for which keys are filled before, batches of commands)."""


def repeated(node: VirtualNode, script: str, *keys: str) -> Any:
    """Run a script twice, because the first run also logs its text. Return the second reply."""
    client = node.client()
    run(client, script, *keys)
    return run(client, script, *keys)


@pytest.mark.parametrize(
    "script",
    [
        "redis.call('SADD', KEYS[1], 1, 2, 3) return redis.call('SPOP', KEYS[1])",
        "redis.call('INCR', KEYS[1]) return redis.pcall('LPUSH', KEYS[1], 1)",
        "redis.call('FLUSHDB') return redis.call('INCR', KEYS[1])",
        "redis.call('HSET', KEYS[1], 'f', 1) return redis.call('HPEXPIRE', KEYS[1], 9999, 'FIELDS', 1, 'f')",
        "redis.call('XADD', KEYS[1], '*', 'f', 1) redis.pcall('XGROUP', 'CREATE', KEYS[1], 'g', 0) return 1",
    ],
    ids=["chooses at random", "fails", "clears a database", "field deadlines", "consumer groups"],
)
def test_replicas_stay_equal(cluster: Cluster, leader: VirtualNode, script: str) -> None:
    repeated(leader, script, "k")
    assert all_equal(cluster)


def test_blocked_client_hears_that_a_script_has_deleted_its_key(leader: VirtualNode) -> None:
    script = "return redis.call('DEL', KEYS[1])"
    client = leader.client()
    blocked = leader.client()
    run(client, script, "s")
    client.ask("XGROUP CREATE s g $ MKSTREAM")
    assert blocked.ask("XREADGROUP GROUP g c BLOCK 0 STREAMS s >") == []
    assert run(client, script, "s") == 1
    assert blocked.take()[0].startswith("-NOGROUP")


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [["DEL", "{x}a"], ["UNLINK", "{x}a"], ["INCREX", "{x}a", "EXAT", "1"], ["SET", "{x}a", 1, "NX"]],
    ids=lambda command: command[0],
)
@pytest.mark.parametrize("before", ["SET {x}a 1 PX 1500", "HSET {x}a f v"])
def test_expired_key_keeps_its_place(
    cluster: Cluster, leader: VirtualNode, before: str, command: list[object]
) -> None:
    client = leader.client()
    run(client, BESIDE)
    client.ask(before, "HPEXPIRE {x}a 1500 FIELDS 1 f", "SET {x}b 1")
    cluster.advance(1510)  # the key has expired, but is not purged yet
    client.raw(encode(["EVAL", BESIDE, "0", *command]))
    cluster.settle()
    client.ask("SET {x}a 2")
    cluster.advance(10_000)
    assert all_equal(cluster)


def test_command_that_only_converts_leaves_replicas_equal(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    run(client, BESIDE)
    client.ask("RPUSH l a b c", f"LINSERT l BEFORE missing {'x' * 9000}")  # a small quicklist
    client.raw(encode(["EVAL", BESIDE, "0", "LPOP", "l", "0"]))
    cluster.settle()
    assert all_equal(cluster)


def test_client_that_begins_to_track_hears_of_later_effects(cluster: Cluster, leader: VirtualNode) -> None:
    reader = leader.client()
    writer = leader.client()
    setting = "return redis.call('SET', KEYS[1], 'new')"
    getting = "return redis.call('GET', KEYS[1])"
    run(writer, setting, "j")
    run(writer, getting, "j")
    writer.ask("SET k old")
    reader.ask("HELLO 3", "CLIENT TRACKING ON")
    for client, script, key in ((writer, setting, "j"), (reader, getting, "k"), (writer, setting, "k")):
        send_script(client, script, key)  # all in one entry
    cluster.settle().advance(1000)
    assert reader.take() == [b"old", [b"invalidate", [b"k"]]]


def test_deleted_hashes_are_not_listed_any_more(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    run(client, BESIDE)
    for number in range(50):
        client.ask(f"HSET s{number} f v", f"HEXPIRE s{number} 86400 FIELDS 1 f")
        client.raw(encode(["EVAL", BESIDE, "0", "DEL", f"s{number}"]))
        cluster.settle()
    assert not leader.keyspace.database(0).field_deadlines.by_name


@pytest.mark.extended
@settings(
    max_examples=150,
    suppress_health_check=[
        HealthCheck.too_slow, HealthCheck.function_scoped_fixture, HealthCheck.data_too_large,
    ],
)  # fmt: skip
@given(sequence=SEQUENCES)
def test_random_scripts_give_equal_replicas(
    cluster: Cluster, leader: VirtualNode, sequence: tuple[str | None, list[list[Args]]]
) -> None:
    filled, batches = sequence
    client = leader.client()
    client.ask("FLUSHALL")
    run(client, CALL)
    if filled:
        client.raw(b"".join(encode(request) for key in KEYS[:4] for request in FILL[filled](key)))
        cluster.settle()
    for place, batch in enumerate(batches):
        requests = [["EVAL", CALL, "0", *written_out(words, place)] for words in batch]
        client.raw(b"".join(map(encode, requests)))
        cluster.settle()
    client.vanish()
    assert all_equal(cluster)
