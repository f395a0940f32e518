"""What the recorded answers do not show: limits, numbers, atomic failures, and the formats of RDB."""

import inspect
import json
import struct
import subprocess
import sys
import tracemalloc
from typing import Any

import msgspec
import pytest

from ironkv.errors import CommandError, FatalError
from ironkv.modules.json.state import selectors, text
from ironkv.modules.json.state.effort import Effort
from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.json.state.paths import DocumentReader
from ironkv.resp.replies import OK
from ironkv.state.commands.table import find
from ironkv.state.rdb import payload
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.writer import string
from ironkv.state.types.write_limits import WriteLimits
from tests.state.commands.local import Local
from tests.support.rdb_files import sealed


def holding(document: str | bytes) -> Local:
    local = Local(1_000)
    written = document.encode() if isinstance(document, str) else document
    assert local.reply([b"JSON.SET", b"k", b"$", written]) == OK
    return local


def nested(depth: int) -> str:
    return '{"a":' * depth + "1" + "}" * depth


# -- text


def test_a_layout_leaves_strings_with_escapes_as_they_are() -> None:
    value = {'"a\\': ["\\", '\\",[', '":{'], "b": []}
    request = [b"JSON.GET", b"k", b"INDENT", b" ", b"NEWLINE", b"\n", b"SPACE", b" "]
    assert holding(json.dumps(value)).reply(request) == json.dumps(value, indent=1).encode()


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ("[1E21, 1e15, 1e-7, 1.50]", "[1e21,1000000000000000.0,1e-7,1.5]"),
        ("18446744073709551615", "18446744073709551615"),
        ("18446744073709551616", "1.8446744073709552e19"),
        ('{"a": [-9223372036854775809]}', '{"a":[-9.223372036854776e18]}'),
        ('["123456789012345678901234567890"]', '["123456789012345678901234567890"]'),
        ('"' + "[" * 300 + '"', '"' + "[" * 300 + '"'),
        ('["\\\\","\\"' + "{" * 300 + '"]', '["\\\\","\\"' + "{" * 300 + '"]'),
        ("{}", "{}"),
    ],
)
def test_text_is_stored_in_the_form_of_redis(given: str, stored: str) -> None:
    assert holding(given).do("JSON.GET k") == stored.encode()


MALFORMED = [
    b"", b"{", b"NaN", b"01", b"1 2", b"1e400", b"9" * 400, b"9" * 5_000, b'"\xff"', b'"\\ud800"',
    b"[" * 2_000, b"[" * 128 + b"]" * 128, b'["\\\\",' + b"[" * 2_000, b"[" * 200_000 + b"]" * 200_000,
]  # fmt: skip


@pytest.mark.parametrize("value", MALFORMED, ids=lambda value: repr(value[:9]))
def test_the_handler_refuses_malformed_text_without_the_check(value: bytes) -> None:
    """Any other exception at apply would stop each node, again at each replay."""
    local = holding("[]")
    for args in ([b"JSON.SET", b"k", b"$", value], [b"JSON.ARRAPPEND", b"k", b"$", value]):
        with pytest.raises(CommandError):
            find(args).handler(local.db, args, 1_000)
    assert local.do("JSON.GET k") == b"[]"


def test_the_check_tells_the_position_of_a_mistake() -> None:
    error = Local().reply([b"JSON.SET", b"k", b"$", b'{"a":\n  x}'])
    assert str(error) == "ERR expected value at line 2 column 3"


def test_a_node_refuses_a_library_that_writes_other_text(monkeypatch: pytest.MonkeyPatch) -> None:
    text.check_library()
    encode = text.encode
    monkeypatch.setattr(text, "encode", lambda value: encode(value).replace(b"1e21", b"1e+21"))
    with pytest.raises(FatalError, match="msgspec"):
        text.check_library()


@pytest.mark.parametrize(
    "line",
    [
        f"JSON.SET k $.x {nested(127)}",
        f"JSON.SET k $..x {nested(127)}",
        f"JSON.MSET other $ 1 k $.new {nested(127)}",
        f"JSON.MERGE k $.x {nested(127)}",
        f"JSON.ARRAPPEND k $.x 1 {nested(126)}",
        f"JSON.ARRINSERT k $.x 0 {nested(126)}",
    ],
    ids=lambda line: line[:20],
)
def test_no_write_makes_a_document_deeper_than_the_limit(line: str) -> None:
    local = holding('{"x":[]}')
    assert "recursion limit" in str(local.do(line))
    assert (local.do("JSON.GET k"), local.do("EXISTS other")) == (b'{"x":[]}', 0)
    assert not isinstance(local.do(line.replace('{"a":1}', "1")), CommandError)


