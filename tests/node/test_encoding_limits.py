"""Encoding limits: sizes at which a value changes its encoding.

They can be set, and are equal on all replicas.
"""

import os
import random
from collections.abc import Iterator
from itertools import product

import pytest

from ironkv.state.commands.admin.encoding_limits import SIZES
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables import encoding_limits
from ironkv.state.tables.encoding_limits import DEFAULT, EncodingLimits
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "25"))


@pytest.fixture(autouse=True)
def usual() -> Iterator[None]:
    yield
    encoding_limits.active = DEFAULT


# -- effects, compared with Redis

CHOICES: dict[str, tuple[int, ...]] = {
    "hash-max-listpack-entries": (0, 2),
    "hash-max-listpack-value": (0, 3),
    "set-max-intset-entries": (1, 3),
    "set-max-listpack-entries": (0, 2, 4),
    "set-max-listpack-value": (0, 3),
    "list-max-listpack-size": (-1, 1, 3),
    "zset-max-listpack-entries": (0, 2),
    "zset-max-listpack-value": (0, 3),
    "hll-sparse-max-bytes": (0, 20, 60),
    "stream-node-max-entries": (0, 1, 3),
    "stream-node-max-bytes": (0, 40),
}
"""Limits with their test values."""


def commands(chance: random.Random) -> Iterator[bytes]:
    words = [b"%d" % n for n in range(6)]
    long = [b"abcd", b"x" * 900, b"y" * 2000]
    for _ in range(25):
        one = chance.choice(words + long)
        two = chance.choice(words + long)
        yield from chance.choice(
            [
                [b"HSET h %b %b" % (one, two), b"HSETNX h %b 1" % one, b"HINCRBY h n 1"],
                [b"SADD i %b" % chance.choice(words)],
                [b"SADD t %b %b" % (one, two), b"SUNIONSTORE t2 t i", b"SINTERSTORE t3 t t2"],
                [b"RPUSH l %b %b" % (one, two), b"LSET l 0 %b" % two, b"LPOP l"],
                [b"ZADD z %b %b" % (chance.choice(words), two), b"ZINCRBY z 1 %b" % one],
                [b"ZUNIONSTORE u 2 z v", b"ZADD v 1 %b" % two, b"ZRANGESTORE w z 0 -1"],
                [b"PFADD p %b %b" % (one, two), b"GET p", b"PFMERGE q p", b"GET q"],
                [b"XADD s * f %b" % one, b"XADD s * g %b" % two, b"XTRIM s MAXLEN ~ 3", b"XLEN s"],
                [b"DEL h", b"DEL i z"],
                [b"RENAME h h2", b"SMOVE i i2 1"],
            ]
        )


@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(EXAMPLES))
def test_encodings_match_redis(oracle: Oracle, seed: int) -> None:
    chance = random.Random(seed)
    local = Local()
    oracle.ask([b"FLUSHALL"])
    chosen = {name: chance.choice(choices) for name, choices in CHOICES.items() if chance.random() < 0.6}
    try:
        for name, value in chosen.items():
            assert oracle.ask([b"CONFIG", b"SET", name.encode(), b"%d" % value]) == b"+OK\r\n"
            assert local.do(f"IRONKV THRESHOLDS {name} {value}") is not None
        for line in commands(chance):
            args = line.split(b" ")
            ours, theirs = local.ask(list(args)), oracle.ask(args)
            assert ours == theirs or args[0] == b"XADD", (chosen, line)
            for key in (b"h", b"i", b"z", b"u", b"w", b"h2", b"i2", b"t", b"t2", b"t3", b"l"):
                how = [b"OBJECT", b"ENCODING", key]
                assert local.ask(how) == oracle.ask(how), (chosen, line, key)
    finally:
        for name in CHOICES:
            usual = getattr(DEFAULT, SIZES[name].field)
            oracle.ask([b"CONFIG", b"SET", name.encode(), b"%d" % usual])


@pytest.mark.parametrize(
    ("size", "items", "grown", "left"),
    [
        (-1, b"x" * 1000, 5, 2), (-2, b"x" * 1000, 9, 4), (-5, b"x" * 10_000, 7, 3),
        (-99, b"x" * 10_000, 7, 3),
        (3, b"a", 4, 1), (4, b"a", 5, 2), (0, b"a", 2, 0), (100, b"x" * 1000, 9, 50),
    ],
)  # fmt: skip
def test_list_encoding_follows_its_limit(size: int, items: bytes, grown: int, left: int) -> None:
    """The expected sizes are those of t_list.c in Redis 7.2.

    A list becomes a quicklist at `grown` elements, and a listpack again at `left`.
    """
    local = Local()
    local.do(f"IRONKV THRESHOLDS list-max-listpack-size {size}")
    for count in range(1, grown + 2):
        local.reply([b"RPUSH", b"l", items])
        assert local.do("OBJECT ENCODING l") == (b"quicklist" if count >= grown else b"listpack"), count
    for count in range(grown, 0, -1):
        local.do("LPOP l")
        assert local.do("OBJECT ENCODING l") == (b"quicklist" if count > left else b"listpack"), count


