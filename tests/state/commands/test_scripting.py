"""Scripts: their replies, compared with a real Redis, and the behaviour of EVAL and related commands."""

import hashlib
import sys
from pathlib import Path
from typing import Any

import pytest

from ironkv.resp.replies import Status, encode
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.redis_version import REDIS_VERSION
from ironkv.state.commands.scripting import eval, redis_call  # noqa: F401  (fills the table)
from ironkv.state.commands.scripting.redis_call import CHECKS_FIRST, Context
from ironkv.state.commands.table import every, find
from ironkv.state.keyspace.keyspace import ExpiryNotLogged
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle

SCRIPTS = Path(__file__).parent / "scripts"
NOW_MS = 1_700_000_000_123


def calls(name: str) -> list[list[bytes]]:
    """Return the EVAL requests of a file in `scripts`, whose README describes the format."""
    found = []
    for text in (SCRIPTS / f"{name}.txt").read_text().rstrip("\n").split("\n---\n"):
        first, _, rest = text.partition("\n")
        how, body = (first[1:].split(), rest) if first.startswith("@") else (["0"], text)
        found.append([b"EVAL", body.encode(), *(word.encode() for word in how)])
    return found


@pytest.mark.sweep
@pytest.mark.extended
@pytest.mark.parametrize("name", ["language", "redis_calls", "libraries"])
@pytest.mark.parametrize("proto", [2, 3])
def test_a_script_replies_as_in_redis(oracle: Oracle, name: str, proto: int) -> None:
    local = Local()
    differing = []
    for args in calls(name):
        if b"redis." in args[1]:  # it may see keys of the scripts before it
            for ask in (oracle.ask, local.ask):
                ask([b"FLUSHALL"], proto)
        theirs = oracle.ask(args, proto)
        ours = local.ask(list(args), proto)
        if ours != theirs:
            differing.append(f"{args[1]!r}\n  Redis  {theirs!r}\n  IronKV {ours!r}")
    assert not differing, "\n".join(differing)


@pytest.fixture
def local() -> Local:
    return Local(NOW_MS)


def run(local: Local, script: str, *keys_and_args: str | bytes, keys: int = 0) -> object:
    """Return the reply to EVAL."""
    words = [word.encode() if isinstance(word, str) else word for word in keys_and_args]
    return local.reply([b"EVAL", script.encode(), b"%d" % keys, *words])


# -- numbers and versions


@pytest.mark.parametrize(
    ("number", "text"),
    [
        ("0.1", b"0.1"),
        ("1/3", b"0.3333333333333333"),
        ("-0.0", b"0"),
        ("1e300", b"1e+300"),
        ("2^53", b"9007199254740992"),
    ],
)
def test_numbers_are_passed_to_commands_with_their_shortest_digits(
    local: Local, number: str, text: bytes
) -> None:
    assert run(local, f"redis.call('set', 'x', {number}) return redis.call('get', 'x')") == text


def test_set_repl_requires_one_argument(local: Local) -> None:
    assert "redis.set_repl() requires one argument." in str(run(local, "redis.set_repl()"))


def test_scripts_see_the_same_version_as_hello(local: Local) -> None:
    version = REDIS_VERSION.encode()
    major, minor, patch = map(int, version.split(b"."))
    number = major << 16 | minor << 8 | patch
    assert run(local, "return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}") == [version, number]


# -- the cache


def test_evalsha_runs_scripts_that_eval_or_script_load_cached(local: Local) -> None:
    sha = hashlib.sha1(b"return 7").hexdigest().encode()
    missing = "NOSCRIPT No matching script. Please use EVAL."
    assert str(local.reply([b"EVALSHA", sha, b"0"])) == missing
    assert run(local, "return 7") == 7
    assert local.reply([b"EVALSHA", sha.upper(), b"0"]) == 7
    assert local.reply([b"SCRIPT", b"EXISTS", sha, sha.upper(), b"x"]) == [1, 1, 0]
    assert local.reply([b"SCRIPT", b"SHOW", sha.upper()]) == b"return 7"
    assert str(local.do(f"SCRIPT SHOW {'0' * 40}")) == missing
    assert local.do("script flush sync") == local.do("SCRIPT FLUSH")
    assert str(local.reply([b"EVALSHA", sha, b"0"])) == missing
    assert local.reply([b"SCRIPT", b"LOAD", b"return 7"]) == sha
    assert local.reply([b"EVALSHA_RO", sha, b"0"]) == 7
    assert local.keyspace.tables.scripts.texts == {sha: b"return 7"}


def test_scripts_that_do_not_compile_are_not_cached(local: Local) -> None:
    for args in ([b"EVAL", b"return +", b"0"], [b"SCRIPT", b"LOAD", b"return +"]):
        assert str(local.reply(args)).startswith("ERR Error compiling script (new function): user_script:1:")
    assert local.keyspace.tables.scripts.texts == {}


