"""Hostile scripts by name: each attacks the node that runs it.

`python -m tests.state.lua.hostile NAME` runs one in its own process.
"""

import resource
import sys
import time
from pathlib import Path
from typing import Final

from ironkv.errors import CommandError
from ironkv.state.lua.interpreter import Interpreter
from tests.state.lua.callers import Echo, Ended, run

RUN_S: Final = 0.3
"""Duration after which the caller ends a run."""
MEMORY: Final = 5 << 30
RESIDENT_KB: Final = 2_800_000
"""Maximum resident memory of a process that runs a hostile script: twice the limit of the Lua state."""
LEFT_KB: Final = 1_500
"""Maximum memory of the Lua state after a hostile script. It counts against `maxmemory`."""

_SPARSE = "local t = {} for i = 0, 30 do t[2^i] = 1 end "
_LONG = "local s = ('1'):rep(1e8) "

SCRIPTS: Final = {
    # numbers that C takes for an int: CVE-2025-46817 and relatives
    "unpack to the largest int": "return unpack({1}, 0, 2147483647)",
    "unpack from the smallest int": "return unpack({1}, -2147483648, 2147483647)",
    "unpack beyond an int": "return unpack({}, 2^32, 2^33 - 1)",
    "rep nan": "string.rep('x', 0/0) while true do end",
    "rep of nothing": "return string.rep('', 2147483647)",
    "rep of too much": "return string.rep('x', 2e9)",
    "rep inf": "return string.rep('x', 1/0)",
    "insert at the smallest int": "table.insert({}, -2147483648, 1)",
    "select": "return select(-2147483648, 1)",
    "random": "return math.random(0/0, 1/0)",
    "tohex (CVE-2024-31449)": "return bit.tohex(65535, -2147483648)",
    # tables whose length is a billion
    "insert far below the first element": "local t = {} while true do table.insert(t, 1e4 - 2^25, 1) end",
    "remove, less sparse": "local t = {} for i = 24, 0, -1 do t[2^i] = 1 end "
    "while true do table.remove(t, 1) end",
    "insert, sparse": _SPARSE + "table.insert(t, 1, 1)",
    "remove, sparse": _SPARSE + "table.remove(t, 1)",
    "concat, sparse": _SPARSE + "table.concat(t)",
    "foreachi, sparse": _SPARSE + "table.foreachi(t, function() end)",
    "sort by a function of C": _SPARSE + "table.sort(t, rawequal)",
    # long work for one instruction, or in one function of C
    "trim an error": "return redis.error_reply('x' .. string.rep('\\n', 4000000) .. 'x')",
    "read numbers": _LONG + "while true do local n = s + 1 end",
    "read a number that doubled": "local s = '1' for i = 1, 27 do s = s .. s end while s + 1 do end",
    "tonumber": _LONG + "while true do tonumber(s) end",
    "compare": _LONG + "local a, b = s .. 'a', s .. 'b' while true do local c = a < b end",
    "join": _LONG + "while true do local x = s .. 'b' end",
    "upper": "local s = ('x'):rep(3e7) while true do s:upper() end",
    "upper of too much": _LONG + "while true do s:upper() end",
    "concat with long separators": "local s, t = ('x'):rep(1e6), {} for i = 1, 500 do t[i] = '' end "
    "while true do pcall(table.concat, t, s) end",
    "concat with separators below zero": "local t = {} for i = 1, 1000 do t[-i] = '' end "
    "return table.concat(t, ('x'):rep(1e6), -1000, -1)",
    "concat of numbers": "local t = {} for i = 1, 2^20 do t[i] = 1e308 end while true do table.concat(t) end",
    "gsub with many copies": "return ('a'):rep(2e4):gsub('', ('%0'):rep(1e6))",
    "gsub with a long value": "return #('a'):rep(4e4):gsub('a', {a = ('b'):rep(1e4)})",
    "a long class": "local s, p = ('a'):rep(24000), '[' .. ('b'):rep(24000) .. ']+' "
    "while true do s:find(p) end",
    "a long pattern": "return string.find('a', ('*'):rep(2^27))",
    "a long error": "error({err = ('\\255'):rep(8e7)})",
    "a long line for the log": "local x, t = ('x'):rep(2^20), {} for i = 1, 7900 do t[i] = x end "
    "redis.log(0, unpack(t))",
    "format with quotes": "local s = ('\\0'):rep(8e6) while true do string.format('%q', s) end",
    "format with too many quotes": "local s = ('\\0'):rep(3e7) while true do string.format('%q', s) end",
    "reverse": "local s = ('x'):rep(1e7) while true do s:reverse() end",
    "sort long texts": "local x, t = ('a'):rep(1e7), {} for i = 1, 1e5 do t[i] = x end table.sort(t)",
    "more and more arguments": "local function f(...) return f(1, ...) end f()",
    "many long arguments": "local x, t = ('x'):rep(2^20), {} for i = 1, 7900 do t[i] = x end "
    "while true do redis.call(unpack(t)) end",
    "a few long arguments": "local x, t = ('x'):rep(7e7), {} for i = 1, 24 do t[i] = x end "
    "while true do redis.call(unpack(t)) end",
    "some arguments of middle length": "local s = ('x'):rep(1e7) while true do redis.call('g'"
    + ", s" * 23
    + ") end",
    "arrays in MessagePack": "local s = '\\220\\3\\252' .. ('\\144'):rep(1018) "
    "while true do cmsgpack.unpack(s) end",
    "long formats": "while true do string.format('%99.99f', 1e308) end",
    "next in an empty table": "local t = {} for i = 1, 4e6 do t[i] = 1 end for i = 1, 4e6 do t[i] = nil end "
    "while true do next(t) end",
    "find without a pattern": "local s, p = ('a'):rep(1e7), ('a'):rep(5e6) .. 'b' return s:find(p, 1, true)",
    "backtrack": "return string.find(string.rep('a', 30), string.rep('a?', 30) .. string.rep('a', 30))",
    "backtrack far": "return ('a'):rep(30000):find('a-a-a-a-b')",
    "hashes that collide": "local t = {} for i = 1, 1e9 do local k, n = {}, i for j = 1, 20 do "
    "k[j], n = n % 2 == 0 and 'xa' or 'xb', math.floor(n / 2) end t[i] = table.concat(k) end",
    # memory
    "double a text": "while true do pcall(function() local s = 'x' while true do s = s .. s end end) end",
    "tables": "local t = {} while true do t[#t + 1] = {} end",
    "fill ARGV": "for i = 1, 1e8 do ARGV[i] = {i, i, i, i, i, i, i, i} end",
    "fill the buffer of cjson": "local x, t = ('x'):rep(1e5), {} for i = 1, 1e4 do t[i] = x end "
    "cjson.encode(t)",
    "texts of the decoders": "cjson.decode('1' .. (' '):rep(4e6)) cmsgpack.unpack_one(('x'):rep(4e6))",
    "fill, then call": "local x, t = ('x'):rep(2^20), {} for i = 1, 505 do t[i] = x .. i end "
    "while true do t[#t + 1] = redis.call('g', #t) end",
    "fill, then pass tables": "local x, t = ('x'):rep(2^18), {} for i = 1, 1e9 do t[i] = x .. i "
    "redis.pcall({}, {}, {}) end",
    "fill with digests": "local t = {} for i = 1, 1e9 do t[i] = redis.sha1hex(i) end",
    # recursion
    "recursion": "local function f() return 1 + f() end return f()",
    "pcall in pcall": "local function f() return pcall(f) end return f()",
    "a handler of the hook's overflow": "local function f() for i = 1, 3000 do end "
    "xpcall(f, function() while true do end end) end f()",
    "gsub in gsub": "local function f() return (('x'):gsub('x', f)) end return f()",
    "coroutine in coroutine": "local function f() return coroutine.wrap(f)() end return f()",
    "a table in itself": "local t = {} t[1], t[2] = t, t return t",
    "cjson": "return cjson.decode(('['):rep(1e6))",
    "cmsgpack": "return cmsgpack.unpack('\\221\\255\\255\\255\\255')",
    "struct": "return struct.pack('i2147483648', 1)",
    # compiling
    "parameters before ... (CVE-2014-5461)": "local p = {} for i = 1, 190 do p[i] = 'p' .. i end "
    "assert(loadstring('local function f(' .. table.concat(p, ',') .. ',...) return ... end return f()'))()",
    "functions without parameters": "return (loadstring('...' .. ('function '):rep(4e5)))",
    "brackets before parameters": "return (loadstring('...' .. ('[='):rep(2e6)))",
    "words before parameters": "return (loadstring('--...\\n' .. ('a '):rep(2e6)))",
    "too many words": "return (loadstring('--...\\n' .. ('a '):rep(7e6)))",
    "quotes before parameters": "return (loadstring('...' .. ('\"\\\\'):rep(2e6)))",
    "names of chunks (CVE-2025-49844)": "for i = 1, 1e9 do loadstring('return ' .. i, 'n\\0' .. i) end",
    "long brackets (CVE-2025-46819)": "return (loadstring('return [' .. ('='):rep(4e6)))",
    "byte code (CVE-2015-4335)": "return (loadstring('\\27Lua'))",
    "elseif": "loadstring('local a if a then ' .. ('elseif a then '):rep(290000) .. 'end')",
    "and": "loadstring('local a return a ' .. (' and a'):rep(600000))",
    "parentheses": "return (loadstring(('('):rep(1e6)))",
}


def main(name: str) -> None:
    """Run one script, and then a harmless one in the same Lua state."""
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY, MEMORY))
    interpreter = Interpreter("7.2.4")
    began = time.process_time()
    try:
        outcome = str(run(interpreter, SCRIPTS[name], caller=Echo(RUN_S)))
    except Ended:
        outcome = "ended"
    except CommandError as error:
        outcome = str(error)
    took = time.process_time() - began
    left_kb = run(interpreter, "return collectgarbage('count')")
    assert isinstance(left_kb, int)
    assert left_kb < LEFT_KB, f"{left_kb} KB of garbage are left"
    assert run(interpreter, "local t = {} for i = 1, 1e4 do t[i] = {i} end return #t") == 10_000
    # `ru_maxrss` would include the memory of the process that has started this one.
    resident_kb = int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])
    assert resident_kb < RESIDENT_KB, f"{resident_kb} KB"
    print(f"{took:.1f} s: {outcome[:100]!a}")  # an error may have bytes that are not UTF-8


if __name__ == "__main__":
    main(sys.argv[1])
