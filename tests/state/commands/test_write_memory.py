"""The memory that a write keeps is charged at its admission, or counted in its trial."""

import contextlib
import json
import tracemalloc
from types import SimpleNamespace

import pytest

from ironkv.errors import CommandError
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.search.state.indexer import indexer_of
from ironkv.resp.replies import encode
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.costs.meter import Limits
from ironkv.state.commands.costs.model import Cost, cost_of_request
from ironkv.state.commands.costs.write_meter import WriteMeter
from ironkv.state.commands.table import Args, find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.rdb import payload
from ironkv.state.rdb.extent import extent
from ironkv.state.rdb.formats.checksum import crc64
from ironkv.state.tables.feature_level import LEVEL

COUNT = 5_000
DOCUMENTS = 200
"""Records in the JSON document, and hashes in the index."""
NOISE_BYTES = 50_000

SAMPLES = """
APPEND str x; BITFIELD new SET u8 80000000 1; BITOP XOR new str str; COPY set new; COPY list new
COPY zset new; COPY hash new; COPY stream new; COPY str new; DECR str; DECRBY str 1
DELEX str IFDEQ 0123456789abcdef; DELIFEQ str x; EXPIRE set 99; EXPIREAT set 99999999999; PEXPIRE set 99999
PEXPIREAT set 99999999999999; PERSIST set; GETEX small; GETSET small 1; INCR str; INCRBY str 1
INCRBYFLOAT str 1; INCREX str; MSET new 1; MSETEX 1 new 1; MSETNX new 1; PSETEX new 99 1; SETEX new 99 1
SETNX new 1; SET str 1 IFDEQ 0123456789abcdef; SET new 1; SETBIT new 80000000 1; SETRANGE new 10000000 x
MOVE small 0; RENAME set set; RENAMENX set list; SWAPDB 1 2; RESTORE new 0 <zset>; RESTORE new 0 <list>
RESTORE new 0 <stream>; RESTORE new 0 <hash>; RESTORE new 0 <set>; SORT list STORE new
SORT list BY nosort GET # GET # GET # STORE new; PFADD log a; PFMERGE new log*5; PFDEBUG GETREG log
HDEL hash 1; HEXPIRE hash 99 FIELDS 1 x; HEXPIREAT hash 99 FIELDS 1 x; HGETDEL hash FIELDS 1 3
HGETEX hash FIELDS 1 2; HINCRBY hash 2 1; HINCRBYFLOAT hash 4 1; HMSET hash 2 1; HPERSIST hash FIELDS 1 2
HPEXPIRE hash 99 FIELDS 1 x; HPEXPIREAT hash 99 FIELDS 1 x; HSET new a 1; HSETEX hash FIELDS 1 2 1
HSETNX hash 2 1; BLMOVE list list LEFT RIGHT 0; BLMPOP 0 1 list LEFT; BLPOP list 0; BRPOP list 0
BRPOPLPUSH list list 0; LINSERT list AFTER x y; LMOVE list list LEFT RIGHT; LMPOP 1 list LEFT; LPOP list
LMOVEM list list LEFT RIGHT COUNT 4000 BULK; LPUSH list 1; LPUSHX list 1; LREM list 0 x; LSET list 999 1
LTRIM list 0 -1; RPOP list; RPOPLPUSH list list; RPUSH new 1; RPUSHX list 1; SADD new 1
SDIFFSTORE new set small2; SINTERSTORE new set*5; SMOVE set small2 1; SPOP set; SREM set 2
SUNIONSTORE new set*150; BZMPOP 0 1 zset MIN; BZPOPMAX zset 0; BZPOPMIN zset 0; ZADD new 1 a
ZDIFFSTORE new 2 zset small2; ZINCRBY zset 1 9; ZINTERSTORE new 5 zset*5; ZMPOP 1 zset MIN; ZPOPMAX zset
ZPOPMIN zset; ZRANGESTORE new zset 0 -1; ZREM zset 20; ZREMRANGEBYLEX zset [99 (99; ZREMRANGEBYRANK zset 9 9
ZREMRANGEBYSCORE zset 30 31; ZUNIONSTORE new 5 zset*5; GEOADD new 1 1 a; GEORADIUS geo 1 1 99 km WITHCOORD
GEORADIUSBYMEMBER geo 1 99 km STORE new; GEOSEARCHSTORE new geo FROMMEMBER 1 BYBOX 99 99 km; XACK stream g 1
XACKDEL stream g ACKED IDS 1 2; XADD new * a 1; XADD stream ACKED MAXLEN 0 * a 1
XAUTOCLAIM stream g c 0 0 COUNT 9999; XCLAIM stream g c 0 9*500; XDEL stream 3; XDELEX stream DELREF IDS 1 4
XGROUP CREATE stream h 0; XGROUP CREATECONSUMER stream g d; XGROUP DELCONSUMER stream g d
XREADGROUP GROUP h c STREAMS stream >; XREADGROUP GROUP g c STREAMS stream stream 0 0
XGROUP SETID stream h 0; XSETID stream 99999999999999; XTRIM stream MAXLEN 0 ACKED
CHANGEFEED CREATE feed PREFIX none: MAXLEN 9; CHANGEFEED DROP feed; JSON.SET new $ <json>
JSON.SET json $..n 2; JSON.MSET new $ <json> json $..n 3; JSON.MERGE json $.a[*] {"m":1}
JSON.TOGGLE json $..b; JSON.STRAPPEND json $..s "x"; JSON.NUMINCRBY json $..n 1; JSON.NUMMULTBY json $..n 1
JSON.NUMPOWBY json $..n 1; JSON.ARRAPPEND json $..list 1*9; JSON.ARRINSERT json $..list 0 1*9
JSON.ARRPOP json $..list; JSON.ARRTRIM json $..list 1 5; JSON.CLEAR json $..list; JSON.DEL json $..m
JSON.FORGET json $.a[?(@.n>0)].b; FT.CREATE other PREFIX 1 doc: SCHEMA text TEXT
FT.ALTER other SCHEMA ADD tag TAG; FT.ALIASADD alias other; FT.ALIASUPDATE alias index; FT.ALIASDEL alias
FT.DROPINDEX other DD
"""
"""Requests that cost much for their size.

`word*n` repeats a word. `<key>` is the key's DUMP, or the text of its JSON document.
"""