def test_eval_ro_does_not_change_the_cache(local: Local) -> None:
    assert local.reply([b"EVAL_RO", b"return 1", b"0"]) == 1
    assert local.keyspace.tables.scripts.texts == {}


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("EVAL x a", "ERR value is not an integer or out of range"),
        ("EVAL x -1", "ERR Number of keys can't be negative"),
        ("EVAL x 2 a", "ERR Number of keys can't be greater than number of args"),
        ("EVALSHA short 0", "NOSCRIPT No matching script. Please use EVAL."),
        ("SCRIPT FLUSH now", "ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
        ("SCRIPT NOPE", "ERR unknown subcommand 'NOPE'. Try SCRIPT HELP."),
    ],
)
def test_malformed_calls_get_the_same_errors_as_in_redis(
    oracle: Oracle, local: Local, line: str, error: str
) -> None:
    args = line.encode().split()
    assert local.ask(args) == oracle.ask(args) == f"-{error}\r\n".encode()


# -- read-only scripts


def test_a_read_only_script_cannot_write(local: Local) -> None:
    refused = "ERR Write commands are not allowed from read-only scripts. script: "
    script = b"return redis.call('set', 'a', 1)"
    assert str(local.reply([b"EVAL_RO", script, b"0"])).startswith(refused)
    assert str(run(local, "#!lua flags=no-writes\n" + script.decode())).startswith(refused)
    assert str(local.reply([b"EVAL_RO", b"#!lua\nreturn 1", b"0"])) == (
        "ERR Can not execute a script with write flag using *_ro command."
    )
    assert local.do("GET a") is None


def test_scripts_cannot_catch_due(local: Local) -> None:
    """The node must receive `ExpiryNotLogged`, because it then logs the time and runs the script again."""
    local.do("SET a 1 PX 10")
    local.keyspace.now_ms = NOW_MS + 10
    for script in (
        b"return redis.call('get', 'a')",
        b"return redis.pcall('get', 'a')",
        b"pcall(redis.call, 'get', 'a') return 1",
        b"xpcall(function() redis.call('get', 'a') end, function() return 1 end) return 1",
        b"return coroutine.wrap(function() pcall(redis.call, 'get', 'a') return 1 end)()",
    ):
        with pytest.raises(ExpiryNotLogged):
            find([b"EVAL_RO", script, b"0"]).handler(
                local.db, [b"EVAL_RO", script, b"0"], NOW_MS + 10, context=Context()
            )
    local.now_ms = NOW_MS + 10
    assert local.reply([b"EVAL_RO", b"return redis.call('get', 'a')", b"0"]) is None


# -- effects on the keyspace


def test_writes_before_an_error_of_the_script_remain(local: Local) -> None:
    assert "boom" in str(run(local, "redis.call('set', 'a', 1) error('boom')"))
    assert local.do("GET a") == b"1"


def test_time_does_not_advance_during_a_script(local: Local) -> None:
    script = "local t = redis.call('time') for i = 1, 1e5 do end return {t, redis.call('time')}"
    assert run(local, script) == [[b"1700000000", b"123000"]] * 2


def test_select_in_a_script_does_not_change_the_connection(local: Local) -> None:
    run(local, "redis.call('select', 3) redis.call('set', 'a', 1)")
    assert local.do("GET a") is None
    assert local.keyspace.database(3).find(b"a") == b"1"


def test_scripts_do_not_share_lua_state(local: Local) -> None:
    """Each run starts without the changes of earlier ones. Otherwise results would depend on hidden state."""
    for spoiling in (
        "cjson.encode_number_precision(3) cjson.decode_max_depth(2)",
        "math.randomseed(5)",
        "redis.setresp(3)",
        "KEYS[1] = 'x' ARGV.y = 1",
        "getmetatable('').__index.foo = 1",
    ):
        run(local, spoiling)
        seen = "cjson.encode(1/3), #KEYS, #ARGV, redis.call('get', 'none') == false"
        assert run(local, f"return {{{seen}}}") == [b"0.33333333333333", 0, 0, 1]


def test_random_numbers_differ_in_every_run(local: Local) -> None:
    """This also holds after a run that set the seed."""
    script = "return math.random(1000000000)"
    seeded = "math.randomseed(7) return math.random(1000000000)"
    found = (
        [run(local, script) for _ in range(4)] + [run(local, seeded) for _ in range(2)] + [run(local, script)]
    )
    assert found[4] == found[5]
    assert len(set(found)) == 6


