"""Replies that are far larger than the Lua values from which they are made."""

import pytest

from ironkv.state.lua.interpreter import Interpreter, LuaOutOfMemory
from tests.state.lua import callers

interpreter = Interpreter("7.2.4")
interpreter.fit_into(256 << 20)
REPEATED = "local s, t = string.rep('x', 2^21), {} for i = 1, %d do t[i] = %s end return %s"


@pytest.mark.sweep
@pytest.mark.parametrize(
    "script",
    [
        REPEATED % (1_000, "s", "t"),
        REPEATED % (1_000, "s", "{map = t}"),
        REPEATED % (1_000, "{verbatim_string = {format = 'txt', string = s}}", "t"),
        "local t = {string.rep('x', 20000)} for i = 1, 40 do t = {t, t} end return t",
    ],
    ids=["array", "map", "verbatim", "nested"],
)
def test_reply_is_limited_before_it_is_built(script: str) -> None:
    with pytest.raises(LuaOutOfMemory):
        callers.run(interpreter, script)


@pytest.mark.extended
def test_each_reply_has_the_whole_limit() -> None:
    for _ in range(2):
        assert len(callers.run(interpreter, REPEATED % (20, "s", "t"))) == 20


def test_the_strings_of_an_array_are_not_copied_one_by_one() -> None:
    """Such copies take memory, and Lua compares those of nearly equal strings with each other."""
    small = Interpreter("7.2.4")
    small.fit_into(48 << 20)
    script = "local t = {} for i = 1, %d do t[i] = string.rep(i + 1000, 2500) end return t"
    assert len(callers.run(small, script % 850)) == 850