def test_the_deepest_document_needs_little_stack() -> None:
    local = holding(nested(127))
    lines = [
        f"JSON.NUMINCRBY k ${'.a' * 127} 1", "JSON.NUMINCRBY k $..a 1", f"JSON.MERGE k $ {nested(127)}",
        "JSON.RESP k", "JSON.GET k", "JSON.GET k $[?(@==$.a)]", f"JSON.GET k ${'[?@' * 32}{']' * 32}",
    ]  # fmt: skip
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(len(inspect.stack(0)) + 700)  # a node applies an entry at a depth below 100
    try:
        assert not [line for line in lines if local.ask(line.encode().split()).startswith(b"-")]
    finally:
        sys.setrecursionlimit(limit)


# -- numbers and strings


@pytest.mark.parametrize(
    ("number", "line", "result"),
    [
        ("9223372036854775807", "NUMINCRBY 1", "-9223372036854775808"),
        ("18446744073709551615", "NUMINCRBY 1", "1.8446744073709552e19"),
        ("4294967296", "NUMMULTBY 4294967296", "0"),
        ("1", "NUMINCRBY 1.0", "2.0"),
        ("3", "NUMPOWBY 4", "81"),
        ("3", "NUMPOWBY 4294967297", "3"),
        ("2", "NUMPOWBY -2.0", "0.25"),
        ("2", "NUMPOWBY 0.5", "1.4142135623730951"),
        ("-1.5", "NUMPOWBY 3", "-3.375"),
        ("0.0", "NUMPOWBY 0", "1.0"),
        ("0.5", "NUMPOWBY 1e308", "0.0"),
        ("1e308", "NUMMULTBY 10", None),
        ("-8", "NUMPOWBY 0.5", None),
        ("0", "NUMPOWBY -1.0", None),
        ("2.0", "NUMPOWBY 1e308", None),
    ],
)
def test_arithmetic(number: str, line: str, result: str | None) -> None:
    local = holding(number)
    name, operand = line.split()
    reply = local.ask([f"JSON.{name}".encode(), b"k", b".", operand.encode()])
    assert (reply == b"-result is not a number\r\n") is (result is None)
    assert local.do("JSON.GET k") == (result or holding(number).do("JSON.GET k").decode()).encode()


@pytest.mark.parametrize(
    "line",
    [
        "JSON.NUMMULTBY k $.n[*] 1e10",
        "JSON.ARRINSERT k $.* 2 0",
        "JSON.MSET k $.n 1 missing $.a 1",
        "JSON.MSET k $.n 1 string $ 1",
        "JSON.MSET k $.n 1 k $.n[9] 1",
    ],
)
def test_a_write_that_fails_at_a_later_match_changes_nothing(line: str) -> None:
    local = holding('{"n":[1,1e300,1],"short":[]}')
    local.do("SET string x")
    changes = local.keyspace.counters.changes
    assert isinstance(local.do(line), CommandError)
    assert local.do("JSON.GET k") == b'{"n":[1,1e300,1],"short":[]}'
    assert local.keyspace.counters.changes == changes


def test_writes_keep_the_deadline() -> None:
    local = holding("{}")
    local.do("PEXPIRE k 500")
    local.do("JSON.SET k $ [1]")
    local.do("JSON.MSET k $ [2]")
    assert local.do("PTTL k") == 500
    local.now_ms = 2_000
    assert local.do("JSON.SET k $ [3] NX") == OK
    assert local.do("PTTL k") == -1


# -- paths


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ('$["q\\"\\\\"]', "[1]"),
        ("$[ 'l' ] [ 0 , -9 ]", "[true,true]"),
        ("$.l[::2]", '[true,1.0,"ab"]'),
        ("$.l[?(@==1)]", "[1,1.0]"),
        ("$.l[?@>=null]", "[null]"),
        ('$.l[?(@=~"(?i)^A")]', '["ab"]'),
        ('$.l[?(@=~"(")]', "[]"),
        ("$.l[?(@==true || @==1 && @==2)]", "[true]"),
        ("$.l[?((@==true || @==1) && @!=true)]", "[1,1.0]"),
        ("$[?(@[*]==null)][0]", "[true]"),
        ("$[?(@==$.o)].y", "[[1],[1.0]]"),
    ],
)
def test_paths(path: str, found: str) -> None:
    local = holding('{"q\\"\\\\":1,"l":[true,1,1.0,null,"ab"],"o":{"x":0,"y":[1]},"p":{"y":[1.0],"x":0}}')
    assert local.reply([b"JSON.GET", b"k", path.encode()]) == found.encode()


@pytest.mark.parametrize(
    "path",
    [
        b"",
        b"$.",
        b"$..",
        b"$...a",
        b"$[01]",
        b"$[::0]",
        b"$['a',1]",
        b"$.\xff",
        b"$[?" + b"(" * 2_000,
        b"$" * 70_000,
    ],
    ids=lambda path: repr(path[:9]),
)
def test_a_malformed_path_is_an_error(path: bytes) -> None:
    assert holding("{}").ask([b"JSON.GET", b"k", path]).startswith(b"-ERR ")


