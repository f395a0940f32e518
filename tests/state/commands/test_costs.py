"""Estimates of costs: for every command, they bound the work and the memory of a request on large values."""

from __future__ import annotations

import contextlib
import gc
import json
import sys
import tracemalloc
from time import thread_time_ns
from types import SimpleNamespace

import pytest

from ironkv.errors import CommandError
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.search.state.indexer import indexer_of
from ironkv.resp.replies import encode
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.costs.meter import Limits
from ironkv.state.commands.costs.model import (
    Cost,
    Sizes,
    cost_of_request,
    cost_of_state,
    words_of,
)
from ironkv.state.commands.costs.write_meter import WriteMeter
from ironkv.state.commands.table import READ, WRITE, Args, every, find
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.rdb import payload
from ironkv.state.rdb.extent import extent
from ironkv.state.rdb.formats.checksum import crc64
from ironkv.state.tables.feature_level import LEVEL

COUNT = 5_000
DOCUMENTS = 200
"""Records in the JSON document, and hashes in the index."""
SLOWER = 4
"""Factor by which a run may exceed its estimate on a slow or busy machine."""
NOISE_NS = 1_000_000
NOISE_BYTES = 50_000

SAMPLES = """
APPEND str x; BITCOUNT str; BITFIELD new SET u8 80000000 1; BITFIELD_RO str GET u8 0; BITOP XOR new str str
BITPOS str 1; COPY set new; COPY list new; COPY zset new; COPY hash new; COPY stream new; COPY str new; DBSIZE
DECR str; DECRBY str 1; DELEX str IFDEQ 0123456789abcdef; DELIFEQ str x; DIGEST str; DUMP zset; DUMP stream
DUMP list; EXISTS set; EXPIRE set 99; EXPIREAT set 99999999999; EXPIRETIME set; PEXPIRE set 99999
PEXPIREAT set 99999999999999; PEXPIRETIME set; PERSIST set; TTL set; PTTL set; TYPE set; TOUCH set; RANDOMKEY
GET small; GETBIT str 9; GETEX small; GETRANGE str 1 -1; SUBSTR str 1 -1; GETSET small 1; INCR str; STRLEN str
INCRBY str 1; INCRBYFLOAT str 1; INCREX str; LCS small small; MGET small*20; MSET new 1; MSETEX 1 new 1
MSETNX new 1; PSETEX new 99 1; SETEX new 99 1; SETNX new 1; SET str 1 IFDEQ 0123456789abcdef; SET new 1
SETBIT new 80000000 1; SETRANGE new 10000000 x; KEYS *a*; SCAN 0 COUNT 9999; MEMORY USAGE set SAMPLES 0
MOVE small 0; RENAME set set; RENAMENX set list; SWAPDB 1 2; RESTORE new 0 <zset>; RESTORE new 0 <list>
RESTORE new 0 <stream>; RESTORE new 0 <hash>; RESTORE new 0 <set>; SORT list STORE new
SORT_RO set BY w* GET #
SORT list BY nosort GET # GET # GET # STORE new; OBJECT ENCODING set; OBJECT REFCOUNT set; OBJECT FREQ set
OBJECT IDLETIME set; PFADD log a; PFCOUNT log*5; PFMERGE new log*5; PFDEBUG GETREG log
HDEL hash 1; HEXISTS hash 2; HEXPIRE hash 99 FIELDS 1 x; HEXPIREAT hash 99 FIELDS 1 x; HGET hash 2
HEXPIRETIME hash FIELDS 1 2; HGETALL hash; HGETDEL hash FIELDS 1 3; HGETEX hash FIELDS 1 2; HINCRBY hash 2 1
HINCRBYFLOAT hash 4 1; HKEYS hash; HLEN hash; HMGET hash 2*20; HMSET hash 2 1; HPERSIST hash FIELDS 1 2
HPEXPIRE hash 99 FIELDS 1 x; HPEXPIREAT hash 99 FIELDS 1 x; HPEXPIRETIME hash FIELDS 1 2; HSET new a 1
HPTTL hash FIELDS 1 2; HRANDFIELD hash -9999 WITHVALUES; HSCAN hash 0 COUNT 9999; HSETEX hash FIELDS 1 2 1
HSETNX hash 2 1; HSTRLEN hash 2; HTTL hash FIELDS 1 2; HVALS hash
BLMOVE list list LEFT RIGHT 0; BLMPOP 0 1 list LEFT; BLPOP list 0; BRPOP list 0; BRPOPLPUSH list list 0
LINDEX list 999; LINSERT list AFTER x y; LLEN list; LMOVE list list LEFT RIGHT; LMPOP 1 list LEFT; LPOP list
LMOVEM list list LEFT RIGHT COUNT 4000 BULK; LPOS list x; LPUSH list 1; LPUSHX list 1; LRANGE list 0 -1
LREM list 0 x; LSET list 999 1; LTRIM list 0 -1; RPOP list; RPOPLPUSH list list; RPUSH new 1; RPUSHX list 1
SADD new 1; SCARD set; SDIFF set small2*50; SDIFFCARD 2 set small2; SDIFFSTORE new set small2; SINTER set*5
SINTERCARD 5 set*5; SINTERSTORE new set*5; SISMEMBER set 1; SMEMBERS set; SMISMEMBER set 1; SMOVE set small2 1
SPOP set; SRANDMEMBER set -9999; SREM set 2; SSCAN set 0 COUNT 9999; SUNION set*60; SUNIONCARD 60 set*60
SUNIONSTORE new set*150
BZMPOP 0 1 zset MIN; BZPOPMAX zset 0; BZPOPMIN zset 0; ZADD new 1 a; ZCARD zset; ZCOUNT zset 0 9999
ZDIFF 2 zset small2 WITHSCORES; ZDIFFSTORE new 2 zset small2; ZINCRBY zset 1 9; ZINTER 5 zset*5
ZINTERCARD 5 zset*5; ZINTERSTORE new 5 zset*5; ZLEXCOUNT zset - +; ZMPOP 1 zset MIN; ZMSCORE zset 9
ZPOPMAX zset; ZPOPMIN zset; ZRANDMEMBER zset -9999 WITHSCORES; ZRANGE zset 0 -1 WITHSCORES; ZRANK zset 99
ZRANGEBYLEX zset - +; ZRANGEBYSCORE zset 0 inf; ZRANGESTORE new zset 0 -1; ZREM zset 20; ZREVRANK zset 99
ZREMRANGEBYLEX zset [99 (99; ZREMRANGEBYRANK zset 9 9; ZREMRANGEBYSCORE zset 30 31; ZREVRANGE zset 0 -1
ZREVRANGEBYLEX zset + -; ZREVRANGEBYSCORE zset inf 0; ZSCAN zset 0 COUNT 9999; ZSCORE zset 99
ZUNION 5 zset*5; ZUNIONSTORE new 5 zset*5
GEOADD new 1 1 a; GEODIST geo 1 2; GEOHASH geo 1; GEOPOS geo 1; GEORADIUS geo 1 1 99 km WITHCOORD
GEORADIUSBYMEMBER geo 1 99 km STORE new; GEORADIUSBYMEMBER_RO geo 1 99 km; GEORADIUS_RO geo 1 1 99 km
GEOSEARCH geo FROMMEMBER 1 BYRADIUS 99 km; GEOSEARCHSTORE new geo FROMMEMBER 1 BYBOX 99 99 km
XACK stream g 1; XACKDEL stream g ACKED IDS 1 2; XADD new * a 1; XADD stream ACKED MAXLEN 0 * a 1
XAUTOCLAIM stream g c 0 0 COUNT 9999; XCLAIM stream g c 0 9*500; XDEL stream 3; XDELEX stream DELREF IDS 1 4
XGROUP CREATE stream h 0; XGROUP CREATECONSUMER stream g d; XGROUP DELCONSUMER stream g d; XLEN stream
XREADGROUP GROUP h c STREAMS stream >; XREADGROUP GROUP g c STREAMS stream stream 0 0; XGROUP SETID stream h 0
XINFO CONSUMERS stream g; XINFO GROUPS stream; XINFO STREAM stream FULL COUNT 0; XPENDING stream g - + 9999
XRANGE stream - +; XREAD STREAMS stream stream 0 0; XREVRANGE stream + -; XSETID stream 99999999999999
XTRIM stream MAXLEN 0 ACKED
CHANGEFEED CREATE feed PREFIX none: MAXLEN 9; CHANGEFEED LIST; CHANGEFEED DROP feed
JSON.GET json $..n; JSON.GET json INDENT x; JSON.MGET json*20 $.a[*].s; JSON.TYPE json $..*; JSON.RESP json
JSON.OBJKEYS json $..*; JSON.OBJLEN json $..*; JSON.ARRLEN json $..*; JSON.STRLEN json $..s
JSON.ARRINDEX json $.a 0; JSON.DEBUG MEMORY json $..*; JSON.SET new $ <json>; JSON.SET json $..n 2
JSON.MSET new $ <json> json $..n 3; JSON.MERGE json $.a[*] {"m":1}; JSON.TOGGLE json $..b
JSON.STRAPPEND json $..s "x"
JSON.NUMINCRBY json $..n 1; JSON.NUMMULTBY json $..n 1; JSON.NUMPOWBY json $..n 1
JSON.ARRAPPEND json $..list 1*9; JSON.ARRINSERT json $..list 0 1*9; JSON.ARRPOP json $..list
JSON.ARRTRIM json $..list 1 5; JSON.CLEAR json $..list; JSON.DEL json $..m; JSON.FORGET json $.a[?(@.n>0)].b
BF.EXISTS bloom x; BF.MEXISTS bloom 1*500; BF.CARD bloom; BF.INFO bloom; BF.DEBUG bloom; BF.SCANDUMP bloom 1
FT.SEARCH index word19|@n:[1,3] SORTBY n; FT.TAGVALS index tag; FT.INFO index
FT.AGGREGATE index * LOAD 1 @n APPLY @n+1 AS m GROUPBY 1 @m REDUCE COUNT 0; FT._LIST; FT.ALIASLIST index
FT.CREATE other PREFIX 1 doc: SCHEMA text TEXT; FT.ALTER other SCHEMA ADD tag TAG; FT.ALIASADD alias other
FT.ALIASUPDATE alias index; FT.ALIASDEL alias; FT.DROPINDEX other DD
"""
"""Requests that cost much for their size.

`word*n` repeats a word. `<key>` is the key's DUMP, or the text of its JSON document. The estimate of
FT.SEARCH cannot know its matches, so its sample has few. A query with many is ended like any long read.
"""
REMOVING = {"DEL", "UNLINK", "GETDEL", "FLUSHALL", "FLUSHDB"}
"""Commands that only free what they are given. Adding it has cost more."""
WITHOUT_KEYS = {"ACL", "EXEC", "FUNCTION", "IRONKV", "SCRIPT", "SHARDS"}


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


