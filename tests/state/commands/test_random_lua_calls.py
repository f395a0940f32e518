"""Random calls of functions of Lua and its libraries, and random results, compared with a real Redis."""

import random

import pytest

from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle

VALUES = [
    "0", "1", "2", "3", "-1", "-2", "7.5", "-0.5", "1e15", "2^31", "2^32", "2^53", "-2^31",
    "'3'", "'0x10'", "' 12 '",
    "''", "'a'", "'abc'", "'a,b,c'", "'%d'", "'%s|%5.1f'",
    "'%a+'", "'(%w)(%w)'", "'b'", "'\\0x'", "'>I2i4'", "'s'",
    "'[1,2,{\"a\":null}]'", "'\\146\\1\\2'", "nil", "true", "false", "{}", "{1,2,3}", "{3,1,2}", "{'b','a'}",
    "{a=1}", "{1,nil,3}",
]  # fmt: skip
FUNCTIONS = [
    "string.byte", "string.char", "string.find", "string.format", "string.gmatch", "string.gsub",
    "string.len", "string.lower", "string.match", "string.rep", "string.reverse", "string.sub",
    "string.upper", "table.concat", "table.getn", "table.insert", "table.maxn", "table.remove",
    "table.sort", "table.foreach", "table.foreachi", "math.abs", "math.ceil", "math.floor", "math.fmod",
    "math.frexp", "math.ldexp", "math.log", "math.max", "math.min", "math.modf", "math.pow", "math.sqrt",
    "bit.tobit", "bit.bnot", "bit.band", "bit.bor", "bit.bxor", "bit.lshift", "bit.rshift", "bit.arshift",
    "bit.rol", "bit.ror", "bit.bswap", "bit.tohex", "cjson.encode", "cjson.decode",
    "cmsgpack.pack", "cmsgpack.unpack", "cmsgpack.unpack_one",
    "cmsgpack.unpack_limit", "struct.pack", "struct.unpack", "struct.size", "tonumber", "type", "select",
    "unpack", "rawget", "rawset", "rawequal", "next", "ipairs", "pairs", "pcall", "error", "assert",
    "setmetatable", "loadstring", "redis.sha1hex", "redis.error_reply", "redis.status_reply", "redis.log",
    "redis.setresp",
]  # fmt: skip

SHOW = """
local function shown(value, depth)
    if type(value) == 'table' and depth < 3 then
        local words = {}
        for k, v in pairs(value) do words[#words + 1] = shown(k, 3) .. '=' .. shown(v, depth + 1) end
        table.sort(words)
        return '{' .. table.concat(words, ',') .. '}'
    end
    if type(value) == 'number' or type(value) == 'string' then return type(value) .. ':' .. value end
    return type(value) == 'boolean' and tostring(value) or type(value)
end
local function all(...)
    local words = {}
    for i = 1, select('#', ...) do words[i] = shown((select(i, ...)), 0) end
    return table.concat(words, ' ')
end
"""
CALLS = 40
"""Number of calls for each seed."""


@pytest.mark.parametrize("seed", range(25))
def test_random_lua_calls_reply_as_in_redis(oracle: Oracle, seed: int) -> None:
    rng = random.Random(seed)
    local = Local()
    differing = []
    for _ in range(CALLS):
        arguments = ", ".join(rng.choice(VALUES) for _ in range(rng.choice([0, 1, 1, 2, 2, 3, 4])))
        call = f"{rng.choice(FUNCTIONS)}({arguments})"
        script = f"{SHOW} return all(pcall(function() local a, b, c, d = {call} return a, b, c, d end))"
        request = [b"EVAL", script.encode(), b"0"]
        theirs = oracle.ask(request)
        ours = local.ask(list(request))
        if b"nan" in ours:
            continue  # its sign depends on the C library
        if ours != theirs:
            differing.append(f"{call}\n  Redis  {theirs!r}\n  IronKV {ours!r}")
    assert not differing, "\n".join(differing)


STATE = [
    "SET s hello", "HSET h a 1 b 2 c 3", "SADD set a", "ZADD z 1 a 2.5 b", "XADD x 1-1 a b c d",
    "RPUSH l " + " ".join(map(str, range(100))),
]  # fmt: skip
ITEMS = [
    "1", "'a'", "true", "false", "nil", "1.5", "-2.7", "''", "'b\\r\\nc'", "2^53", "function() end",
    "string.rep('x', 31)", "string.rep('x', 32)", "string.rep('x', 256)", "string.rep('x', 70000)",
    "redis.call('get', 's')", "redis.call('get', 'none')", "redis.call('mget', 's', 'none', 's')",
    "redis.call('lrange', 'l', 0, 9)", "redis.call('lrange', 'l', 0, 70)", "redis.call('hgetall', 'h')",
    "redis.call('smembers', 'set')", "redis.call('zrange', 'z', 0, -1, 'withscores')",
    "redis.call('xrange', 'x', '-', '+')", "redis.call('zscore', 'z', 'a')",
    "redis.call('set', 's', 'hello')",
    "redis.pcall('unknown')", "redis.pcall()", "redis.pcall('lpush', 's', 'x')", "redis.pcall('get', {})",
    "setmetatable({1, 2}, {__index = {ok = 'x'}})",
]  # fmt: skip
FIELDS = [
    "ok = 'x'", "ok = 1", "err = 'E x'", "double = 1.5", "big_number = '12'", "map = {a = 'b'}", "map = 1",
    "set = {a = true}", "verbatim_string = {format = 'txt', string = 'a'}", "other = 1",
]  # fmt: skip


def table(rng: random.Random, depth: int) -> str:
    """Return a table with elements, with elements at given places, and with named fields."""
    parts = []
    for _ in range(rng.randrange(6)):
        kind = rng.choice(["element"] * 6 + ["place", "field", "field"])
        item = table(rng, depth - 1) if depth and rng.random() < 0.4 else rng.choice(ITEMS)
        place = f"[{rng.randrange(5)}] = {item}"
        parts.append({"element": item, "place": place, "field": rng.choice(FIELDS)}[kind])
    return f"{{{', '.join(parts)}}}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_random_results_reply_as_in_redis(oracle: Oracle, seed: int) -> None:
    rng = random.Random(seed)
    local = Local()
    for command in STATE:
        assert oracle.ask(command.encode().split()) == local.ask(command.encode().split())
    differing = []
    for _ in range(10 * CALLS):
        proto = rng.choice([2, 3])
        result = rng.choice(["t", "{t}", "#t", "{unpack(t)}", "cmsgpack.pack(t)"])
        change = rng.choice(["", "", "t[#t + 1] = 'last'", "t[1] = 'first'", "t.ok = 'late'", "t[2] = nil"])
        script = f"redis.setresp({rng.choice([2, 3])}) local t = {table(rng, 3)} {change} return {result}"
        request = [b"EVAL", script.encode(), b"0"]
        theirs = oracle.ask(request, proto)
        ours = local.ask(list(request), proto)
        if ours != theirs:
            differing.append(f"{script}\n  Redis  {theirs[:200]!r}\n  IronKV {ours[:200]!r}")
    assert not differing, "\n".join(differing[:5])