def test_sort_orders_sets_in_scripts(local: Local) -> None:
    local.do("SADD s aa b a azz c")
    script = "return redis.call('sort', KEYS[1], 'by', '_')"
    assert run(local, script, "s", keys=1) == [b"a", b"aa", b"azz", b"b", b"c"]


def test_wait_does_not_block_in_a_script(local: Local) -> None:
    assert run(local, "return redis.pcall('wait', '1', '0')") == 0
    assert "timeout is negative" in str(run(local, "return redis.pcall('wait', '1', '-1')"))
    assert "not an integer" in str(run(local, "return redis.pcall('wait', 'x', '1')"))


def test_published_messages_are_kept_until_the_reply(local: Local) -> None:
    script = "return {redis.call('publish', 'c', 'm'), redis.call('spublish', 's', 5)}"
    assert run(local, script) == [0, 0]
    assert local.context.messages == [(False, b"c", b"m"), (True, b"s", b"5")]
    assert "Write commands are not allowed" in str(local.reply([b"EVAL_RO", script.encode(), b"0"]))


def test_key_args_finds_the_keys_of_eval() -> None:
    for name in (b"EVAL", b"EVALSHA", b"EVAL_RO", b"EVALSHA_RO"):
        args = [name, b"x", b"2", b"a", b"b", b"c"]
        assert find(args).key_args(args) == [b"a", b"b"]


def test_scripts_accept_many_arguments_and_large_ones(local: Local) -> None:
    words = [b"%d" % n for n in range(20_000)]
    assert local.reply([b"EVAL", b"return {#KEYS, #ARGV, KEYS[10000], ARGV[10000]}", b"10000", *words]) == [
        10_000, 10_000, b"9999", b"19999",
    ]  # fmt: skip
    big = b"x" * 5_000_000
    script = "redis.call('set', KEYS[1], ARGV[1]) return #redis.call('get', KEYS[1])"
    assert run(local, script, "a", big, keys=1) == len(big)
    script = "local t = {'rpush', 'l'} for i = 1, 7000 do t[#t + 1] = i end return redis.call(unpack(t))"
    assert run(local, script) == 7000
    assert run(local, "return #redis.call('lrange', 'l', 0, -1)") == 7000


def test_scripts_can_read_replies_in_resp3(local: Local) -> None:
    script = """
        redis.setresp(3)
        redis.call('hset', 'h', 'f', 'v') redis.call('sadd', 's', 'm') redis.call('zadd', 'z', 2.5, 'm')
        return {
            redis.call('hgetall', 'h').map.f, redis.call('smembers', 's').set.m,
            redis.call('zscore', 'z', 'm').double * 2, redis.call('get', 'none') == nil,
            redis.call('mget', 'none', 'none')[1] == nil,
        }"""
    assert encode(run(local, script), 3) == b"*5\r\n$1\r\nv\r\n#t\r\n:5\r\n#t\r\n#t\r\n"


def test_the_nesting_of_replies_is_limited(local: Local) -> None:
    reply = run(local, "local a = {} a[1] = a return a")
    depth = 0
    while isinstance(reply, list):
        (reply,) = reply
        depth += 1
    assert depth == 100
    assert str(reply) == "ERR reached lua stack limit"


def test_status_replies_are_tables_in_scripts(local: Local) -> None:
    assert run(local, "return redis.call('set', 'a', 1)['ok']") == b"OK"
    reply = run(local, "return redis.call('type', 'a')")
    assert isinstance(reply, Status)
    assert reply.text == b"string"


def test_scripts_cannot_call_the_logged_form_of_a_command(oracle: Oracle) -> None:
    """The log has SPOP with the members that the leader has chosen. Such a call would remove any members."""
    local = Local()
    for line in (
        "SADD s a b c",
        "EVAL return(redis.pcall('SPOP','s','1','a','b')) 0",
        "EVAL return(redis.pcall('SPOP','s','1','a','a','a','a')) 0",
        "SCARD s",
    ):
        args = [word.encode() for word in line.split()]
        assert local.ask(args) == oracle.ask(args)


def test_commands_that_scripts_do_not_check_begin_with_their_check(monkeypatch: pytest.MonkeyPatch) -> None:
    class Checked(Exception):
        pass

    def check(args: list[bytes]) -> None:
        raise Checked

    marked = [row for row in every() if CHECKS_FIRST in row.own_traits]
    assert marked
    for row in marked:
        assert row.check is not None
        assert not row.level or row.name == "SET"  # its handler compares the level itself
        # XADD's check adds a limit that the effects of a script cannot reach.
        name = "parse_xadd" if row.name == "XADD" else row.check.__name__
        monkeypatch.setattr(sys.modules[row.handler.__module__], name, check)
        untouched: Any = None
        with pytest.raises(Checked):
            row.handler(untouched, [b"x"] * max(row.minimum, row.unchecked_size + 1), 0)
