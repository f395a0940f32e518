"""Limits of script runs: the caller or a lack of memory ends a run. Hostile scripts do no other harm."""

import contextlib
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from ironkv.errors import CommandError, LimitExceeded
from ironkv.resp.replies import Reply
from ironkv.state.lua.interpreter import ARGUMENT_BYTES, MEMORY_BYTES, Interpreter
from tests.profiles import in_turn
from tests.state.lua.callers import MANY, Echo, Ended, run
from tests.state.lua.hostile import SCRIPTS

RUN_S = 0.05
PROCESSOR_S = 6
"""Maximum processor time of a hostile script: a second between two polls, on a slow machine."""

interpreter = Interpreter("7.2.4")

ENDLESS = {
    "loop": "while true do end",
    "pcall": "while true do pcall(function() while true do end end) end",
    "pcall of an error": "while true do pcall(error) end",
    "handler": "xpcall(error, function() while true do end end)",
    "handler of the end": "local function f() while true do end end while true do xpcall(f, f) end",
    "coroutine": "local co = coroutine.wrap(function() while true do end end) while true do pcall(co) end",
    "coroutines": "while true do coroutine.wrap(function() end)() end",
    "resumed": "local co = coroutine.create(function() while true do coroutine.yield() end end) "
    "while true do coroutine.resume(co) end",
    "metamethod": "return setmetatable({}, {__index = function() while true do end end}).x",
    "comparison": "table.sort({1, 2, 3, 4, 5}, function() while true do end end)",
    "gsub": "return (('x'):gsub('x', function() while true do end end))",
    "commands": "while true do redis.call('get', 'x') end",
    "failing commands": "while true do pcall(redis.call, 'fail') end",
    "maps": "redis.setresp(3) while true do redis.call('map') end",
    "load": "load(function() while true do end end)",
    "reply": "local a = {} a[1], a[2] = a, a return a",
    "log": "while true do redis.log(redis.LOG_WARNING, 'x') end",
}


