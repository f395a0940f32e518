"""Append-only files: written by a real Redis, incomplete, damaged and foreign."""

import contextlib
import io
import shutil
import time
from pathlib import Path
from random import Random
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ironkv.modules.migration.cli.append_only import AppendOnlyReading, is_append_only
from ironkv.state.rdb import append_only, file
from ironkv.state.rdb.formats.corrupt import Corrupt
from ironkv.state.rdb.formats.reader import ByteSource
from tests.profiles import scaled
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning
from tests.state.rdb.keys import making, seen

LIBRARY = b"#!lua name=lib\nredis.register_function('f', function() return 1 end)"


def _command(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


def _contents(path: Path) -> Local:
    local = Local(now_ms=1_700_000_000_000)
    for db, key, value, deadline_ms in AppendOnlyReading(path, None, lambda doing, share: None):
        local.keyspace.database(db).restore(key, value, deadline_ms)
    return local


@pytest.fixture
def directory(oracle: Oracle, tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, dict[Any, Any]]:
    """Return a copy of a real append-only directory, with a base and later commands, and its contents."""
    chance = Random(11)
    oracle.ask([b"FLUSHALL"])
    oracle.ask([b"FUNCTION", b"FLUSH"])
    for number in range(scaled(60, in_ci=20)):
        for command in making(b"base:%d" % number, chance):
            oracle.ask(command)
    assert oracle.ask([b"CONFIG", b"SET", b"appendonly", b"yes"]) == b"+OK\r\n"
    give_up = time.monotonic() + 10
    while b"aof_rewrite_in_progress:1" in oracle.ask([b"INFO", b"persistence"]) or (
        b"aof_rewrite_scheduled:1" in oracle.ask([b"INFO", b"persistence"])
    ):
        assert time.monotonic() < give_up
        time.sleep(0.02)
    oracle.ask([b"FUNCTION", b"LOAD", LIBRARY])
    for db in (0, 3):
        oracle.ask([b"SELECT", b"%d" % db])
        for number in range(scaled(60, in_ci=20)):
            key = b"later:%d" % number
            for command in making(key, chance):
                oracle.ask(command)
            oracle.ask([b"PEXPIRE", key, b"100000000"])
        for line in (
            b"MULTI", b"INCR n", b"APPEND base:1 x", b"EXEC", b"SPOP later:3", b"GETEX later:4 PERSIST",
            b"DEL base:2", b"SET gone 1 PX 1", b"INCRBYFLOAT x 0.1", b"PFADD h a b", b"PFCOUNT h",
            b"XADD s * f v", b"XGROUP CREATE s g 0", b"XREADGROUP GROUP g c STREAMS s >", b"COPY s t",
            b"EVAL return{redis.call('SET','lua','1'),redis.call('INCR','lua')} 0",
        ):  # fmt: skip
            oracle.ask(line.split())
    time.sleep(0.01)
    found = {}
    for db in (0, 3):
        oracle.ask([b"SELECT", b"%d" % db])
        found |= {(db, key): seen(oracle.ask, key) for key in meaning(oracle.ask([b"KEYS", b"*"]))}
    oracle.ask([b"SELECT", b"0"])
    there = Path(meaning(oracle.ask([b"CONFIG", b"GET", b"dir"]))[1].decode())
    copy = tmp_path_factory.mktemp("redis") / "appendonlydir"
    shutil.copytree(there / "appendonlydir", copy)
    oracle.ask([b"CONFIG", b"SET", b"appendonly", b"no"])
    return copy, found


@pytest.mark.system
def test_directory_of_redis_is_read(directory: tuple[Path, dict[Any, Any]]) -> None:
    path, expected = directory
    assert is_append_only(path)
    local = _contents(path)
    found = {}
    for db in (0, 3):
        local.index = db
        found |= {(db, key): seen(local.ask, key) for key in list(local.db.keys())}
    for name, held in expected.items():
        if name[1] == b"h":  # PFCOUNT stores its result in Redis only
            local.index = name[0]
            assert local.do("PFCOUNT h") == 2
        elif held[0] == b"string":  # Redis keeps changed strings as raw
            assert found[name][2:] == held[2:], name
        elif held[0] != b"stream":  # the file has no times of consumers
            assert found[name] == held, name
        else:
            assert found[name][:4] == held[:4], name
    assert found.keys() - expected.keys() <= {(0, b"gone"), (3, b"gone")}
    reading = AppendOnlyReading(path, None, lambda doing, share: None)
    assert reading.libraries == [LIBRARY]
    assert reading.incomplete_bytes == 0


@pytest.mark.system
def test_an_incomplete_last_command_is_ignored_as_redis_does(
    directory: tuple[Path, dict[Any, Any]], tmp_path: Path
) -> None:
    copy = tmp_path / "copy"
    shutil.copytree(directory[0], copy)
    (last,) = copy.glob("*.incr.aof")
    last.write_bytes(
        last.read_bytes() + _command(b"MULTI") + _command(b"SET", b"half", b"1") + b"*3\r\n$3\r\nSE"
    )
    reading = AppendOnlyReading(copy, None, lambda doing, share: None)
    assert reading.incomplete_bytes == len(_command(b"MULTI") + _command(b"SET", b"half", b"1")) + 10
    assert not any(item.key == b"half" for item in reading)


@pytest.mark.system
def test_a_part_alone_is_refused(directory: tuple[Path, dict[Any, Any]]) -> None:
    for part in directory[0].glob("*.[ar]*f"):
        with pytest.raises(Corrupt, match="import its directory"):
            is_append_only(part)


@pytest.mark.parametrize("field", ["aof-base", "aof-preamble"])
def test_single_file_may_begin_with_an_rdb_file(tmp_path: Path, field: str) -> None:
    out = io.BytesIO()
    file.write(out, [(0, b"a", b"1", None), (2, b"b", b"2", None)], aux={field: "1"}, libraries=[LIBRARY])
    out.write(b"#TS:1700000000\r\n" + _command(b"INCR", b"a") + _command(b"SELECT", b"2"))
    out.write(_command(b"APPEND", b"b", b"x") + _command(b"PEXPIREAT", b"b", b"1800000000000"))
    path = tmp_path / "appendonly.aof"
    path.write_bytes(out.getvalue())
    assert is_append_only(path)
    local = _contents(path)
    assert local.do("GET a") == b"2"
    local.index = 2
    assert (local.do("GET b"), local.do("PEXPIRETIME b")) == (b"2x", 1_800_000_000_000)


def test_an_rdb_file_is_no_append_only_file(tmp_path: Path) -> None:
    out = io.BytesIO()
    file.write(out, [(0, b"a", b"1", None)], aux={"aof-base": "0"})
    (tmp_path / "dump.rdb").write_bytes(out.getvalue())
    assert not is_append_only(tmp_path / "dump.rdb")


def test_a_key_that_expired_before_the_import_keeps_its_history(tmp_path: Path) -> None:
    path = tmp_path / "appendonly.aof"
    path.write_bytes(_command(b"SET", b"k", b"5", b"PXAT", b"1000000") + _command(b"INCR", b"k"))
    (item,) = AppendOnlyReading(path, None, lambda doing, share: None)
    assert (item.value, item.deadline_ms) == (b"6", 1_000_000), "without its deadline, k would live for ever"


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (_command(b"SET", b"a", b"1") + b"junk\r\n", r"at byte \d+: b'junk' must be \*"),
        (b"*1\r\n$9999999999\r\nx", "too long"),
        (_command(b"SET", b"a", b"1").replace(b"\r", b""), "ends with LF instead of CR LF"),
        (b"#TS:1\n" + _command(b"SET", b"a", b"1"), "ends with LF instead of CR LF"),
        (_command(b"SET", b"a", b"1") + b"junk", "not the beginning of a command"),
        (b"*2\r\n$3\r\nDEL\r\n*1", "not the beginning of a command or an argument"),
        (b"*2\r\n$3\r\nDEL\r\n$1\r\nab", "longer than its length"),
        (b"*99999999\r\n", "cannot have 99999999 arguments"),
        (b"*1\r\n$4\r\nPINGPONG", "longer than its length"),
        (b"*" + b"1" * 5_000, "more than 1024 bytes"),
        (_command(b"EVAL", b"return 1", b"0"), "BGREWRITEAOF"),
        (_command(b"SHUTDOWN"), "SHUTDOWN cannot be imported"),
        (_command(b"NONSENSE", b"1"), "unknown command"),
        (_command(b"LPUSH", b"l", b"1") + _command(b"INCR", b"l"), "WRONGTYPE"),
    ],
)
def test_invalid_file_is_refused_with_position_and_reason(tmp_path: Path, data: bytes, reason: str) -> None:
    path = tmp_path / "appendonly.aof"
    path.write_bytes(data)
    with pytest.raises(Corrupt, match=reason):
        AppendOnlyReading(path, None, lambda doing, share: None)