def estimate(db: Database, args: Args) -> Cost:
    row = find(args)
    if row.route is WRITE:
        return cost_of_request(row, args)
    return cost_of_state(row, Sizes(db, 1 << 60), args) if row.has_estimate(args) else Cost()


def is_tried(args: Args) -> bool:
    row = find(args)
    return row.route is WRITE and row.needs_trial(args)


def measured_bytes(db: Database, args: Args) -> int:
    """Return the bytes that a trial charges in addition to the request."""
    room = SimpleNamespace(limits_data=True, fits=lambda *_: True, process_bytes=lambda: 0)
    meter = WriteMeter(Limits(), room)
    if is_tried(args):
        with (
            contextlib.closing(Draft(db.keyspace, 1, 1)) as draft,
            draft.writing(),
            contextlib.suppress(CommandError),
        ):
            meter.run(find(args), draft.database(0), args, 1)
    return meter.memory


def test_every_command_has_a_sample(db: Database) -> None:
    needed = {
        row.name
        for row in every()
        if (row.route is READ or row.plain)
        and not (row.subcommands or row.runs_lua or row.name.endswith("|HELP"))
        and row.name.partition("|")[0] not in WITHOUT_KEYS
    }
    assert needed - REMOVING <= {find(args).name for args in samples(db)}