@pytest.mark.parametrize("name", ENDLESS)
def test_a_caller_can_end_a_run(name: str, caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(Ended):
        run(interpreter, ENDLESS[name], caller=Echo(RUN_S))
    assert run(interpreter, "return 1") == 1
    assert not caplog.messages, "the run will be repeated"


def test_an_exception_in_a_command_ends_a_run() -> None:
    for script in ("redis.call('crash')", "pcall(redis.call, 'crash')", "xpcall(redis.pcall, type, 'crash')"):
        with pytest.raises(ZeroDivisionError):
            run(interpreter, f"{script} redis.call('crash') return 1")


@pytest.mark.speed
def test_a_run_is_polled_often() -> None:
    """The caller is polled at least 100 times per second of processor time."""
    caller = Echo(0.5)
    began = time.thread_time()
    with pytest.raises(Ended):
        run(interpreter, "local n = 0 while true do n = n + 1 end", caller=caller)
    assert caller.polls > 100 * (time.thread_time() - began)


@pytest.mark.parametrize("name", MANY)
def test_the_conversion_of_a_large_reply_is_polled(name: bytes) -> None:
    """Lua may need long for strings whose hashes collide."""
    caller = Echo()
    assert run(interpreter, b"return #redis.call('%b')" % name, caller=caller) == 50_000
    assert caller.polls >= 1_000


@pytest.mark.extended
def test_a_run_without_memory_is_an_error() -> None:
    for script in ("local s = 'x' while true do s = s .. s end", "return ('x'):rep(2e9)"):
        with pytest.raises(CommandError, match="not enough memory"):
            run(interpreter, script)
        assert run(interpreter, "return 1") == 1


def test_a_run_takes_no_more_memory_than_the_process_can_get() -> None:
    limited = Interpreter("7.2.4")
    growing = "local t = {} for i = 1, 60 do t[i] = i .. ('x'):rep(2^20) end return #t"
    assert run(limited, growing) == 60
    limited.fit_into(0)
    with pytest.raises(CommandError, match="not enough memory"):
        run(limited, growing)
    with pytest.raises(CommandError, match="not enough memory"):
        run(limited, "return 1", b"x" * (50 << 20))
    assert run(limited, "return 1") == 1
    limited.fit_into(1 << 40)
    assert run(limited, growing) == 60


FULL = """
    local keep, new, char = {}, {}, string.char
    for i = 1, 255000 do keep[i] = char(i % 256, math.floor(i / 256) % 256, math.floor(i / 65536), 1) end
    for i = 1, 20000 do new[i] = 1 end
    local function free() return LIMIT - collectgarbage('count') end
    for _, kb in ipairs({16384, 512, 64}) do
        while free() > 4 * kb + 600 do keep[#keep + 1] = ('x'):rep(kb * 1024 - #keep % 1000) end
    end
    for i = 1, 20000 do new[i] = redis.call('new') end
    return 1"""


class NewStrings(Echo):
    """Answers each command with another string."""

    answered = 0

    def call(self, args: list[bytes]) -> Reply:
        self.answered += 1
        return b"new%d" % self.answered


def fill_memory() -> None:
    """Add strings to a nearly full memory, so that Lua's table of strings doubles while lupa adds one."""
    script = FULL.replace("LIMIT", str(MEMORY_BYTES >> 10))
    assert run(Interpreter("7.2.4"), script, caller=NewStrings(60)) == 1


def least_memory() -> Interpreter:
    """Return an interpreter of a full node."""
    limited = Interpreter("7.2.4")
    limited.fit_into(0)
    return limited


def fill_least_memory_with_replies() -> None:
    script = "local t = {} for i = 1, 1e6 do t[i] = redis.call('new') end"
    with pytest.raises(CommandError, match="not enough memory"):
        run(least_memory(), script, caller=NewStrings())


def fill_least_memory_by_argv() -> None:
    """Fill a table that outlives its script, and may so leave no memory even for a collection."""
    limited = least_memory()
    for width in range(1, 20, 3):
        with pytest.raises(CommandError, match="not enough memory"):
            run(limited, f"for i = 1, 1e8 do ARGV[i] = {{{'i, ' * width}}} end")
        limited.fit_into(width << 22)
        limited.fit_into(0)
        assert run(limited, "return #ARGV", b"x") == 1


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("fill", [fill_memory, fill_least_memory_with_replies, fill_least_memory_by_argv])
def test_a_full_memory_does_not_hang_or_end_the_process(fill: Callable[[], None]) -> None:
    code = f"from {__name__} import {fill.__name__} as fill; fill()"
    subprocess.run([sys.executable, "-c", code], cwd=Path(__file__).parents[3], timeout=60, check=True)


def test_arguments_too_big_for_lua_are_refused() -> None:
    with pytest.raises(CommandError, match="arguments have more than"):
        run(interpreter, "return 1", b"x" * ARGUMENT_BYTES, b"x")


class Large(Echo):
    """Answers GET and MGET with a string of 70 MB, and other commands with the bytes of their arguments."""

    def call(self, args: list[bytes]) -> Reply:
        if args[0] in (b"GET", b"MGET"):
            digits = b"1" * (70 << 20)
            return digits if args[0] == b"GET" else [digits]
        return sum(map(len, args))


@pytest.mark.parametrize("source", ["redis.call('GET', 'k')", "redis.call('MGET', 'k')[1]"])
def test_host_copies_no_more_arguments_than_fit_into_lua(source: str) -> None:
    script = f"local s = {source} return redis.call('EXISTS'{', s' * 20})"
    with pytest.raises(CommandError, match="not enough memory"):
        run(Interpreter("7.2.4"), script, caller=Large(60))


@pytest.mark.parametrize("count", [2, 23, 24, 25])
def test_few_arguments_must_fit_into_memory_too(count: int) -> None:
    script = f"return redis.call('EXISTS'{', ARGV[1]' * (count - 1)})"
    assert run(least_memory(), script, b"x" * 100_000, caller=Large(60)) == 6 + 100_000 * (count - 1)
    with pytest.raises(CommandError, match="not enough memory"):
        run(least_memory(), script, b"x" * (20_000_000 // (count - 1)), caller=Large(60))


def test_a_long_argument_is_freed_after_its_script() -> None:
    fresh = Interpreter("7.2.4")
    assert run(fresh, "return #ARGV[1]", b"x" * (20 << 20)) == 20 << 20
    assert run(fresh, "return collectgarbage('count') < 1500") == 1


def test_the_search_for_long_parameters_is_polled() -> None:
    script = "return loadstring(ARGV[1]) == nil"
    text = b"--...\n" + b"a " * 200_000
    caller = Echo()
    assert run(interpreter, script, text, caller=caller) == 1
    assert caller.polls >= 100
    with pytest.raises(Ended):
        run(interpreter, script, text, caller=Echo(0.01))
    assert run(interpreter, "return 1") == 1


def test_concat_of_many_numbers_is_polled() -> None:
    caller = Echo()
    fill = "local t = {} for i = 1, 2e5 do t[i] = 1e308 end "
    run(interpreter, fill, caller=caller)
    polls = caller.polls
    assert run(interpreter, fill + "return #table.concat(t)", caller=caller) == 6 * 200_000
    assert caller.polls - polls > polls + 20


@pytest.mark.parametrize("size", [255, 256, 257, 512, 513, 1_000])
def test_concat_in_slices_has_the_result_of_one_call(size: int) -> None:
    fill = f"local t = {{}} for i = -1, {size} do t[i] = i end "
    numbers = [b"%d" % number for number in range(-1, size + 1)]
    assert run(interpreter, fill + "return table.concat(t, ', ')") == b", ".join(numbers[2:])
    assert run(interpreter, fill + "return table.concat(t, 0, -1, #t - 1)") == b"0".join(numbers[:-1])
    error = run(interpreter, fill + "local s = table.concat(t, '', 1, #t + 1)")
    assert f"user_script:1: invalid value (nil) at index {size + 1} in table for 'concat'" in str(error)


def test_insert_and_remove_move_all_elements_of_a_large_table() -> None:
    script = """
        local t = {}
        for i = 1, 3e5 do t[i] = i end
        table.insert(t, 2, 'new')
        local seen = {#t, t[1], t[2], t[3], t[#t]}
        return {seen, table.remove(t, 1), select('#', table.remove(t, -1)), #t, t[1], t[2], t[#t]}"""
    inserted = [300_001, 1, b"new", 2, 300_000]
    assert run(interpreter, script) == [inserted, 1, 0, 300_000, b"new", 2, 300_000]


def test_the_size_of_arguments_is_found_without_joining_them() -> None:
    """Nothing can interrupt a join, which takes seconds for the longest arguments."""
    script = """
        local words = {}
        for i = 1, 40 do words[i] = ARGV[1] end
        local before = collectgarbage('count')
        return {redis.call(unpack(words)), collectgarbage('count') - before}"""
    reply = run(Interpreter("7.2.4"), script, b"x" * 500_000, caller=Large(60))
    assert isinstance(reply, list)
    size, growth_kb = reply
    assert size == 40 * 500_000
    assert isinstance(growth_kb, int)
    assert growth_kb < 100


@pytest.mark.speed
@pytest.mark.parametrize("source", ["redis.call('GET', 'k')", "redis.call('MGET', 'k')[1]"])
def test_hook_runs_more_often_after_a_large_reply(source: str) -> None:
    """Each addition reads the whole string, and allocates nothing that would start the garbage collector."""
    interpreter = Interpreter("7.2.4")
    began = time.thread_time()
    with pytest.raises(Ended):
        run(interpreter, f"local s = {source} while true do local n = s + 1 end", caller=Large(RUN_S))
    assert time.thread_time() - began < PROCESSOR_S


@pytest.mark.extended
def test_garbage_is_collected_during_a_run() -> None:
    script = "local x = ARGV[1] for i = 1, 70 do local s = x .. i end return #x"
    assert run(interpreter, script, b"x" * 10**7, caller=Echo(60)) == 10**7


@pytest.mark.speed
def test_a_script_thread_does_not_block_a_busy_one() -> None:
    """Lua runs without Python's global interpreter lock, and takes it for each command and poll."""
    outcomes: list[object] = []

    def work() -> None:
        try:
            outcomes.append(run(interpreter, "for i = 1, 200 do redis.call('get', i) end return 7"))
            run(interpreter, "while true do end", caller=Echo(0.3))
        except Ended:
            outcomes.append("ended")

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    deadline = time.monotonic() + 30
    turns = 0
    while thread.is_alive() and time.monotonic() < deadline:
        turns += 1
    assert outcomes == [7, "ended"]
    assert turns > 1_000
    assert run(interpreter, "return 1") == 1, "in this thread again"


@pytest.mark.parametrize(
    "call",
    [
        "long:upper()",
        "long:lower()",
        "long:reverse()",
        "long:format()",
        "('%q'):format(long:sub(1, 9e6))",
        "('%-5q'):rep(3):format(third, third, third)",
    ],
)
def test_c_does_not_copy_huge_strings_byte_by_byte(call: str) -> None:
    """Such a call cannot be interrupted, not even by SCRIPT KILL."""
    script = f"local long, third = ('x'):rep(2^25 + 1), ('x'):rep(3e6) local text = {call}"
    with pytest.raises(LimitExceeded, match="resulting string too large"):
        run(interpreter, script)


def test_a_huge_string_may_be_formatted_without_quotes() -> None:
    assert run(interpreter, "return #('queue:%s'):format(('x'):rep(9e6))") == 9_000_006


@pytest.mark.speed
def test_a_long_script_compiles_fast() -> None:
    began = time.process_time()
    run(interpreter, "local a, f " + "if a then return f() end " * 160_000)
    assert time.process_time() - began < 5, "it took minutes"


@pytest.mark.speed
def test_errors_in_a_long_script_are_fast() -> None:
    """Lua does not keep the line of `return f()`, so each error needs a search in the text."""
    began = time.process_time()
    script = "local function f() return unpack({}, 1, 1e9) end for i = 1, 20 do pcall(f) end return 1"
    assert run(interpreter, script + "\n" * 4_000_000, caller=Echo(60)) == 1
    assert time.process_time() - began < 5, "it took half a minute"


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("name", in_turn([*SCRIPTS], 0, parts_in_ci=3))
def test_a_hostile_script_does_not_end_its_process(name: str) -> None:
    """Each script runs in its own process, which a flaw in C would end."""
    done = subprocess.run(
        [sys.executable, "-m", "tests.state.lua.hostile", name],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-2000:]
    assert float(done.stdout.split()[0]) < PROCESSOR_S, done.stdout


@pytest.mark.extended
def test_a_run_may_end_while_its_function_is_looked_up() -> None:
    """The hook counts instructions across runs, so one of many first calls meets it in the lookup."""
    source = b"""for i = 1, 1000 do
        redis.register_function('f' .. i, function() for _ = 1, i % 7 do end return i end)
    end"""
    fresh = Interpreter("7.2.4")
    late = Echo(-1)
    for library in range(20):
        sha = b"%d" % library
        assert fresh.call(b"f1", sha, source, [], [], Echo(60)) == 1
        for i in range(2, 1001):
            with contextlib.suppress(Ended):
                assert fresh.call(b"f%d" % i, sha, source, [], [], late) == i
    assert late.polls
