"""FUNCTION and FCALL, compared with a real Redis, and their effects on the state."""

import time
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.scripting import fcall  # noqa: F401  (fills the table)
from ironkv.state.keyspace import slot_codec
from ironkv.state.rdb.payload import dump_libraries
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning

SCRIPTS = Path(__file__).parent / "scripts"
HEAD = b"#!lua name=lib\n"
ONE = b"redis.register_function('f', function(keys, args) return 1 end)"


def listed(name: str) -> list[str]:
    """Return the parts of a file in `scripts`, whose README describes the format."""
    return (SCRIPTS / f"{name}.txt").read_text().rstrip("\n").split("\n---\n")


def same(oracle: Oracle, local: Local, args: list[bytes], proto: int = 2) -> bytes:
    """Assert that both replies are equal, and return the reply."""
    theirs = oracle.ask(list(args), proto)
    ours = local.ask(list(args), proto)
    assert ours == theirs, f"{args}\n  Redis  {theirs!r}\n  IronKV {ours!r}"
    return ours


def both(oracle: Oracle) -> Local:
    """Delete all keys and libraries of Redis, and return an empty Local."""
    oracle.ask([b"FLUSHALL"])
    oracle.ask([b"FUNCTION", b"FLUSH"])
    return Local()


@pytest.mark.extended
@pytest.mark.parametrize("proto", [2, 3])
def test_libraries_load_as_in_redis(oracle: Oracle, proto: int) -> None:
    differing = []
    for body in listed("libraries_loaded"):
        local = both(oracle)
        args = [b"FUNCTION", b"LOAD", HEAD + body.encode()]
        for request in (args, [b"FUNCTION", b"STATS"], [b"FCALL", b"f", b"0"]):
            theirs = oracle.ask(request, proto)
            ours = local.ask(list(request), proto)
            if ours != theirs:
                differing.append(f"{body!r} {request[0]!r}\n  Redis  {theirs!r}\n  IronKV {ours!r}")
    assert not differing, "\n".join(differing)


@pytest.mark.parametrize("proto", [2, 3])
def test_a_function_replies_as_in_redis(oracle: Oracle, proto: int) -> None:
    differing = []
    for body in listed("functions"):
        flags, _, rest = body.partition("\n") if body.startswith("@") else ("", "", body)
        local = both(oracle)
        text = (
            f"local lr = redis\nredis.register_function{{function_name='F', flags={{{flags[1:]}}}, callback="
        )
        library = HEAD + f"{text}function(keys, args)\n{rest}\nend}}".encode()
        same(oracle, local, [b"FUNCTION", b"LOAD", library])
        for name in (b"FCALL", b"fcall_ro"):
            request = [name, b"f", b"2", b"k1", b"k2", b"a1"]
            theirs = oracle.ask(request, proto)
            ours = local.ask(list(request), proto)
            if ours != theirs:
                differing.append(f"{name!r} {body!r}\n  Redis  {theirs!r}\n  IronKV {ours!r}")
    assert not differing, "\n".join(differing)


FIRST_LINES = [
    b"", b"#!lua name=l", b"#!lua\n", b"#!\n", b"#! lua name=x\n", b"#!lua name=\n", b"#!lua name=a name=b\n",
    b"#!lua name=a-b\n", b"#!LUA name=a\n", b"#!js name=a\n", b"#!lua foo=1\n", b"#!lua NAME=ab\n",
    b"#!lua name='ab'\n", b'#!lua name="a b"\n', b"#!lua 'x\n", b"#!lua name=a flags=no-writes\n",
    b"#!lua\0 name=a\n", b"#!js name=a-b\n", b"#!lua name=A_1\n", b"x#!lua name=a\n",
]  # fmt: skip


def test_first_lines_of_libraries_are_parsed_as_in_redis(oracle: Oracle) -> None:
    for line in FIRST_LINES:
        same(oracle, both(oracle), [b"FUNCTION", b"LOAD", line + ONE])


ERRORS = """
FCALL f x; FCALL nope x; FCALL f -1; FCALL f 5 a; FCALL f; FCALL_RO nope 0; FUNCTION LOAD;
FUNCTION LOAD REPLACE x y; FUNCTION LOAD REPLACE; FUNCTION LOAD x y; FUNCTION DELETE nope;
FUNCTION DELETE LIB; FUNCTION DELETE; FUNCTION FLUSH x; FUNCTION FLUSH async x; FUNCTION LIST x;
FUNCTION LIST LIBRARYNAME; FUNCTION LIST WITHCODE WITHCODE; FUNCTION LIST LIBRARYNAME a LIBRARYNAME b;
FUNCTION STATS x; FUNCTION NOPE; FUNCTION RESTORE x; FUNCTION RESTORE x y; FUNCTION RESTORE x y z;
FUNCTION RESTORE; FUNCTION DUMP x; FUNCTION
"""


