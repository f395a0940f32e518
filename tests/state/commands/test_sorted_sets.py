"""Sorted sets, compared with a real Redis and with a sorted list, and their encodings."""

import os
from random import Random
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.state.tables import encoding_limits
from ironkv.state.tables.encoding_limits import EncodingLimits
from ironkv.state.types import zsets
from ironkv.state.types.zsets import LexBound, SortedSet
from tests.state.commands.compare import agree, answer, written_out
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies import expiration, keys
from tests.state.commands.strategies import zsets as strategies
from tests.state.commands.strategies.common import KEYS, Args, call, several, spoiled
from tests.state.commands.strategies.common import keys as any_key
from tests.state.commands.wire import meaning

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "200"))

ZSETS = st.one_of(strategies.COMMANDS)
SETS = call("SADD", any_key, several(strategies.members))
SOUND = st.one_of(ZSETS, ZSETS, ZSETS, SETS, st.one_of(keys.COMMANDS), st.one_of(expiration.COMMANDS))
SEQUENCES = st.lists(st.one_of(SOUND, SOUND, SOUND, spoiled(SOUND)), min_size=5, max_size=40)


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(sequence=SEQUENCES, proto=st.sampled_from([2, 3]), small=st.sampled_from([(2, 3), (512, 128)]))
def test_random_commands_reply_as_in_redis_with_small_blocks(
    oracle: Oracle, sequence: list[Args], proto: int, small: tuple[int, int]
) -> None:
    local = Local()
    block, listpack_most = small
    limit = b"zset-max-listpack-entries"
    for args in ([b"FLUSHALL"], [b"SELECT", b"0"], [b"CONFIG", b"SET", limit, b"%d" % listpack_most]):
        oracle.ask(args, proto)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(zsets, "BLOCK", block)
        patch.setattr(encoding_limits, "active", EncodingLimits(zset_entries=listpack_most))
        try:
            for place, words in enumerate(sequence):
                args = written_out(words, place)
                theirs = answer(lambda args: oracle.ask(args, proto), args)
                ours = answer(lambda args: local.ask(args, proto), args)
                assert agree(args, ours, theirs), f"{args}\n  Redis   {theirs!r}\n  IronKV  {ours!r}"
            for key in KEYS:
                how = [b"OBJECT", b"ENCODING", key]
                if meaning(oracle.ask([b"TYPE", key], proto)) == b"zset":
                    assert local.ask(how, proto) == oracle.ask(how, proto), key
        finally:
            oracle.ask([b"CONFIG", b"SET", limit, b"128"])


# -- compared with a sorted list

names = st.integers(0, 40).map(lambda n: b"m%d" % n)
numbers = st.sampled_from([-1.5, 0.0, -0.0, 1.0, 2.0, 3.0, float("inf"), float("-inf")])

changes = st.one_of(
    st.tuples(st.just("set"), names, numbers),
    st.tuples(st.just("set"), names, numbers),
    st.tuples(st.just("set"), names, numbers),
    st.tuples(st.just("remove"), names),
    st.tuples(st.just("take"), st.integers(0, 40), st.integers(0, 10)),
    st.tuples(st.just("look"), names, numbers, st.integers(0, 40), st.integers(0, 40)),
)


def check_invariants(zset: SortedSet) -> None:
    scored = zset.scored(0, len(zset))
    assert scored == sorted(scored, key=lambda pair: (pair[1], pair[0])), "Z1"
    assert sorted(scored) == sorted(zset.by_position()), "Z1"
    assert all(zset._blocks), "Z2"
    assert all(len(block) <= 2 * zsets.BLOCK for block in zset._blocks), "Z2"
    tops = [(scores[-1], block[-1]) for block, scores in zip(zset._blocks, zset._block_scores, strict=True)]
    assert zset._tops == tops, "Z2"
    if zset._ranks is not None:
        sizes = list(map(len, zset._blocks))
        for block in range(len(sizes) + 1):
            assert zset._ranks.before(block) == sum(sizes[:block]), "Z3"
    assert [zset._positions[name] for name in zset._names] == list(range(len(zset))), "N1"