def test_small_set_encoding_follows_its_limits() -> None:
    """The expected encodings are those of t_set.c in Redis 7.2."""
    for entries, longest in product((0, 2, 9), (0, 1, 3)):
        local = Local()
        local.do(f"IRONKV THRESHOLDS set-max-listpack-entries {entries} set-max-listpack-value {longest}")
        local.do("SADD s 1 22")
        assert local.do("OBJECT ENCODING s") == b"intset"
        local.do("SADD s x")
        small = entries >= 3 and longest >= 2
        assert local.do("OBJECT ENCODING s") == (b"listpack" if small else b"hashtable")


def test_member_size_limit_applies_to_new_sets() -> None:
    """SADD once failed, because it tried to check the members of a missing set."""
    local = Local()
    local.do("IRONKV THRESHOLDS set-max-listpack-value 3")
    assert [local.do("SADD s abc"), local.do("SADD t abcd"), local.do("SADD u 1 x")] == [1, 1, 2]
    assert [local.do(f"OBJECT ENCODING {key}") for key in "stu"] == [b"listpack", b"hashtable", b"listpack"]


def test_lower_limit_does_not_convert_existing_small_sets() -> None:
    """As in t_set.c of Redis 7.2, SADD to a listpack checks only the new member."""
    local = Local()
    local.do("SADD s long-enough")
    local.do("IRONKV THRESHOLDS set-max-listpack-value 3")
    local.do("SADD s abc")
    assert local.do("OBJECT ENCODING s") == b"listpack"
    local.do("SADD s abcd")
    assert local.do("OBJECT ENCODING s") == b"hashtable"


# -- replication


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    return make_cluster().boot()


def test_encoding_limits_are_equal_on_all_nodes(cluster: Cluster) -> None:
    leader = cluster.elect()
    client = leader.client()
    assert client.ask("HSET h f 1 g 2", "CONFIG SET hash-max-listpack-entries 1 timeout 9") == [2, b"OK"]
    assert client.ask("HSET i f 1 g 2") == [2]
    assert client.ask("OBJECT ENCODING h", "OBJECT ENCODING i") == [b"listpack", b"hashtable"]
    assert client.ask("CONFIG GET hash-max-ziplist-entries") == [[b"hash-max-ziplist-entries", b"1"]]
    cluster.advance(100)
    cluster.settle()
    digests = {slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}
    assert len(digests) == 1
    assert {node.keyspace.tables.encoding_limits for node in cluster.nodes.values()} == {
        EncodingLimits(hash_entries=1)
    }
    follower = next(node for node in cluster.nodes.values() if node is not leader)
    assert follower.client().ask("CONFIG SET hash-max-listpack-entries 7") == [b"OK"]
    assert {node.keyspace.tables.encoding_limits.hash_entries for node in cluster.nodes.values()} == {7}


def test_encoding_limits_change_in_command_order(cluster: Cluster) -> None:
    client = cluster.elect().client()
    lines = [
        "SADD a 1",
        "CONFIG SET set-max-intset-entries 0",
        "SADD b 1",
        "OBJECT ENCODING a",
        "OBJECT ENCODING b",
    ]
    assert client.ask(*lines) == [1, b"OK", 1, b"intset", b"listpack"]
    replies = client.ask("MULTI", "CONFIG SET set-max-intset-entries 5", "SET x 1", "EXEC")
    assert "in a transaction" in str(replies[-1][0])
    assert client.ask("CONFIG GET set-max-intset-entries") == [[b"set-max-intset-entries", b"0"]]


def test_snapshots_keep_encoding_limits() -> None:
    one = Keyspace()
    other = Keyspace()
    usual = slot_codec.encode_globals(one)
    one.tables.encoding_limits = EncodingLimits(list_size=7, stream_bytes=0)
    assert slot_codec.encode_globals(one) != usual
    slot_codec.decode_globals(other, slot_codec.encode_globals(one))
    assert other.tables.encoding_limits == one.tables.encoding_limits
    slot_codec.decode_globals(other, usual)
    assert other.tables.encoding_limits == DEFAULT


def test_encoding_limits_are_separate_for_each_keyspace(leader_pair: tuple[VirtualNode, VirtualNode]) -> None:
    """One process may hold several keyspaces, as here.

    Each entry applies with the limits of its own keyspace.
    """
    one, other = leader_pair
    assert one.client().ask("CONFIG SET zset-max-listpack-entries 0", "ZADD z 1 a") == [b"OK", 1]
    assert other.client().ask("ZADD z 1 a", "OBJECT ENCODING z") == [1, b"listpack"]
    assert one.client().ask("OBJECT ENCODING z") == [b"skiplist"]


@pytest.fixture
def leader_pair(make_cluster: Maker) -> tuple[VirtualNode, VirtualNode]:
    return make_cluster().boot().elect(), make_cluster().boot().elect()
