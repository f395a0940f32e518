"""HyperLogLogs, compared with a real Redis byte by byte."""

import os
from random import Random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.state.types import hyperloglog
from tests.state.commands.differential import answers_agree
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.strategies import hyperloglog as strategies
from tests.state.commands.strategies.common import Args
from tests.state.commands.strategies.companions import sequences

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "100"))


@settings(
    max_examples=EXAMPLES,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large],
)
@given(sequence=sequences(strategies.COMMANDS), proto=st.sampled_from([2, 3]))
def test_random_commands_reply_as_in_redis(oracle: Oracle, sequence: list[Args], proto: int) -> None:
    answers_agree(oracle, sequence, proto)


@pytest.mark.parametrize("seed", range(2))
def test_the_bytes_are_those_of_redis(oracle: Oracle, seed: int) -> None:
    """Elements are added one at a time, to cover every step from sparse to dense."""
    rng = Random(seed)
    local = Local()
    oracle.ask([b"FLUSHALL"])
    for _ in range(2_500):
        add = [b"PFADD", b"a", rng.randbytes(rng.randrange(20))]
        assert local.ask(add) == oracle.ask(add)
        held = local.ask([b"GET", b"a"])
        assert held == oracle.ask([b"GET", b"a"])
    assert local.ask([b"PFCOUNT", b"a"]) == oracle.ask([b"PFCOUNT", b"a"])
    assert local.ask([b"STRLEN", b"a"]) == b":12304\r\n"


def _one_by_one(elements: list[bytes], sparse_max: int) -> bytes:
    log = hyperloglog.HyperLogLog(hyperloglog.EMPTY, sparse_max)
    for element in elements:
        log.add(element)
    return log.encoded()


def _at_once(elements: list[bytes], sparse_max: int) -> bytes:
    log = hyperloglog.HyperLogLog(hyperloglog.EMPTY, sparse_max)
    log.fill(elements)
    return log.encoded()


@pytest.mark.parametrize("count", [1, 2, 100, 1_000, 1_600, 2_500])
def test_many_elements_for_a_new_key_give_the_bytes_of_single_ones(count: int) -> None:
    elements = [b"%d:%d" % (count, number) for number in range(count)]
    assert _at_once(elements, 3_000) == _one_by_one(elements, 3_000)


def test_so_do_crowded_registers_at_any_limit_of_the_sparse_form(monkeypatch: pytest.MonkeyPatch) -> None:
    """An element is its register's index and value here, so that runs meet and merge all the time."""
    rng = Random(1)
    for _ in range(1_500):
        first = rng.choice((0, 63, 64, hyperloglog.REGISTERS - 12))
        values = rng.choice(((1,), (1, 1, 2), (1, 2, 3), (1, 32, 33)))
        monkeypatch.setattr(hyperloglog, "register_of", lambda word, first=first: (first + word[0], word[1]))
        elements = [bytes((rng.randrange(12), rng.choice(values))) for _ in range(rng.randrange(1, 16))]
        sparse_max = rng.choice((0, 3_000, hyperloglog.HEADER + rng.randrange(14)))
        assert _at_once(elements, sparse_max) == _one_by_one(elements, sparse_max)


def test_pfcount_trusts_the_count_that_the_string_contains(oracle: Oracle) -> None:
    local = Local()
    value = b"HYLL\x01" + bytes(3) + b"\x2a" + bytes(7) + b"\x7f\xff"
    for ask in (local.ask, oracle.ask):
        ask([b"SET", b"a", value])
        assert ask([b"PFCOUNT", b"a"]) == b":42\r\n"


def test_pfcount_does_not_change_the_string() -> None:
    local = Local()
    local.do("PFADD a 1 2 3")
    before = local.do("GET a")
    assert local.do("PFCOUNT a") == 3
    assert local.do("GET a") == before


def test_unpacking_reverses_packing() -> None:
    values = bytes(Random(1).randrange(64) for _ in range(hyperloglog.REGISTERS))
    dense = hyperloglog.EMPTY[:4] + b"\0" + bytes(11) + hyperloglog._packed(values)
    assert hyperloglog.registers(dense) == values


def test_impossible_register_values_are_rejected() -> None:
    dense = b"HYLL\0" + bytes(10) + b"\x80" + b"\xff" * (hyperloglog.DENSE_SIZE - 16)
    with pytest.raises(hyperloglog.CorruptHyperLogLog):
        hyperloglog.cardinality(dense)


def test_truncated_runs_are_rejected_and_stay_unchanged() -> None:
    local = Local()
    cut_off = b"HYLL\x01" + bytes(10) + b"\x80\x7f"
    local.reply([b"SET", b"a", cut_off])
    for args in ([b"PFADD", b"a", b"x"], [b"PFCOUNT", b"a"], [b"PFMERGE", b"b", b"a"]):
        assert isinstance(local.reply(args), hyperloglog.CorruptHyperLogLog)
    assert local.do("PFADD a") == 0
    assert local.do("GET a") == cut_off


@pytest.mark.parametrize("spread", [hyperloglog.REGISTERS, 2_000])
def test_sparse_form_has_the_registers_of_the_dense_one_however_they_are_spread(spread: int) -> None:
    rng = Random(spread)
    sparse, dense = (hyperloglog.HyperLogLog(hyperloglog.EMPTY, limit) for limit in (1 << 20, 0))
    for _ in range(3_000):
        index = rng.randrange(spread)
        value = rng.randint(1, 3)
        assert sparse.raise_to(index, value) == dense.raise_to(index, value)
    assert sparse.encoded()[4] == hyperloglog.SPARSE
    assert hyperloglog.registers(sparse.encoded()) == hyperloglog.registers(dense.encoded())
