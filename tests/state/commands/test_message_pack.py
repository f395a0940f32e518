"""cmsgpack.unpack: random and damaged texts, compared with a real Redis."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgpack import ExtType, packb

from tests.profiles import in_turn
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle

local = Local()

COMPARE = b"""
    local function shown(value)
        if value ~= value then return 'nan' end
        if type(value) == 'number' then return 'number:' .. string.format('%.17g', value) end
        if type(value) ~= 'table' then return type(value) .. ':' .. tostring(value) end
        local words = {}
        for key, item in pairs(value) do words[#words + 1] = shown(key) .. '=' .. shown(item) end
        return '{' .. table.concat(words, ',') .. '}' .. #value
    end
    local function results(ok, ...)
        local words = {tostring(ok)}
        for i = 1, select('#', ...) do words[i + 1] = shown((select(i, ...))) end
        return table.concat(words, ' ')
    end
    local function without_offset(ok, first, ...)
        if ok then return ok, ... end
        return ok, first
    end
    return {results(pcall(cmsgpack.unpack, ARGV[1])),
        results(without_offset(pcall(cmsgpack.unpack_limit, ARGV[1], 5000)))}"""
"""Decodes a text with `unpack` and with `unpack_limit`.

The results include the types of all values and the order of iteration.
"""

scalars = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-(2**63), 2**64 - 1),
    st.floats(),
    st.binary(max_size=40),
    st.text(max_size=40),
    st.builds(ExtType, st.integers(0, 127), st.binary(max_size=20)),
)
keys = st.one_of(st.text(max_size=10), st.integers(-1, 3), st.booleans())
values = st.recursive(
    scalars,
    lambda inner: st.one_of(st.lists(inner, max_size=20), st.dictionaries(keys, inner, max_size=20)),
    max_leaves=60,
)


def compare(oracle: Oracle, text: bytes) -> None:
    request = [b"EVAL", COMPARE, b"0", text]
    assert local.ask([*request]) == oracle.ask(request)


@given(value=values, has_bin_type=st.booleans())
def test_texts_decode_as_in_redis(oracle: Oracle, value: object, has_bin_type: bool) -> None:
    compare(oracle, packb(value, use_bin_type=has_bin_type))


@given(value=values, length=st.integers(0, 4_000))
def test_texts_that_end_early_fail_as_in_redis(oracle: Oracle, value: object, length: int) -> None:
    text = packb(value, use_bin_type=False)
    compare(oracle, text[: length % len(text)])


@pytest.mark.slow
def test_every_sign_decodes_as_in_redis(oracle: Oracle) -> None:
    for sign in range(256):
        for turn, body in enumerate((b"\0", b"\x01", b"\x7f", b"\x80\0", b"\xff", b"\x7f\xf0\0\0\0\0\0\0")):
            for length in in_turn((0, 1, 2, 3, 4, 7, 8), turn, parts_in_ci=3):
                compare(oracle, bytes([sign]) + (8 * body)[:length])


def test_deep_and_wide_texts(oracle: Oracle) -> None:
    for text in (
        b"\x91" * 1_000,
        b"\x91" * 1_000 + b"\xc0",
        b"\x90" * 1_000,
        b"\xdc\x0f\x00" + b"\x80" * 0xF00,
    ):
        compare(oracle, text)
