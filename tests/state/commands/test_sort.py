"""SORT, compared with a real Redis."""

import os
import random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.state.commands import ordering
from ironkv.state.commands.table import find
from tests.state.commands.compare import answer
from tests.state.commands.differential import answers_agree
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies import sorting
from tests.state.commands.strategies.common import Args
from tests.state.commands.strategies.companions import sequences

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "250"))


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(sequence=sequences(sorting.COMMANDS), proto=st.sampled_from([2, 3]))
def test_random_commands_reply_as_in_redis(oracle: Oracle, sequence: list[Args], proto: int) -> None:
    answers_agree(oracle, sequence, proto)


def test_sort_after_a_number_out_of_range(oracle: Oracle) -> None:
    local = Local()
    oracle.ask([b"FLUSHALL"])
    for request in (b"RPUSH a 2.5 1", b"RPUSH b 1e400", b"SORT b", b"SORT a"):
        args = request.split()
        assert answer(local.ask, args) == answer(oracle.ask, args)


@pytest.mark.parametrize("weight", [b"", b" 1", b"1 ", b"1\0x", b"\0", b"0x10", b"+1", b"1e-400"])
def test_odd_weights_are_parsed_as_in_redis(oracle: Oracle, weight: bytes) -> None:
    requests = [
        [b"RPUSH", b"a", weight, b"2"],
        [b"SORT", b"a"],
        [b"RPUSH", b"b", b"x"],
        [b"SET", b"wx", weight],
    ]
    local = Local()
    oracle.ask([b"FLUSHALL"])
    for args in (*requests, [b"SORT", b"b", b"BY", b"w*"]):
        assert answer(local.ask, args) == answer(oracle.ask, args)


def test_equal_weights_give_the_same_order_on_every_node() -> None:
    local = Local()
    local.do("RPUSH a 3 1 2")
    assert local.do("SORT a BY w_* ALPHA") == [b"3", b"1", b"2"]
    assert local.do("SORT a BY w_*") == [b"1", b"2", b"3"]
    local.do("SADD s x y z a b c")
    assert local.do("SORT s BY nosort STORE d") == 6
    assert local.do("LRANGE d 0 -1") == [b"a", b"b", b"c", b"x", b"y", b"z"]


@pytest.mark.parametrize(("count", "encoding"), [(100, b"listpack"), (5_000, b"quicklist")])
def test_stored_results_have_the_smallest_encoding(count: int, encoding: bytes) -> None:
    local = Local()
    local.reply([b"RPUSH", b"a", *(b"%d" % number for number in range(count))])
    assert local.do("SORT a STORE b") == count
    assert local.do("OBJECT ENCODING b") == encoding


def test_sort_keys_are_the_source_and_the_last_destination() -> None:
    args = b"SORT k BY STORE GET STORE LIMIT STORE x STORE d1 STORE d2".split()
    assert find(args).key_args(args) == [b"k", b"d2"]


@pytest.mark.parametrize("descending", [False, True])
def test_sorting_in_buckets_equals_a_plain_sort(monkeypatch: pytest.MonkeyPatch, descending: bool) -> None:
    monkeypatch.setattr(ordering, "BUCKET", 16)
    rng = random.Random(5)
    for count in (16, 17, 33, 1000):
        elements = [b"%d" % rng.randrange(200) for _ in range(count)]
        found = ordering.in_order(elements, lambda element: int(element) // 3, descending)
        assert found == sorted(elements, key=lambda element: int(element) // 3, reverse=descending)
