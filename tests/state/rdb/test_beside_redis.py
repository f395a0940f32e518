"""RDB payloads and files with keys of every type, exchanged between Redis and IronKV."""

import io
import os
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ironkv.state.rdb import file, payload
from ironkv.state.rdb.formats.numbers import VERSION, VERSION_MAX
from ironkv.state.rdb.values import encode
from ironkv.state.types.sets import Set
from ironkv.state.types.values import Value
from tests.profiles import scaled
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle, running_oracle
from tests.state.commands.wire import meaning
from tests.state.rdb.keys import MAKERS, SIZES, making, seen

SEEDS = range(int(os.environ.get("IRONKV_EXAMPLES", "60")))
KEYS = scaled(200, in_ci=40)


def _made_alike(oracle: Oracle, local: Local, commands: list[list[bytes]]) -> None:
    oracle.ask([b"FLUSHALL"])
    for command in commands:
        oracle.ask(command)
        local.ask(command)


@pytest.mark.slow
@pytest.mark.parametrize("maker", MAKERS)
@pytest.mark.parametrize("size", SIZES)
@pytest.mark.system
def test_payloads_are_exchanged_with_redis(oracle: Oracle, maker: Any, size: int) -> None:
    for seed in range(scaled(4, in_ci=2)):
        local = Local()
        _made_alike(oracle, local, maker(b"k", Random(seed), size))
        if not meaning(oracle.ask([b"EXISTS", b"k"])):
            continue
        theirs = meaning(oracle.ask([b"DUMP", b"k"]))
        ours = meaning(local.ask([b"DUMP", b"k"]))
        oracle.ask([b"RESTORE", b"k", b"0", theirs, b"REPLACE"])  # loading may choose a smaller encoding
        expected = seen(oracle.ask, b"k")
        assert local.ask([b"RESTORE", b"theirs", b"0", theirs]) == b"+OK\r\n"
        assert oracle.ask([b"RESTORE", b"ours", b"0", ours]) == b"+OK\r\n"
        assert local.ask([b"RESTORE", b"again", b"0", ours]) == b"+OK\r\n"
        assert seen(local.ask, b"theirs") == expected
        assert seen(oracle.ask, b"ours") == expected
        assert seen(local.ask, b"again") == expected


@pytest.mark.parametrize("seed", SEEDS)
def test_payload_restores_the_dumped_value(seed: int) -> None:
    local = Local()
    for command in making(b"k", Random(seed)):
        local.ask(command)
    value = local.db.find(b"k")
    if value is None:
        return
    for version in range(VERSION, VERSION_MAX + 1):
        written = payload.dump(value, version)
        assert payload.is_whole(written)
        again = payload.load(written)
        if type(value) is not Set:  # its leading integers are sorted, as in Redis
            assert encode(again, version) == encode(value, version)
        local.db.set(b"again", again)
        assert seen(local.ask, b"again") == seen(local.ask, b"k")


def _all_of(oracle: Oracle) -> dict[tuple[int, bytes], list[Any]]:
    found = {}
    for db in (0, 3):
        oracle.ask([b"SELECT", b"%d" % db])
        found |= {(db, key): seen(oracle.ask, key) for key in meaning(oracle.ask([b"KEYS", b"*"]))}
    oracle.ask([b"SELECT", b"0"])
    return found


@pytest.fixture(params=[b"yes", b"no"], ids=["compressed", "plain"])
def saved(oracle: Oracle, request: pytest.FixtureRequest) -> tuple[bytes, dict[tuple[int, bytes], list[Any]]]:
    """Return a file that Redis saved, and its contents."""
    chance = Random(7)
    oracle.ask([b"FLUSHALL"])
    oracle.ask([b"CONFIG", b"SET", b"rdbcompression", request.param])
    oracle.ask(
        [b"FUNCTION", b"LOAD", b"#!lua name=lib\nredis.register_function('f', function() return 1 end)"]
    )
    for db in (0, 3):
        oracle.ask([b"SELECT", b"%d" % db])
        for number in range(KEYS):
            key = b"key:%d" % number
            for command in making(key, chance):
                oracle.ask(command)
            if number % 3 == 0:
                oracle.ask([b"PEXPIREAT", key, b"%d" % (4_102_444_800_000 + number)])
    found = _all_of(oracle)
    assert oracle.ask([b"SAVE"]) == b"+OK\r\n"
    directory = meaning(oracle.ask([b"CONFIG", b"GET", b"dir"]))[1]
    return (Path(directory.decode()) / "dump.rdb").read_bytes(), found


def _put_into(items: list[tuple[int, bytes, Value, int | None]]) -> Local:
    local = Local(now_ms=1_700_000_000_000)
    for db, key, value, deadline_ms in items:
        local.keyspace.database(db).restore(key, value, deadline_ms)
    return local


def _all_of_local(local: Local) -> dict[tuple[int, bytes], list[Any]]:
    found = {}
    for db in local.keyspace.used():
        local.index = db.index
        found |= {(db.index, key): seen(local.ask, key) for key in list(db.keys())}
    return found


@pytest.mark.system
def test_file_of_redis_is_read(saved: tuple[bytes, dict[tuple[int, bytes], list[Any]]]) -> None:
    data, expected = saved
    reading = file.read(io.BytesIO(data))
    local = _put_into(list(reading))
    assert _all_of_local(local) == expected
    assert [text[:11] for text in reading.libraries] == [b"#!lua name="]
    assert reading.aux[b"redis-ver"].startswith((b"7.", b"8."))
    assert reading.offset == len(data)


@pytest.mark.system
def test_redis_reads_a_file_of_ironkv(saved: tuple[bytes, dict[tuple[int, bytes], list[Any]]]) -> None:
    data, expected = saved
    out = io.BytesIO()
    assert file.write(out, file.read(io.BytesIO(data)), aux={"redis-ver": "7.2.4"}) == len(expected)
    with running_oracle(out.getvalue()) as other:
        assert _all_of(other) == expected


@pytest.mark.system
def test_a_file_without_a_checksum_is_read(saved: tuple[bytes, dict[tuple[int, bytes], list[Any]]]) -> None:
    data, expected = saved  # Redis writes zeros with `rdbchecksum no`
    assert len(list(file.read(io.BytesIO(data[:-8] + bytes(8))))) == len(expected)