def run(db: Database, args: Args) -> None:
    db.keyspace.applying = True
    with contextlib.suppress(CommandError):
        encode(find(args).handler(db, args, 1), 2)


@pytest.fixture
def db() -> Database:
    db = Keyspace().database(0)
    db.keyspace.swap(1, 2)  # a database is created once
    numbers = [b"%d" % number for number in range(1, COUNT)]
    pairs = [word for number in numbers for word in (number, number)]
    records = [{"n": number, "s": "text" * 15, "b": True, "list": [1]} for number in range(DOCUMENTS)]
    db.keyspace.feature_level = LEVEL
    db.set(b"str", b"0" * (10 << 20))
    for args in (
        [b"SET", b"small", b"0" * 500],
        [b"SADD", b"small2", b"x"],
        [b"SADD", b"set", *numbers],
        [b"RPUSH", b"list", *numbers],
        [b"HSET", b"hash", *pairs],
        [b"ZADD", b"zset", *pairs],
        [b"PFADD", b"log", *numbers],
        [b"BF.MADD", b"bloom", *numbers[:500]],
        [b"GEOADD", b"geo", *(word for each in numbers[:500] for word in (b"1", b"1.0" + each, each))],
        *([b"XADD", b"stream", number, b"field", number] for number in numbers),
        b"XGROUP CREATE stream g 0".split(),
        b"XREADGROUP GROUP g c STREAMS stream >".split(),
        [b"JSON.SET", b"json", b"$", json.dumps({"a": records}).encode()],
        *([b"HSET", b"doc:" + n, b"tag", n, b"n", n, b"text", b"word" + n] for n in numbers[:DOCUMENTS]),
        b"FT.CREATE index PREFIX 1 doc: SCHEMA tag TAG n NUMERIC text TEXT".split(),
    ):
        run(db, args)
    while db.keyspace.unpacked:
        db.keyspace.pack_oldest()
    indexer = indexer_of(db.keyspace)
    while indexer.unfinished:
        indexer.step()
    return db


