"""A large reply that a script only returns does not enter Lua, where similar strings take quadratic time."""

import pytest

from ironkv.resp.replies import OK, ByProtocol, Members, Pairs, Reply, encode
from ironkv.state.lua.interpreter import Interpreter
from tests.state.lua import callers

JOBS = [b"%01000d" % number for number in range(100)]
CALL = "redis.call('jobs')"


class Answers(callers.Echo):
    def __init__(self, reply: Reply) -> None:
        super().__init__()
        self.reply = reply

    def call(self, args: list[bytes]) -> Reply:
        return self.reply


@pytest.fixture(scope="module")
def interpreter() -> Interpreter:
    return Interpreter("7.2.4")


@pytest.mark.parametrize(
    "script",
    [
        f"return {CALL}",
        "return redis.pcall('jobs')",
        f"local function fetch() return {CALL} end if true then return fetch() end",
    ],
)
def test_the_client_gets_the_very_strings_of_the_command(interpreter: Interpreter, script: str) -> None:
    reply = callers.run(interpreter, script, caller=Answers(JOBS))
    assert [*map(id, reply)] == [*map(id, JOBS)]
    assert reply is not JOBS


def test_so_does_the_client_of_a_function(interpreter: Interpreter) -> None:
    library = b"redis.register_function('f', function() return %b end)" % CALL.encode()
    assert interpreter.call(b"f", b"digest", library, [], [], Answers(JOBS))[0] is JOBS[0]


@pytest.mark.parametrize(
    "reply",
    [
        [*JOBS, None, 7],
        tuple(JOBS),
        Members(JOBS),
        dict.fromkeys(JOBS, b"v"),
        Pairs((job, 1.5) for job in JOBS),
        [[job, [b"field", job]] for job in JOBS],
        [ByProtocol(job, 1) for job in JOBS],
        [*JOBS, OK],
        [*JOBS, 2**60 + 1, True],
        b"".join(JOBS),
    ],
    ids=lambda reply: type(reply).__name__,
)
@pytest.mark.parametrize("proto", [2, 3])
def test_the_reply_equals_one_that_has_been_in_lua(
    interpreter: Interpreter, reply: Reply, proto: int
) -> None:
    passed, converted = (
        callers.run(interpreter, f"redis.setresp({proto}) {script}", caller=Answers(reply))
        for script in (f"return {CALL}", f"local reply = {CALL} return reply")
    )
    assert [encode(passed, 2), encode(passed, 3)] == [encode(converted, 2), encode(converted, 3)]


@pytest.mark.parametrize(
    "script",
    [
        f"return #{CALL}",
        f"local function fetch() return {CALL} end return #fetch()",
        f"return #select(2, xpcall(function() return {CALL} end, type))",
        "return #select(2, pcall(redis.call, 'jobs'))",
        f"return #coroutine.wrap(function() return {CALL} end)()",
        f"local t = setmetatable({{}}, {{__index = function() return {CALL} end}}) return #t.jobs",
    ],
)
def test_a_script_that_uses_the_reply_gets_it(interpreter: Interpreter, script: str) -> None:
    assert callers.run(interpreter, script, caller=Answers(JOBS)) == len(JOBS)