def test_malformed_calls_get_the_same_errors_as_in_redis(oracle: Oracle) -> None:
    local = both(oracle)
    same(oracle, local, [b"FUNCTION", b"LOAD", HEAD + ONE])
    for line in ERRORS.split(";"):
        same(oracle, local, line.encode().split())


@pytest.mark.parametrize("proto", [2, 3])
def test_libraries_are_loaded_listed_and_deleted_as_in_redis(oracle: Oracle, proto: int) -> None:
    """Each library has one function, because Redis lists several in a random order."""
    local = both(oracle)
    described = (
        b"redis.register_function{function_name='g', description='d', flags={'allow-oom', 'NO-writes'},"
    )
    for args in [
        [b"FUNCTION", b"LIST"],
        [b"FUNCTION", b"LOAD", HEAD + ONE],
        [b"FUNCTION", b"LIST", b"withcode", b"libraryname", b"L?b"],
        [b"FUNCTION", b"LIST", b"LIBRARYNAME", b"l"],
        [b"FUNCTION", b"LOAD", HEAD + ONE],
        [b"FUNCTION", b"LOAD", b"#!lua name=LIB\n" + ONE.replace(b"f'", b"F'")],
        [b"FUNCTION", b"LOAD", b"replace", HEAD],
        [b"FCALL", b"F", b"0"],
        [b"FUNCTION", b"LOAD", b"REPLACE", HEAD + described + b" callback=function() return 2 end}"],
        [b"FUNCTION", b"LIST"],
        [b"FCALL", b"f", b"0"],
        [b"FCALL_RO", b"G", b"0"],
        [b"FLUSHALL"],
        [b"FUNCTION", b"STATS"],
        [b"FUNCTION", b"DELETE", b"lib"],
        [b"FUNCTION", b"STATS"],
        [b"FCALL", b"g", b"0"],
        [b"FUNCTION", b"LOAD", HEAD + ONE],
        [b"FUNCTION", b"FLUSH", b"sync"],
        [b"FUNCTION", b"LIST"],
    ]:
        same(oracle, local, args, proto)


def test_redis_and_ironkv_restore_payloads_of_each_other(oracle: Oracle) -> None:
    """Some payloads are compressed, as Redis does with long texts, and one holds another type of value."""
    local = both(oracle)
    payloads = [oracle.ask([b"FUNCTION", b"DUMP"]), local.ask([b"FUNCTION", b"DUMP"])]
    for name in (b"a", b"b"):
        text = b"#!lua name=%b\n" % name + ONE.replace(b"'f'", b"'%b'" % name) + b" -- a long remark" * 20
        same(oracle, local, [b"FUNCTION", b"LOAD", text])
        payloads += [oracle.ask([b"FUNCTION", b"DUMP"]), local.ask([b"FUNCTION", b"DUMP"])]
    other = b"#!lua name=other\n" + ONE.replace(b"'f'", b"'A'")
    oracle.ask([b"SET", b"key", b"value"])
    payloads += [oracle.ask([b"DUMP", b"key"])]
    for payload in payloads:
        body = meaning(payload)
        for policy in ([], [b"append"], [b"REPLACE"], [b"flush"]):
            for before in (None, b"#!lua name=a\n" + ONE, other):
                for side in (oracle, local):
                    side.ask([b"FUNCTION", b"FLUSH"])
                    if before is not None:
                        side.ask([b"FUNCTION", b"LOAD", before])
                same(oracle, local, [b"FUNCTION", b"RESTORE", body, *policy])
                for args in ([b"FUNCTION", b"STATS"], [b"FCALL", b"a", b"0"], [b"FCALL", b"f", b"0"]):
                    same(oracle, local, args)