def samples(db: Database) -> list[Args]:
    def words(text: str) -> list[bytes]:
        word, _, times = text.rpartition("*")
        if text[0] == "<":
            value = db.find(text[1:-1].encode())
            return [value.text() if type(value) is JsonDocument else payload.dump(value)]
        return [word.encode()] * int(times) if word and times.isdigit() else [text.encode()]

    lines = SAMPLES.strip().replace("\n", ";").split(";")
    return [[word for text in line.split() for word in words(text)] for line in lines]


def measured_bytes(db: Database, args: Args) -> int:
    """Return the bytes that a trial charges in addition to the request."""
    room = SimpleNamespace(limits_data=True, fits=lambda *_: True, process_bytes=lambda: 0)
    meter = WriteMeter(Limits(), room)
    if find(args).needs_dry_run(args):
        with (
            contextlib.closing(Draft(db.keyspace, 1, 1)) as draft,
            draft.writing(),
            contextlib.suppress(CommandError),
        ):
            meter.run(find(args), draft.database(0), args, 1)
    return meter.memory


@pytest.mark.extended
def test_charges_bound_the_memory_that_a_write_keeps(db: Database) -> None:
    """`maxmemory` relies on the sum of what admission charges and what the meter counts."""
    for args in samples(db):
        if len(args) < 100:
            db.remove(b"new")
            cost = cost_of_request(find(args), args) + Cost(0, measured_bytes(db, args))
            tracemalloc.start()
            try:
                if args[1] == b"list":
                    # A write replaces packed blocks. The old ones count as freed only if they were traced.
                    run(db, [b"RESTORE", b"list", b"0", payload.dump(db.find(b"list")), b"REPLACE"])
                # Unpacked values have a budget of their own.
                before = tracemalloc.get_traced_memory()[0] - db.keyspace.unpacked_bytes()
                run(db, args)
                kept = tracemalloc.get_traced_memory()[0] - db.keyspace.unpacked_bytes() - before
            finally:
                tracemalloc.stop()
            replaced = 10 << 20 if args[1] == b"str" else 0  # the old value was not traced
            allowed = cost.memory + NOISE_BYTES + cost.scratch // 8 * (b"new" not in args)
            if args[0] == b"BITOP":
                allowed += 2 << 20  # Python keeps small integers for reuse, with all their memory
            assert kept - replaced <= allowed, args[:4]


def test_compressed_payload_counts_with_its_full_size() -> None:
    data = b"\x00x" + b"\xe0\xff\x00" * 10_000
    size = 1 + 264 * 10_000
    body = b"\x00\xc3\x80%b\x80%b%b\x0a\x00" % (len(data).to_bytes(4), size.to_bytes(4), data)
    whole = body + crc64(body).to_bytes(8, "little")
    assert len(payload.load(whole)) == size <= extent(whole).size


@pytest.mark.parametrize(
    "line",
    [
        "COPY text",
        "COPY members",
        "SUNIONSTORE new members",
        "ZUNIONSTORE new 1 members",
        "SORT members ALPHA STORE",
    ],
)
def test_stored_strings_are_not_shared(line: str) -> None:
    """Shared strings take no memory until a restart, so `maxmemory` would not limit them."""
    db = Keyspace().database(0)
    large = b"x" * (1 << 20)
    run(db, [b"SET", b"text", large])
    run(db, [b"SADD", b"members", large])
    run(db, line.encode().split() + [b"new"] * ("new" not in line))
    new = db.find(b"new")
    read = [b"SORT_RO", b"new", b"ALPHA"]
    (stored,) = [new] if type(new) is bytes else find(read).handler(db, read, 1)
    assert stored == large
    assert stored is not large
