"""Pattern matcher in Lua compared with the one in C."""

import random

import pytest
from lupa import lua51

from ironkv.state.lua.interpreter import Interpreter
from tests.profiles import scaled
from tests.state.lua.callers import Echo, run

ITEMS = [
    "a", "b", ".", "%a", "%d", "%s", "[ab]", "[^a]", "[a-c]", "[%d_]", "%1", "%b()", "%f[%a]", "()", "(", ")",
    "%", "%%", "%.", "x", "-", "[]]", "[^]a]", "[a-]", "[%a-z]", "]", "%W", "$", "^", "[", "%f", "%b", "%bx",
    "(a)", "\0",
]  # fmt: skip
REPEATS_MAX = 2
"""Maximum repeats per pattern. With more, the matcher in C could take too long."""

SCRIPT = r"""
local text, pattern, init, replacement = ARGV[1], ARGV[2], tonumber(ARGV[3]), ARGV[4]
local function shown(ok, ...)
    local words = {tostring(ok)}
    for i = 1, select('#', ...) do words[#words + 1] = tostring((select(i, ...))) end
    -- without the place of an error
    if ok then return table.concat(words, '|') end
    return (table.concat(words, '|'):gsub('^false|[^|]-:%d+: ', 'false|'))
end
local function all()
    local found = {}
    for a, b in string.gmatch(text, pattern) do found[#found + 1] = tostring(a) .. ',' .. tostring(b) end
    return table.concat(found, ';')
end
return table.concat({
    shown(pcall(function() return string.find(text, pattern, init) end)),
    shown(pcall(function() return string.match(text, pattern, init) end)),
    shown(pcall(function() return string.gsub(text, pattern, replacement) end)),
    shown(pcall(function() return string.gsub(text, pattern, replacement, 2) end)),
    shown(pcall(function() return string.gsub(text, pattern, function(a, b) return (b or a) .. '!' end) end)),
    shown(pcall(function() return string.gsub(text, pattern, {a = 'X', b = false}) end)),
    shown(pcall(all)),
}, '\n')"""


def test_patterns_match_as_in_c(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.state.lua.interpreter.MATCH_STEPS", 0)
    lua = lua51.LuaRuntime(encoding=None)
    by_c = lua.eval(b"function(ARGV) " + SCRIPT.encode() + b" end")
    ours = Interpreter("7.2.4")
    chance = random.Random(7)
    for _ in range(scaled(1_500, in_ci=400)):
        repeats = [chance.choice("*+-?") for _ in range(chance.randint(1, REPEATS_MAX))]
        words = [chance.choice(ITEMS) + sign for sign in repeats]
        words += [chance.choice(ITEMS) for _ in range(chance.randint(0, 3))]
        chance.shuffle(words)
        pattern = chance.choice(["", "", "^", "a", "ab"]) + "".join(words) + chance.choice(["", "", "$"])
        text = "".join(chance.choice("aabbc d1_(). x]%") for _ in range(chance.randint(40, 60)))
        init = chance.choice([1, 1, 2, -2, 20, -20, 0, 500])
        argv = [
            text.encode(),
            pattern.encode(),
            b"%d" % init,
            chance.choice([b"<%0>", b"%1", b"r", b"%%", b""]),
        ]
        expected = by_c(lua.table_from(argv))
        assert ours.run(b"patterns", SCRIPT.encode(), [], argv, Echo()) == expected, (text, pattern, init)


@pytest.mark.parametrize(
    ("pattern", "size"),
    [
        (b".*:(.*)", 46),
        (b".*:(.*)", 2_000),
        (b"^(.-):(%d+)$", 1_000),
        (b"^(%d*)x(%d*)x(%d*)x([^:]+):(%d+)$", 1_000),
    ],
)
def test_usual_patterns_are_matched_in_c(pattern: bytes, size: int) -> None:
    """The matcher in Lua is thirty times slower. It shows by the kilobytes of its tables."""
    script = """
        collectgarbage()
        local before = collectgarbage('count')
        assert(string.match(ARGV[1], ARGV[2]))
        return collectgarbage('count') - before"""
    assert run(Interpreter("7.2.4"), script, b":1".rjust(size, b"x"), pattern) < 4


def test_the_matcher_in_lua_skips_to_a_literal_prefix() -> None:
    """Trying each start of this text would take a second, with a poll every millisecond."""
    caller = Echo()
    job = b'{"data":"%b","id":"7"}' % (b"x" * 1_000_000)
    script = "return string.match(ARGV[1], ARGV[2])"
    assert run(Interpreter("7.2.4"), script, job, b'"id":"(.-)"', caller=caller) == b"7"
    assert caller.polls < 10
