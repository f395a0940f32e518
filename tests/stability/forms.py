"""Many forms of the write commands, in groups of requests that are sent together.

A handler often has code of its own for one element, for the last element, for a large collection or for an
option. `chosen` names such cases, and `drawn` adds random requests from the syntax of each command.
"""

import shlex
from collections.abc import Iterator
from functools import cache
from itertools import islice
from random import Random
from typing import Final

from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.table import Args, Command, Route, every
from tests.rows.data import ALL_KEYS, KEYS, SMALL, Data, search_writes, writes
from tests.rows.requests import Requests
from tests.stability.writes import FAR_MS, LONG_S

SEED: Final = 0
COLLECTIONS: Final = ("list", "set", "sorted-set", "hash", "stream")
EVENTS: Final = ("", "KEA")
"""Values of `notify-keyspace-events`. Some handlers take a shorter way without notifications."""
RULES: Final = """
    on off nopass resetpass >a >b <a reset clearselectors sanitize-payload skip-sanitize-payload ~* ~a* %R~a*
    %W~a* %RW~b allkeys resetkeys &* &a &b allchannels resetchannels +@all -@all allcommands nocommands +@read
    -@write +@bloom +@json -@search +get -get +GET +config +config|get -config|set -config +select|1 -select
    +client|kill -client +bf.add +json.set +ft.search +ironkv +ironkv|leader '(~a +get)' (+@all) ()
"""


def numbered(text: str, count: int = 1_200) -> str:
    """Repeat a text with the numbers from 1 on. The default fills several blocks of any collection."""
    return " ".join(text.replace("#", str(number)) for number in range(1, count + 1))


def loop(count: int, arguments: str) -> str:
    return f'EVAL "for n = 1, {count} do redis.call({arguments}) end" 0'


CHOSEN: Final = f"""
RPUSH l a; LPOP l; LPUSH l a; RPOP l; RPUSH l a b; LPOP l 5; RPUSH l a b; LTRIM l 5 9; RPUSH l a a; LREM l 0 a
RPUSH l a; LMOVE l l LEFT RIGHT; LMOVE l m LEFT RIGHT; RPOPLPUSH m l; LMPOP 1 l LEFT; RPUSH l a; BLPOP l 1
SADD s a; SADD s b; SADD s a; SREM s a; SREM s b; SADD s 1; SADD s 2; SADD s a; SPOP s 5; SADD s a; SPOP s
SADD s a; SMOVE s t a; SINTERSTORE t s t
ZADD z 1 a; ZADD z 2 a; ZADD z 2 a; ZINCRBY z 1.5 b; ZREM z a; ZREM z b; ZINCRBY z 1 a; ZPOPMIN z
ZADD z 1 a; ZPOPMAX z 2; ZADD z 1 a; ZREMRANGEBYRANK z 0 -1; ZADD z 1 a; ZREMRANGEBYSCORE z 0 1
ZADD z 0 a; ZREMRANGEBYLEX z - +; ZADD z 1 a; ZMPOP 1 z MIN; ZADD z 1 a; BZPOPMIN z 1
HSET h a 1; HSET h a 2; HDEL h a; HSET h a 1; HGETDEL h FIELDS 1 a; HSET h a 1 b 2; HEXPIREAT h 1 FIELDS 1 a
HEXPIRE h 0 FIELDS 1 b; HSET h a 1; HGETEX h PXAT 1 FIELDS 1 a; HSETEX h PXAT 1 FIELDS 1 a 1
HSET h a 1 b 2 c 3; HEXPIRE h {LONG_S} FIELDS 1 a; HPERSIST h FIELDS 1 a; \
CONFIG SET hash-max-listpack-entries 2; HSET h a 4 b 5; CONFIG SET hash-max-listpack-entries 512
PFADD p 12345678; PFADD p 123456789 {"x" * 15} {"x" * 16} {"x" * 70}; PFADD p {numbered("element:#", 3_000)}

RPUSH l {numbered("#")}; LINSERT l BEFORE 700 x; LSET l 600 x; LPUSH l {numbered("x", 600)}; LREM l -601 x; \
LPOP l 520; RPOP l 520; RPUSH l {numbered("#")}; LTRIM l 600 -600; LTRIM l 1 0
SADD s {numbered("#", 512)}; SADD s 513; SREM s 1; SPOP s 500; SPOP s 500; SADD s {numbered("m#", 128)}; \
SADD s x
ZADD z {numbered("# m#")}; ZADD z 600.5 x; ZINCRBY z 900 m1; ZREM z m513; ZREMRANGEBYSCORE z 400 1100; \
ZPOPMAX z 150; ZREMRANGEBYRANK z 0 -1; ZADD z {numbered("# m#", 128)}; ZADD z 1 x
HSET h {numbered("f# #", 600)}; HDEL h f1; HDEL h f2 f3 none; HPEXPIREAT h {FAR_MS} FIELDS 600 \
{numbered("f#", 600)}; HSET h f9 x; HDEL h {numbered("f#", 600)}
{loop(450, "'XADD', 'x', n, 'f', n")}; XADD x MAXLEN ~ 320 451 f 1; XADD x MINID ~ 250 452 g 1; \
XDEL x {numbered("3#", 99)}; XTRIM x MAXLEN ~ 10 LIMIT 100; XTRIM x MAXLEN 5; XTRIM x MAXLEN 0
XADD x 10 f 1; XADD x 20 f 1; XDEL x 20; XTRIM x MINID 15; XSETID x 30 MAXDELETEDID 1; XSETID x 2; \
XADD x 3 f 1
{loop(9, "'XADD', 'x', n, 'f', n")}; XGROUP CREATE x g 0; XREADGROUP GROUP g ann COUNT 3 STREAMS x >; \
XCLAIM x g bob 0 7 FORCE; XCLAIM x g bob 0 1 IDLE 90000 JUSTID; XCLAIM x g joe 0 2 TIME 5 LASTID 4; \
XREADGROUP GROUP g eve COUNT 4 CLAIM 60000 STREAMS x >; XDEL x 3; XAUTOCLAIM x g ann 0 0 JUSTID; XACK x g 1

RPUSH l 1 2 3; MSET w1 3 w2 1 w3 2; HSET h1 f c; HSET h2 f a; SORT l BY w* STORE t; \
SORT l BY h*->f ALPHA GET w* GET h*->f STORE t; SORT l BY nosort DESC STORE t; SORT none STORE t
JSON.SET j $ '{{"a":[1,2,{{"a":3}}],"b":{{"a":4}}}}'; JSON.SET j $.c 1; JSON.SET j $.c 2 XX; \
JSON.SET j .b.d [] NX; JSON.SET j $.a[0:2] 7; JSON.NUMINCRBY j $..a 1; JSON.SET j '$.a[?(@>6)]' true; \
JSON.SET j '$["c","b"]' {{}}; JSON.MERGE j $.* '{{"e":1}}'; JSON.DEL j $..e; JSON.DEL j $
{loop(3_500, "'SET', 'k' .. n, 1, 'PX', 1")}; SET a 1; SET b 1 PX 1; SET c 1; SET d 1
"""
"""Each line begins with an empty database, and each of its requests gets an entry and so a digest."""