def test_a_regular_expression_takes_linear_time_and_has_a_size_limit() -> None:
    local = holding('["' + "a" * 5_000 + '!"]')
    assert local.do('JSON.DEL k $[?(@=~"(a+)+$")]') == 0
    assert "too large" in str(local.do('JSON.DEL k $[?(@=~"(\\\\pL{99}){9}")]'))


def test_one_search_with_a_regular_expression_cannot_take_seconds() -> None:
    """No signal is handled during a search, so a leader would lose its place."""
    local = holding(f'["{"b" * 200_000}","{"x" * 1_000_000}"]')
    assert "too much work" in str(local.do('JSON.GET k $[?(@<"c"&&@=~"a[ab]{990}c")]'))
    assert local.do('JSON.GET k $[?(@=~"a[ab]{9}c")]') == b"[]"


def test_a_search_is_charged_with_each_letter_of_a_repeated_class() -> None:
    local = holding(f'["{"a" * 10_000}"]')
    assert "too much work" in str(local.do('JSON.GET k $[?(@=~"a[acegikmoqsuwy02468]{0,990}b")]'))
    assert local.do('JSON.GET k $[?(@=~"\\\\pL+b")]') == b"[]"


def test_a_check_of_the_length_is_not_charged_as_a_search_from_each_byte() -> None:
    local = holding(json.dumps(["a" * 300] * 1_000))
    for pattern in ["^.{0,255}$", "^a[^<>]{1,200}$", "^.{301,}"]:
        assert local.do(f'JSON.GET k $[?(@=~"{pattern}")]') == b"[]"
    for pattern in [".{301,400}$", "^b|.{301,400}$", "^a*.{301,400}$"]:
        assert "too much work" in str(local.do(f'JSON.GET k $[?(@=~"{pattern}")]'))


@pytest.mark.parametrize("pattern", ["a{1001}", "a{1001,}", "a{1,1001}?", "(a{33}){33}"])
def test_more_repetitions_than_re2_allows_are_an_error(pattern: str) -> None:
    assert "too large" in str(holding(f'["{"a" * 1_100}"]').do(f'JSON.GET k $[?(@=~"{pattern}")]'))


@pytest.mark.parametrize("pattern", ["a{2,1}", "a(", "a**"])
def test_an_invalid_regular_expression_matches_nothing(pattern: str) -> None:
    assert holding('["aa"]').do(f'JSON.GET k $[?(@=~"{pattern}")]') == b"[]"


def test_a_program_too_large_for_re2_is_an_error_and_no_replica_meets_that_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(selectors, "PROGRAM_BYTES_MAX", 100_000)
    letters = "".join(chr(0x10000 + 1_031 * number) for number in range(100))
    local = holding(f'["{letters}"]')
    outcomes = []
    for count in range(10, 101, 10):
        path = f'$[?(@=~"[{letters}]{{{count}}}")]'
        read = local.do(f"JSON.STRLEN k {path}")
        assert read == [len(letters.encode())] or "too much memory" in str(read)
        args = f"JSON.CLEAR k {path}".encode().split()
        local.keyspace.limits = WriteLimits()
        is_logged = local.reply(args) == 0
        local.keyspace.limits = None
        outcomes.append((is_logged, local.reply(args) == 0))
    # Between the writes that are logged and those that would fail in apply, there is a margin.
    assert [*dict.fromkeys(outcomes)] == [(True, True), (False, True), (False, False)]


def test_a_regular_expression_is_charged_with_the_size_of_its_program() -> None:
    db = holding('["a"]').keyspace.database(0)

    def work(letters: str) -> int:
        effort = Effort()
        path = compile_path(f'$[?(@=~"[{letters}]{{50}}")]'.encode())
        path.find(DocumentReader(db.find(b"k"), effort))
        return effort.work_ns

    different = "".join(chr(0x10000 + 1_031 * number) for number in range(400))
    assert work(different) > 5 * work(different[0] * 400)


# -- large documents


def test_a_value_for_many_matches_takes_the_memory_that_a_snapshot_of_it_will() -> None:
    local = holding(json.dumps({"pages": ["x" * 200] * 100}))
    tracemalloc.start()
    try:
        local.do(f'JSON.SET k $.pages[*] "{"x" * 20_000}"')
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held == pytest.approx(len(local.do("JSON.GET k")), rel=0.1)


def test_one_path_may_open_only_so_many_bytes() -> None:
    local = holding('{"a":' * 120 + f'"{"x" * 400_000}"' + "}" * 120)
    assert local.do(f"JSON.OBJLEN k ${'.a' * 80}") == [1]
    assert "one path may open 32 MB" in str(local.do(f"JSON.OBJLEN k ${'.a' * 120}"))