@settings(max_examples=EXAMPLES, deadline=None)
@given(st.lists(changes, max_size=80), st.sampled_from([2, 5, 512]), st.sampled_from([3, 1_000]))
def test_sorted_sets_behave_like_sorted_lists(steps: list[Any], block: int, listpack_most: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(zsets, "BLOCK", block)
        patch.setattr(encoding_limits, "active", EncodingLimits(zset_entries=listpack_most))
        zset = SortedSet()
        model = dict[bytes, float]()
        for step in steps:
            _do(zset, model, *step)
            check_invariants(zset)
            assert dict(zset.by_position()) == model
        again = zset.copy()
        check_invariants(again)
        assert (list(again.by_position()), again.encoding()) == (list(zset.by_position()), zset.encoding())


def test_a_new_score_stores_no_second_copy_of_the_member() -> None:
    zset = SortedSet()
    first = b"member%d" % len(zset)
    zset.set(first, 1.0)
    zset.set(bytes(bytearray(first)), 2.0)
    assert zset.members(0, 1)[0] is first


def _do(zset: SortedSet, model: dict[bytes, float], what: str, *given: Any) -> None:
    order = sorted((score, name) for name, score in model.items())
    match what, given:
        case "set", [name, score]:
            zset.set(name, score)
            model[name] = score
        case "remove", [name]:
            assert zset.remove(name) is (model.pop(name, None) is not None)
        case "take", [start, count]:
            taken = order[start : start + count]
            assert zset.take(start, start + len(taken)) == [(name, score) for score, name in taken]
            for _, name in taken:
                del model[name]
        case "look", [name, score, start, stop]:
            stop = min(stop, len(model))
            assert zset.members(start, stop) == [name for _, name in order[start:stop]]
            assert zset.below_score(score) == sum(value < score for value in model.values())
            assert zset.up_to_score(score) == sum(value <= score for value in model.values())
            rank = order.index((model[name], name)) if name in model else None
            assert (zset.rank(name), zset.score(name)) == (rank, model.get(name))


@given(st.sets(names), names, names, st.booleans(), st.booleans(), st.booleans())
def test_lex_ranges_return_the_members_between_the_bounds(
    there: set[bytes], low: bytes, high: bytes, above: bool, below: bool, skiplist: bool
) -> None:
    zset = SortedSet.rebuilt(
        b"skiplist" if skiplist else b"listpack", [(name, 1.0) for name in sorted(there)]
    )
    for lower in (LexBound(low, above), LexBound(infinite=-1), LexBound(infinite=1)):
        for upper in (LexBound(high, below), LexBound(infinite=-1), LexBound(infinite=1)):
            expected = [name for name in sorted(there) if lower.is_below(name) and upper.is_above(name)]
            for backwards in (False, True):
                assert zset.members(*zset.lex_range(lower, upper, backwards=backwards)) == expected


def test_lex_ranges_of_unequal_scores_do_not_depend_on_the_blocks() -> None:
    random = Random(1)
    grown = SortedSet()
    for _ in range(3_000):
        grown.set(b"m%d" % random.randrange(10**6), random.randrange(5))
    restored = SortedSet.rebuilt(grown.encoding(), grown.by_position())
    bounds = LexBound(b"m3"), LexBound(b"m5")
    assert grown.lex_range(*bounds) == restored.lex_range(*bounds)


def test_scans_return_every_member_that_stays() -> None:
    rng = Random(5)
    for _ in range(100):
        zset = SortedSet()
        for n in range(300):
            zset.set(b"%d" % n, float(rng.randrange(9)))
        always = {name for name, _ in zset.by_position()}
        found = set()
        cursor = 0
        while True:
            cursor, scored = zset.scan(cursor, 10)
            found.update(name for name, _ in scored)
            if not cursor:
                break
            for name in rng.sample(sorted(always), min(3, len(always))):
                zset.remove(name)
                always.discard(name)
            for _ in range(4):
                zset.set(b"%d" % rng.randrange(250, 350), float(rng.randrange(9)))
        assert always <= found


def test_blocks_are_split_and_merged_again() -> None:
    rng = Random(7)
    zset = SortedSet()
    members = [b"%d" % n for n in range(5_000)]
    for member in rng.sample(members, len(members)):
        zset.set(member, float(len(member)))
        zset.rank(member)
    check_invariants(zset)
    for member in rng.sample(members, 4_500):
        assert zset.remove(member)
    check_invariants(zset)
    assert len(zset._blocks) < 10


# -- details


def test_zrank_returns_the_score_on_request() -> None:
    local = Local(now_ms=1_000)
    local.do("ZADD a 1 x 2.5 y")
    assert local.ask(b"ZRANK a y WITHSCORE".split(), 2) == b"*2\r\n:1\r\n$3\r\n2.5\r\n"
    assert local.ask(b"ZREVRANK a y withscore".split(), 3) == b"*2\r\n:0\r\n,2.5\r\n"
    assert local.ask(b"ZRANK a nope WITHSCORE".split(), 2) == b"*-1\r\n"
    assert local.ask(b"ZRANK b x WITHSCORE".split(), 3) == b"_\r\n"
    assert str(local.do("ZRANK a x SCORE")) == "ERR syntax error"
    assert str(local.do("ZRANK a x WITHSCORE y")) == "ERR wrong number of arguments for 'zrank' command"


def test_zrandmember_rejects_excessive_counts() -> None:
    local = Local(now_ms=1_000)
    local.do("ZADD a 1 x 2 y")
    assert len(local.do("ZRANDMEMBER a -100000")) == 100_000
    assert str(local.do("ZRANDMEMBER a -9223372036854775807")).startswith("ERR value is out of range: ")


@pytest.mark.parametrize(("pairs", "encoding"), [(128, b"listpack"), (129, b"skiplist")])
def test_zadd_of_many_pairs_creates_a_skiplist(pairs: int, encoding: bytes) -> None:
    local = Local(now_ms=1_000)
    local.reply([b"ZADD", b"a", *[b"1", b"x"] * pairs])
    assert local.do("OBJECT ENCODING a") == encoding


LINES = [
    "ZADD a 0 x 1 y 2 z",
    *(f"ZADD a {n} m{n}" for n in range(125)),
    "OBJECT ENCODING a",
    "ZADD a 1 one-more",
    "OBJECT ENCODING a",
    "ZREMRANGEBYRANK a 5 -1",
    "OBJECT ENCODING a",
    "ZUNIONSTORE b 1 a",
    "OBJECT ENCODING b",
    f"ZADD b 1 {'x' * 65}",
    "OBJECT ENCODING b",
    "ZRANGESTORE c b 0 1",
    "OBJECT ENCODING c",
    "ZRANGESTORE c b 0 -1",
    "OBJECT ENCODING c",
    "ZADD d -0 x",
    "ZSCORE d x",
    f"ZADD d -0 {'x' * 65}",
    "ZADD d -0 y",
    "ZRANGE d 0 -1 WITHSCORES",
    "ZINCRBY e -0 x",
    "ZINCRBY e xx x",
    "ZADD e INCR -0 y",
    "ZRANGE e 0 -1 WITHSCORES",
    "ZADD f inf x",
    "ZINCRBY f -inf x",
    "ZADD f INCR -inf x",
    "ZUNIONSTORE g 2 f f WEIGHTS 1 -1",
    "ZRANGE g 0 -1 WITHSCORES",
    "ZINTERSTORE g 2 f f WEIGHTS 0 1 AGGREGATE MIN",
    "ZRANGE g 0 -1 WITHSCORES",
]


@pytest.mark.parametrize("proto", [2, 3])
def test_chosen_commands_reply_as_in_redis(oracle: Oracle, proto: int) -> None:
    local = Local()
    oracle.ask([b"FLUSHALL"])
    for line in LINES:
        args = line.encode().split()
        assert local.ask(args, proto) == oracle.ask(args, proto), line