LIBRARIES = [
    b"#!lua name=%b\n" % name
    + b" ".join(b"redis.register_function('%b', function() return '%b' end)" % (f, name + f) for f in names)
    for name, names in [
        (b"a", [b"x"]),
        (b"a", [b"X", b"y"]),
        (b"A", [b"x"]),
        (b"b", [b"y"]),
        (b"b", [b"z"]),
        (b"c", []),
    ]
]
calls = st.sampled_from([[b"FCALL", name, b"0"] for name in (b"x", b"Y", b"z")])
loads = st.builds(
    lambda text, replace: [b"FUNCTION", b"LOAD", *replace, text],
    st.sampled_from(LIBRARIES),
    st.sampled_from([[], [b"REPLACE"]]),
)
restores = st.builds(
    lambda texts, policy: [b"FUNCTION", b"RESTORE", dump_libraries(texts), policy],
    st.lists(st.sampled_from(LIBRARIES), max_size=3),
    st.sampled_from([b"APPEND", b"REPLACE", b"FLUSH"]),
)
others = st.sampled_from([[b"FUNCTION", b"DELETE", b"a"], [b"FUNCTION", b"FLUSH"], [b"FUNCTION", b"STATS"]])


@settings(max_examples=100, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(sequence=st.lists(st.one_of(loads, loads, restores, calls, others), min_size=2, max_size=20))
def test_random_function_commands_reply_as_in_redis(oracle: Oracle, sequence: list[list[bytes]]) -> None:
    """If several names are wrong, Redis reports a random one."""
    local = both(oracle)
    for args in sequence:
        ours = local.ask(list(args))
        theirs = oracle.ask(args)
        for kind in (b"-ERR Function ", b"-ERR Library "):
            if ours.startswith(kind) and theirs.startswith(kind):
                ours = theirs
        assert ours == theirs, f"{args}\n  Redis  {theirs!r}\n  IronKV {ours!r}"


# -- specific to IronKV


@pytest.fixture
def local() -> Local:
    return Local(1_700_000_000_000)


def load(local: Local, body: str, name: str = "lib") -> Any:
    return local.reply([b"FUNCTION", b"LOAD", b"REPLACE", f"#!lua name={name}\n{body}".encode()])


def test_local_variables_of_a_library_persist_between_calls(local: Local) -> None:
    """They are reset when the library is loaded again."""
    count = (
        "local n, seen = 0, {} redis.register_function('count', function(keys, args)"
        " n = n + 1 seen[#seen + 1] = args[1] return {n, #seen} end)"
    )
    for _ in range(2):
        load(local, count)
        assert [local.do(f"FCALL count 0 {word}") for word in "abc"] == [[1, 1], [2, 2], [3, 3]]


def test_libraries_can_log_while_they_load(local: Local, caplog: pytest.LogCaptureFixture) -> None:
    load(
        local,
        "redis.log(redis.LOG_WARNING, 'loaded') local r = redis"
        " redis.register_function('f', function() r.log(r.LOG_WARNING, 'called') end)",
    )
    assert caplog.messages == ["script: loaded"]
    local.do("FCALL f 0")
    assert caplog.messages == ["script: loaded", "script: called"]


def test_failed_loads_do_not_change_the_state(local: Local) -> None:
    assert load(local, ONE.decode()) == b"lib"
    assert load(local, "redis.register_function('g', function() end)", "other") == b"other"
    before = slot_codec.digest_of_keyspace(local.keyspace)
    for body in (
        "redis.register_function('G', function() end)",
        "return +",
        "x = 1",
        "while true do end",
        "",
    ):
        assert isinstance(load(local, body), CommandError)
    assert slot_codec.digest_of_keyspace(local.keyspace) == before


@pytest.mark.speed
def test_repeated_long_flags_do_not_slow_down_loading(local: Local) -> None:
    """The library names one text of a million bytes as a flag, a hundred thousand times."""
    began = time.monotonic()
    flags = "local x, t = ('x'):rep(1e6), {} for i = 1, 1e5 do t[i] = x end"
    reply = load(local, f"{flags} redis.register_function{{function_name='f', flags=t, callback=redis.log}}")
    assert "unknown flag given" in str(reply)
    assert time.monotonic() - began < 10, "it took a minute"


def test_snapshots_contain_libraries(local: Local) -> None:
    load(
        local,
        "redis.register_function{function_name='f', callback=function() return 7 end,"
        " flags={'no-writes'}, description='d'}",
    )
    other = Local()
    listing = [b"FUNCTION", b"LIST", b"WITHCODE"]
    other.keyspace = slot_codec.reread(local.keyspace)
    assert slot_codec.digest_of_keyspace(other.keyspace) == slot_codec.digest_of_keyspace(local.keyspace)
    assert other.ask(listing) == local.ask(listing)
    assert other.do("FCALL_RO F 0") == 7