def test_a_search_in_an_array_does_not_decode_a_huge_value() -> None:
    assert "too much memory" in str(holding("[]").do(f'JSON.ARRINDEX k $ "{"x" * 5_000_000}"'))


@pytest.mark.system
def test_nothing_heavy_is_imported_for_json() -> None:
    script = "import sys, ironkv.node.node; print(*{'re2', 'numpy'} & set(sys.modules))"
    assert subprocess.run([sys.executable, "-c", script], capture_output=True, check=True).stdout == b"\n"


# -- RDB. These bytes are made by hand from the format; none was written by Redis.

MODULE_VALUE = b"\x07\x81\x45\xe2\x52\x38\xdf\x91\x2c"
"""The type number of a module's value, and all of the id of ReJSON-RL but its version."""


def dumped(version: int, data: bytes) -> bytes:
    return sealed(MODULE_VALUE + bytes([version]) + b"\x05" + string(data) + b"\x00")


def test_dump_writes_version_3_and_restore_makes_its_text_canonical() -> None:
    assert holding("[1, 2]").do("DUMP k")[:-10] == dumped(3, b"[1,2]")[:-10]
    assert payload.load(dumped(3, b'{ "a": 1E2 }')).text() == b'{"a":100.0}'
    assert payload.load(dumped(3, b"12")).text() == b"12", "RDB stores this string as an integer"


def typed_array(tag: bytes, code: str, *numbers: Any) -> bytes:
    data = struct.pack(f"<{len(numbers)}{code}", *numbers)
    return tag + bytes([0x40 + len(data)]) + data


@pytest.mark.parametrize(
    ("data", "expected"),
    [
        (bytes.fromhex("a26161016162820203"), '{"a":1,"b":[2,3]}'),  # the first five are from RFC 8949
        (bytes.fromhex("1bffffffffffffffff"), "18446744073709551615"),
        (bytes.fromhex("3903e7"), "-1000"),
        (bytes.fromhex("83f93e00fa47c35000fb3ff199999999999a"), "[1.5,100000.0,1.1]"),
        (bytes.fromhex("85f4f5f662c3bcf97c00"), '[false,true,null,"ü",null]'),
        (typed_array(b"\xd8\x48", "b", -1, 2), "[-1,2]"),
        (typed_array(b"\xd8\x47", "Q", 2**64 - 1), "[18446744073709551615]"),
        (typed_array(b"\xd8\x54", "e", 0.3, 2, 65504), "[0.3,2.0,65504.0]"),
        (typed_array(b"\xd8\x55", "f", 0.3, 1e21, 3.4028235e38), "[0.3,1e21,3.4028235e38]"),
        (typed_array(b"\xd8\x55", "f", 1e-45, 0.1234567, 16777216), "[1e-45,0.1234567,16777216.0]"),
        (typed_array(b"\xd8\x56", "d", 0.1), "[0.1]"),
        (typed_array(b"\xda\x00\x01\x00\x00", "H", 0x3E9A, 0x4000), "[0.3,2.0]"),
    ],
)
def test_restore_reads_version_4(data: bytes, expected: str) -> None:
    assert payload.load(dumped(4, data)).text() == expected.encode()


@pytest.mark.parametrize(
    ("version", "data"),
    [
        (3, b"[" * 2_000), (3, b"{"), (4, b"\x81" * 2_000), (4, b"\x9b" + b"\xff" * 8), (4, b"\x9f\xff"),
        (4, b"\xa1\x01\x01"), (4, b"\xd8\x23\x61a"), (4, b"\xd8\x55\x41a"), (4, b"\x01\x01"),
        (4, b"\x61\xff"), (4, b"\x3b" + b"\xff" * 8), (4, b"\xf7"), (2, b"{}"),
    ],
    ids=lambda each: repr(each)[:12],
)  # fmt: skip
def test_restore_refuses_other_data(version: int, data: bytes) -> None:
    with pytest.raises(Corrupt):
        payload.load(dumped(version, data))


@pytest.mark.sweep
@pytest.mark.parametrize("number", [b"1e308", b"-1.5E+0300 ", b"2.4703282292062327209e-324", b"-1e-400"])
def test_numbers_with_large_exponents_avoid_the_slow_way_of_msgspec(
    number: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    expected = text.encode(msgspec.json.decode(b"[%b]" % number))
    monkeypatch.setattr(text, "_decode", None)
    assert text.canonical(b"[%b]" % number) == expected
    assert text.decode(b'{"a":1e308}') == {"a": 1e308}
    with pytest.raises(CommandError, match="out of range"):
        text.canonical(b"[1e309]")