def split(request: str) -> Args:
    return [word.encode() for word in shlex.split(request)]


def notifying(events: str) -> list[Args]:
    return [split(f"CONFIG SET notify-keyspace-events '{events}'")]


def chosen() -> Iterator[list[Args]]:
    for events in EVENTS:
        yield notifying(events)
        for line in filter(None, CHOSEN.splitlines()):
            yield from ([split(request)] for request in ("FLUSHALL", *line.split(";")))
    chance = Random(SEED)
    rules = split(RULES)
    for number in range(100):
        user = b"user%d" % (number % 3)
        yield [[b"ACL", b"SETUSER", user, *chance.choices(rules, k=chance.randint(1, 4))]]
    yield [split("ACL DELUSER user0 user1 user2")]


def group_of(row: Command) -> str:
    return str(documentation()[row.name]["group"])


def drawn_rows() -> list[Command]:
    """Return the write commands that work on keys or on search indexes."""
    rows = (row for row in every() if row.route is Route.WRITE)
    return [row for row in rows if group_of(row) in (*KEYS, "generic", "search") and not row.subcommands]


@cache
def values_for(group: str, size: int) -> list[Args]:
    """Return the writes that replace all data with the values for a group, without the very long ones."""
    found = [split("FLUSHALL")]
    if group == "search":
        return [*found, *search_writes(size)]
    for args in writes(size, siblings=2):
        key = args[2 if args[0] == b"XGROUP" else -2 if args[0] == b"XREADGROUP" else 1].decode()
        if key in KEYS.get(group, ALL_KEYS) or key.startswith(f"{group}:"):
            if args[0] != b"JSON.SET":
                found.append([word[-70:] for word in args])
            elif len(args[-1]) < 1_000:
                found.append(args)
    return found


def is_small(args: Args) -> bool:
    """Return whether a request is short, and is no way to a value of megabytes."""
    return sum(map(len, args)) < 200 and not {b"8000000", b"1e-323", b"1073741825"}.intersection(args)


def drawn() -> Iterator[list[Args]]:
    data = Data(SMALL)
    for row in drawn_rows():
        group = group_of(row)
        requests = filter(is_small, iter(Requests(row, data, SEED).well_formed, None))
        rounds = [(size, events) for size in (1, 20) for events in EVENTS]
        for size, events in [*rounds, (600, "")] if group in COLLECTIONS else rounds:
            yield notifying(events) + values_for(group, size)
            for _ in range(2):
                some = [*islice(requests, 5)]
                if row.blocks:  # nothing waits in a transaction
                    some = [each for args in some for each in ([b"MULTI"], args, [b"EXEC"])]
                yield some
