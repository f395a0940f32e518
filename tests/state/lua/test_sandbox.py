"""Lua sandbox: scripts cannot reach Python, the system or later scripts."""

import pytest

from ironkv.errors import CommandError
from ironkv.resp.replies import Reply
from ironkv.state.lua.interpreter import Interpreter
from tests.state.lua import callers

interpreter = Interpreter("7.2.4")


def run(script: str) -> Reply:
    return callers.run(interpreter, script)


REACHABLE = """
    local seen, found = {}, {}
    local function look(value, path)
        local kind = type(value)
        if kind == 'userdata' and value ~= cjson.null then found[#found + 1] = path .. ' is userdata' end
        if kind == 'thread' then found[#found + 1] = path .. ' is a thread' end
        if kind ~= 'table' or seen[tostring(value)] then return end
        seen[tostring(value)] = true
        for key, item in pairs(value) do
            look(key, path .. '.key')
            look(item, path .. '.' .. tostring(key))
        end
        local meta = getmetatable(value)
        if meta then look(meta, path .. ':meta') end
    end
    look(_G, '_G') look(getmetatable(''), 'string')
    for _, name in ipairs({'redis', 'string', 'cjson'}) do look(_G[name], name) end
    return found"""


def test_scripts_cannot_reach_python_objects() -> None:
    assert run(REACHABLE) == []


@pytest.mark.parametrize(
    "name",
    [
        "io",
        "package",
        "require",
        "module",
        "debug",
        "dofile",
        "loadfile",
        "print",
        "newproxy",
        "setfenv",
        "getfenv",
        "python",
    ],
)
def test_unsafe_globals_do_not_exist(name: str) -> None:
    reply = run(f"return {name}")
    assert isinstance(reply, CommandError)
    assert f"nonexistent global variable '{name}'" in str(reply)
    assert run(f"return tostring(rawget(_G, '{name}'))") == b"nil"


def test_errors_do_not_contain_python_objects() -> None:
    """Known exploits of lupa begin with an object of a function or an exception (CVE-2024-34084)."""
    for script in (
        "local ok, e = pcall(redis.call, 'crash') return type(e)",
        "local ok, e = pcall(redis.call, {}) return type(e)",
        "local ok, e = pcall(redis.call, string.rep('x', 100), function() end) return type(e)",
        "local ok, e = pcall(redis.sha1hex, {}) return type(e)",
        "local ok, e = xpcall(function() redis.call('fail') end, type) return type(e)",
        "local ok, e = pcall(redis.log, 3, setmetatable({}, {__tostring = error})) return type(e)",
        "local ok, e = pcall(struct.pack, 'i8', 0/0) return type(e)",
        "local ok, e = pcall(struct.unpack, 'd', '') return type(e)",
        "local ok, e = pcall(cmsgpack.unpack, '\\203') return type(e)",
        "local ok, e = pcall(redis.call('x').__class__) return type(e)",
        "return type(redis.call)",
    ):
        try:
            assert run(script) in (b"string", b"function", b"nil")
        except ZeroDivisionError:
            assert "crash" in script


@pytest.mark.parametrize(
    "script",
    [
        "return redis.call.__globals__",
        "return redis.call['__class__']",
        "return getmetatable(redis.call)['__index']",
        "return redis.sha1hex.__self__",
        "return ('').__class__.x",
        "return cjson.null.__class__",
    ],
)
def test_python_attributes_are_not_accessible(script: str) -> None:
    assert isinstance(run(script), CommandError)


def test_scripts_can_read_the_metatable_of_the_globals() -> None:
    assert run("return type(getmetatable(_G).__index)") == b"function"
    assert run("return tostring(getmetatable(redis))") == b"nil"
    assert "nonexistent global variable 'x'" in str(run("return getmetatable(_G).__index({}, 'x')"))


def test_byte_code_is_not_loaded() -> None:
    assert run("return type(loadstring(string.dump(function() end)))") == b"nil"
    assert "attempt to call a nil value" in str(run("return loadstring(string.dump(function() end))()"))
    assert b"unexpected symbol" in run("local f, e = loadstring('\\27Lua\\81') return e")
    pieces = "local n = 0 local function piece() n = n + 1 return ({'\\27', 'Lua'})[n] end "
    assert b"unexpected symbol" in run(pieces + "local f, e = load(piece) return e")
    with pytest.raises(CommandError, match="unexpected symbol near 'char"):
        run("\x1bLua")


@pytest.mark.parametrize(
    "spoil",
    [
        "string.len = nil",
        "_G.x = 1",
        "rawset(_G, 'x', 1)",
        "rawset(string, 'x', 1)",
        "table.insert(_G, 1)",
        "setmetatable(string, {})",
        "setmetatable(_G, nil)",
        "getmetatable(_G).__index = {}",
        "rawset(getmetatable(_G), '__index', nil)",
        "getmetatable('').__index = {}",
        "getmetatable('').__index.x = 1",
        "getmetatable('').x = 1",
        "for k in pairs(string) do string[k] = nil end",
        "local g = loadstring('return _G')() g.x = 1",
        "coroutine.wrap(function() _G.x = 1 end)()",
        "cjson.null.x = 1",
        "cjson.new = nil",
    ],
)
def test_scripts_cannot_change_globals_for_later_scripts(spoil: str) -> None:
    assert isinstance(run(spoil), CommandError)
    seen = "rawget(_G, 'x') == nil, ('abc'):len(), rawget(string, 'x') == nil, #redis, ('a').x == nil"
    assert run(f"return {{{seen}}}") == [1, 3, 1, 0, 1]