@pytest.mark.speed
@pytest.mark.slow
def test_estimates_bound_the_work(db: Database) -> None:
    def took_ns(args: Args) -> int:
        db.remove(b"new")
        began = thread_time_ns()
        run(db, args)
        return thread_time_ns() - began

    gc.disable()
    try:
        for args in samples(db):
            db.remove(b"new")
            allowed = SLOWER * estimate(db, args).work + NOISE_NS
            # The fastest run counts.
            assert any(took_ns(args) <= allowed or is_tried(args) for _ in range(3)), args[:4]
    finally:
        gc.enable()


def test_charges_bound_the_memory_that_a_write_keeps(db: Database) -> None:
    """`maxmemory` relies on the sum of what admission charges and what the meter counts."""
    for args in samples(db):
        if find(args).route is WRITE and len(args) < 100:
            db.remove(b"new")
            cost = estimate(db, args) + Cost(0, measured_bytes(db, args))
            tracemalloc.start()
            try:
                run(db, args)
                kept = tracemalloc.get_traced_memory()[0]
            finally:
                tracemalloc.stop()
            replaced = 10 << 20 if args[1] == b"str" else 0  # the old value was not traced
            allowed = cost.memory + NOISE_BYTES + cost.scratch // 8 * (b"new" not in args)
            if args[0] == b"BITOP" and sys.version_info >= (3, 14):
                allowed += 2 << 20  # Python keeps small integers for reuse, with all their memory
            assert kept - replaced <= allowed, args[:4]