@given(
    st.lists(st.sampled_from([b"*2", b"*1", b"$3", b"$0", b"\r\n", b"GET", b"#", b"MULTI", b"EXEC", b"\n"]))
)
def test_random_commands_are_harmless(pieces: list[bytes]) -> None:
    with contextlib.suppress(Corrupt):
        for _, commands in append_only.complete(ByteSource(b"".join(pieces))):
            assert all(commands)


def test_an_incomplete_part_before_the_last_one_is_refused(tmp_path: Path) -> None:
    (tmp_path / "a.manifest").write_text("file b seq 2 type i\nfile a seq 1 type i\nfile old seq 1 type h\n")
    (tmp_path / "a").write_bytes(_command(b"SET", b"a", b"1")[:-3])
    (tmp_path / "b").write_bytes(_command(b"SET", b"a", b"2"))
    with pytest.raises(Corrupt, match=r"a at byte \d+: truncated"):
        AppendOnlyReading(tmp_path, None, lambda doing, share: None)


@pytest.mark.parametrize(
    "manifest", ["", "file a seq 1", "file ../a seq 1 type b", "file a seq x type b", "a 'b"]
)
def test_invalid_manifest_is_refused(manifest: str) -> None:
    with pytest.raises(Corrupt, match="manifest"):
        append_only.parts(manifest)


def test_parts_are_in_order() -> None:
    lines = (
        "file a.2 seq 2 type i",
        'file "a b" seq 9 type b',
        "file a.10 seq 10 type i",
        "file h seq 1 type h",
    )
    text = "\n".join(lines)
    assert append_only.parts(text) == ["a b", "a.2", "a.10"]