def test_no_estimate_fails_for_odd_arguments(db: Database) -> None:
    for args in samples(db):
        row = find(args)
        for place in range(1 + ("|" in row.name), min(len(args), 8)):
            for odd in (
                args[:place],
                *([*args[:place], word, *args[place + 1 :]] for word in (b"-1", b"hash")),
            ):
                with contextlib.suppress(CommandError):
                    find(odd).verify(odd, db.keyspace)
                    assert estimate(db, odd).work >= 0


@pytest.mark.parametrize(
    "line",
    [
        "SINTER missing <s>",
        "SDIFF missing <s>",
        "ZINTER 301 missing <s>",
        "SORT_RO numbers BY nosort GET h*->1",
        "MSETEX 300 <h=> XX",
    ],
)
def test_estimates_bound_the_unpacking_of_many_keys(line: str) -> None:
    """A packed value needs many times its memory while a command holds it."""
    db = Keyspace().database(0)
    names = [b"%d" % number for number in range(300)]
    run(db, [b"RPUSH", b"numbers", *names])
    for name in names:
        run(db, [b"SADD", b"s" + name, *names[:127], b"1" + name])
        run(db, [b"HSET", b"h" + name, *names[:254], b"own", name])
    while db.keyspace.unpacked:
        db.keyspace.pack_oldest()
    many = {b"<s>": [b"s" + name for name in names], b"<h=>": [w for n in names for w in (b"h" + n, n)]}
    args = [each for word in line.encode().split() for each in many.get(word, [word])]
    cost = estimate(db, args)
    tracemalloc.start()
    try:
        run(db, args)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak <= cost.memory + cost.scratch + NOISE_BYTES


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
    (stored,) = [new] if type(new) is bytes else words_of(new)
    assert stored == large
    assert stored is not large
