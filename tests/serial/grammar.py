"""Random commands whose replies depend only on the order of the writes.

The generators of `tests.state.commands.strategies` need hypothesis, which is too slow for thousands of runs
and does not repeat a run from a seed. These need one `Random`.

A template has WORDS, slots (`SLOTS`), `[optional | parts]`, `(one | of)` and `{repeated parts}`. An odd
command repeats and mixes its options, and may lose a word or get a wrong one.
"""

import re
from collections.abc import Callable, Iterator
from itertools import count
from random import Random
from typing import Final, NamedTuple

type Args = list[bytes]


class Soon(bytes):
    """Relative time in ms that ends within the run. The replay turns it into a deadline of its own clock."""


class Odd(list[bytes]):
    """Command that may have several faults. Which of them an error names is not checked here."""


def _words(text: str) -> list[bytes]:
    return text.encode().split()


TYPED_KEYS: Final = {
    "string": _words("s1 s2 n1"), "number": _words("n1 n2"), "list": _words("l1 l2"), "set": _words("t1 t2"),
    "hash": _words("h1 h2"), "zset": _words("z1 z2"), "stream": _words("x1"),
}  # fmt: skip
KEYS: Final = sorted({key for keys in TYPED_KEYS.values() for key in keys})
DOCUMENT_KEYS: Final = _words("j1 j2")
"""Keys of JSON documents (`documents`)."""
FILTER_KEYS: Final = _words("b1 b2")
ITEMS: Final = _words("a b c d e f g h")
"""Keys and items of Bloom filters (`filters`)."""
FIELDS: Final = _words("a b c 1")
DATABASES: Final = (0, 1)
FAR_MS: Final = 4_000_000_000_000
"""Time in ms from which a deadline is one that a client has given as an absolute time."""
STEP_S: Final = 1_000
"""Seconds between two long relative times. Their order must not depend on when they were given."""
LONG_S: Final = 10_000_000
"""Shortest of these times in seconds."""

SLOTS: Final = {
    "key": KEYS,
    "db": _words("0 1"),
    "m": _words("a b c d 1 2 30 -4 a-longer-member"),
    "f": FIELDS,
    "i": _words("0 1 2 3 -1 -2 5"),
    "n": _words("1 2 3 10"),
    "bit": _words("0 1"),
    "x": _words("1 2 -3 0.5 2.25 1e3"),
    "bound": _words("-inf +inf 1 (2 -3 10"),
    "at": _words("4102444800 4102444900 5000000000 1"),
    "atms": _words("4102444800000 4102444800500 5000000000000 1"),
    "g": _words("g1 g1 g2"),
    "c": _words("alice bob"),
    "lon": _words("13.3 13.4 15"),
    "lat": _words("38.1 38.2 37.5"),
    "bad": _words("x 0 1.5"),
    "pattern": _words("* s* [hl]1"),
    "filter": FILTER_KEYS,
    "item": ITEMS,
    "document": DOCUMENT_KEYS,
    "elements": _words("$[0] $[2] $[1:] $[*] $..*"),
}
"""Slots with a fixed choice. `Grammar` fills the others, such as typed keys, `v`, `soon` and `id`."""
ODD: Final = [b"", *_words("x 0 -1 1.5 9223372036854775807 GET EX COUNT")]
"""Wrong words. None is a short time, because only a `Soon` can be replayed."""

_EXPIRY: Final = "EX s | PX ms | EXAT at | PXAT atms"
_WHEN: Final = "[NX | XX | GT | LT]"
_SOME: Final = "FIELDS (1 f | 2 f f)"
_PAIRS: Final = "FIELDS (1 f v | 2 f v f v)"
_END: Final = "(LEFT | RIGHT)"
_TWO: Final = "2 zset (zset | set) [WEIGHTS n n] [AGGREGATE (SUM | MIN | MAX)]"

GROUPS: Final = {
    "strings": f"""
        SET string v; SET number n; SET string v ([NX | XX] | [IFEQ m | IFNE m]) [GET] [{_EXPIRY} | KEEPTTL];
        SET string m [NX] [{_EXPIRY}]; GET string; GET number; GETSET string v; GETDEL string;
        SETNX string v; GETEX string [{_EXPIRY} | PERSIST]; MGET {{key}}; MSET {{string v}};
        MSETNX {{string v}}; MSETEX (1 string v | 2 string v string v) [NX | XX] [{_EXPIRY} | KEEPTTL];
        SETEX string s v; PSETEX string ms v; APPEND string v; STRLEN string; INCR number; DECR number;
        INCRBY number i; DECRBY number i; INCRBYFLOAT number x;
        INCREX number [BYINT n] [UBOUND n] [{_EXPIRY}]; GETRANGE string i i; SUBSTR string i i;
        SETRANGE string n v; DELEX string [IFEQ m | IFNE m]; DIGEST string; LCS string string [LEN];
        SETBIT string n bit; GETBIT string n; BITCOUNT string [i i]; BITPOS string bit;
        BITOP (AND | OR | XOR) string {{string}}; BITFIELD_RO string GET =u8 n;
        BITFIELD string [OVERFLOW (SAT | FAIL)] (SET | INCRBY) =u4 n n""",
    "keys": f"""
        DEL {{key}}; UNLINK key; EXISTS {{key}}; TOUCH key; TYPE key; RENAME key key; RENAME list list;
        RENAME string string; RENAMENX key key; COPY key key [DB db] [REPLACE]; MOVE key db; KEYS pattern;
        RANDOMKEY; DBSIZE; EXPIRE key s {_WHEN}; PEXPIRE key ms {_WHEN}; EXPIREAT key at {_WHEN};
        PEXPIREAT key atms {_WHEN}; PERSIST key; TTL key; PTTL key; EXPIRETIME key; PEXPIRETIME key;
        SORT (list | set) [LIMIT i n] [DESC] ALPHA [STORE list]; SORT_RO list [DESC] [ALPHA]""",
    "lists": f"""
        RPUSH list {{v}}; RPUSH list {{m}}; LPUSH list {{v}}; LPUSHX list v; RPUSHX list v; LPOP list [n];
        RPOP list [n]; LLEN list; LRANGE list i i; LRANGE list 0 -1; LINDEX list i; LSET list i v;
        LINSERT list (BEFORE | AFTER) m v; LREM list i m; LTRIM list i i; LPOS list m [RANK n] [COUNT n];
        LMOVE list list {_END} {_END}; RPOPLPUSH list list; LMPOP 2 list list {_END} [COUNT n]""",
    "sets": """
        SADD set {m}; SADD set {m} v; SREM set {m}; SMEMBERS set; SISMEMBER set m; SMISMEMBER set {m};
        SCARD set; SMOVE set set m; SINTER {set}; SUNION {set}; SDIFF {set}; SINTERSTORE set {set};
        SUNIONSTORE set {set}; SDIFFSTORE set {set}; SINTERCARD 2 set set [LIMIT n]; SRANDMEMBER set [i]""",
    "hashes": f"""
        HSET hash {{f v}}; HSET hash f n; HMSET hash {{f v}}; HSETNX hash f v; HGET hash f;
        HMGET hash {{f}}; HGETALL hash; HKEYS hash; HVALS hash; HLEN hash; HEXISTS hash f; HSTRLEN hash f;
        HDEL hash {{f}}; HINCRBY hash f i; HINCRBYFLOAT hash f x; HRANDFIELD hash [i];
        HGETDEL hash {_SOME}; HSETEX hash [FNX | FXX] [{_EXPIRY} | KEEPTTL] {_PAIRS};
        HGETEX hash [{_EXPIRY} | PERSIST] {_SOME}; HEXPIRE hash s {_WHEN} {_SOME};
        HPEXPIRE hash ms {_WHEN} {_SOME}; HEXPIREAT hash at {_WHEN} {_SOME};
        HPEXPIREAT hash atms {_WHEN} {_SOME}; HPERSIST hash {_SOME}; HTTL hash {_SOME};
        HPTTL hash {_SOME}; HEXPIRETIME hash {_SOME}; HPEXPIRETIME hash {_SOME}""",
    "sorted sets": f"""
        ZADD zset {{x m}}; ZADD zset {{x v}}; ZADD zset [XX] [GT | LT] [CH] {{x m}};
        ZADD zset [NX | XX] INCR x m; ZINCRBY zset x m; ZREM zset {{m}}; ZSCORE zset m;
        ZMSCORE zset {{m}}; ZCARD zset; ZCOUNT zset bound bound; ZRANK zset m [WITHSCORE];
        ZREVRANK zset m; ZRANGE zset i i [REV] [WITHSCORES]; ZREVRANGE zset i i;
        ZRANGEBYSCORE zset bound bound [WITHSCORES] [LIMIT i n]; ZREVRANGEBYSCORE zset bound bound;
        ZRANGESTORE zset zset i i [REV]; ZREMRANGEBYRANK zset i i; ZREMRANGEBYSCORE zset bound bound;
        ZPOPMIN zset [n]; ZPOPMAX zset [n]; ZMPOP 2 zset zset (MIN | MAX) [COUNT n]; ZRANDMEMBER zset [i];
        ZUNIONSTORE zset {_TWO}; ZINTERSTORE zset {_TWO}; ZDIFFSTORE zset 2 zset zset;
        ZUNION {_TWO} [WITHSCORES]; ZINTER {_TWO} [WITHSCORES]; ZDIFF 2 zset zset [WITHSCORES];
        ZINTERCARD 2 zset zset""",
    "streams": """
        XADD stream id {f v}; XADD stream id f v; XADD stream [NOMKSTREAM] [MAXLEN n | MINID old] id f v;
        XLEN stream; XRANGE stream - + [COUNT n]; XREVRANGE stream + old; XDEL stream {old};
        XSETID stream id; XTRIM stream (MAXLEN n | MINID old); XREAD [COUNT n] STREAMS stream old;
        XINFO GROUPS stream; XGROUP CREATE stream g (0 | $) MKSTREAM; XGROUP CREATE stream g 0 [MKSTREAM];
        XGROUP SETID stream g old; XGROUP DESTROY stream g; XGROUP CREATECONSUMER stream g c;
        XGROUP DELCONSUMER stream g c; XREADGROUP GROUP g c [COUNT n] [NOACK] STREAMS stream (> | > | 0);
        XACK stream g {old}; XPENDING stream g [- + 10]; XCLAIM stream g c 0 {old} [FORCE] [JUSTID];
        XAUTOCLAIM stream g c 0 0 [COUNT n] [JUSTID]; XDELEX stream [KEEPREF | DELREF | ACKED] IDS 1 old;
        XACKDEL stream g [KEEPREF | DELREF | ACKED] IDS 1 old""",
}
"""Templates that may become odd commands, by group. `=word` is the word itself."""

EXACT: Final = f"""
    SET string v [NX] PX soon; GETEX string PX soon; PEXPIRE key soon {_WHEN}; HPEXPIRE hash soon {_SOME};
    HSETEX hash PX soon {_PAIRS}; SPOP set 100000; SADD =~set {{v}}; SPOP =~set [n]; SCARD =~set;
    XADD =~stream [MAXLEN n] * f v; XLEN =~stream; PFADD =~hll {{v}}; PFCOUNT =~hll; PFMERGE =~hll =~hll;
    GEOADD =~geo [NX | XX] lon lat m; GEODIST =~geo m m; GEOPOS =~geo m; GEOHASH =~geo m;
    GEOSEARCH =~geo FROMLONLAT lon lat BYRADIUS 100 KM"""
"""Templates that stay as they are. Their keys with `~` hold what Redis chooses or encodes in its own way."""
_TWICE: Final = "(EX bad EX s | PX bad PX ms | EXAT bad EXAT at)"
OVERRIDDEN: Final = f"SET string v {_TWICE}; GETEX string {_TWICE}; MSETEX 1 string v {_TWICE}"
"""Templates with an invalid option that does not count, because it is given again."""
WHOLESALE: Final = "FLUSHDB [ASYNC | SYNC]; FLUSHALL [ASYNC | SYNC]; SWAPDB db db"
BLOCKING: Final = f"""
    BLPOP {{list}} wait; BRPOP list wait; BLMOVE list list {_END} {_END} wait; BRPOPLPUSH list list wait;
    BLMPOP wait 2 list list {_END} [COUNT n]; BZPOPMIN {{zset}} wait; BZPOPMAX zset wait;
    BZMPOP wait 2 zset zset (MIN | MAX); XREAD BLOCK waitms STREAMS stream last;
    XREADGROUP GROUP g c BLOCK waitms STREAMS stream >"""


class _Group(NamedTuple):
    """Part of a template in brackets."""

    bracket: str
    ways: list[list[str | _Group]]


type Template = list[str | _Group]


def templates(text: str) -> list[Template]:
    """Parse templates that are separated by semicolons."""
    return [_ways(iter(re.findall(r"[][(){}|]|[^][(){}|\s]+", each)))[0] for each in text.split(";")]


def _ways(tokens: Iterator[str]) -> list[Template]:
    ways: list[Template] = [[]]
    for token in tokens:
        if token in "])}":
            break
        if token == "|":
            ways.append([])
        else:
            ways[-1].append(_Group(token, _ways(tokens)) if token in "[({" else token)
    return ways


def _can_be_replayed(seconds: bytes) -> bool:
    """Return whether a relative time is invalid, or ends after the run and before `FAR_MS`."""
    return not seconds.isdigit() or seconds in ODD or LONG_S <= int(seconds) < 100 * LONG_S


class Scale:
    """Sizes of the values and the argument lists of one run. Long lists also make collections large.

    It has its own random numbers, so a run with the smallest sizes does not depend on it.
    """

    BUDGET_BYTES: Final = 150_000
    WORD_BYTES: Final = 50
    """Bytes that a run may add to its requests, and what an argument counts as. This bounds its time."""

    def __init__(self, chance: Random, value_bytes: int = 0, list_length: int = 0) -> None:
        self._chance = chance
        self._value_bytes = value_bytes
        self._list_length = list_length
        self._left_bytes = self.BUDGET_BYTES

    def padded(self, value: bytes) -> bytes:
        """Return the value, or sometimes a longer one that begins with it."""
        return value.ljust(self._draw(self._value_bytes, 1), b"_")

    def length(self) -> int:
        """Return 0, or sometimes the length of a long list of arguments."""
        return self._draw(self._list_length, self.WORD_BYTES)

    def _draw(self, maximum: int, bytes_each: int) -> int:
        if not maximum or self._left_bytes <= 0 or self._chance.random() > 0.1:
            return 0
        size = self._chance.randint(maximum // 2, maximum)
        self._left_bytes -= size * bytes_each
        return size


class Grammar:
    """Generator of commands for one run."""

    def __init__(self, chance: Random, scale: Scale | None = None) -> None:
        self._chance = chance
        self._scale = scale or Scale(chance)
        self._members = 0
        """Number of different members in the long list that is being filled, 0 outside of one."""
        self._numbers = count(1)
        self._stream_id = 0
        self._made: dict[str, Callable[[], bytes]] = {
            "v": lambda: self._scale.padded(b"v%d" % next(self._numbers)),
            "unique": lambda: b"%d" % next(self._numbers),
            "array": self._array,
            "s": lambda: b"%d" % self._long_s(),
            "ms": lambda: b"%d" % (1000 * self._long_s()),
            "soon": lambda: Soon(b"%d" % chance.randrange(1, chance.choice((10, 100, 600)))),
            "id": self._next_id,
            "old": lambda: b"%d-0" % max(0, self._stream_id - chance.randrange(6)),
            "last": lambda: b"%d-0" % self._stream_id,
            "wait": lambda: chance.choice((b"0.002", b"0.02", b"0.2")),
            "waitms": lambda: chance.choice((b"2", b"20", b"200")),
        }

    def _array(self) -> bytes:
        length = self._chance.choice((0, 1, 3, 12))
        return b"[%b]" % b",".join(self._word("unique") for _ in range(length))

    def _long_s(self) -> int:
        return LONG_S + STEP_S * next(self._numbers)

    def _next_id(self) -> bytes:
        self._stream_id += 1
        return b"%d-%b" % (self._stream_id, self._chance.choice((b"0", b"*")))

    def sound(self, template: Template) -> Args:
        """Return a command with valid arguments. Its key may have another type."""
        return self._fill(template, odd=False)

    def odd(self, template: Template) -> Args:
        """Return a command with repeated or contradictory options, or with a wrong word."""
        chance = self._chance
        words = self._fill(template, odd=True)
        first = 2 if words[0] in (b"XGROUP", b"XINFO") else 1
        place = chance.randint(first, len(words))
        match chance.randrange(6):
            case 0:
                words.insert(place, chance.choice(ODD))
            case 1:
                words[place : place + 1] = [chance.choice(ODD)]
            case 2:
                del words[place : place + 1]
            case 3:
                words[0] = chance.choice((words[0].lower(), words[0].title(), b"NO" + words[0]))
        for at in range(first + 2, len(words)):  # a stray EX may stand in front of any number
            if words[at - 1] == b"EX" and not _can_be_replayed(words[at]):
                words[at] = self._word("s")
        return Odd(words)

    def _fill(self, template: Template, *, odd: bool) -> Args:
        words: Args = []
        for part in template:
            if isinstance(part, str):
                words.append(self._word(part))
            else:
                words += self._group(part, odd=odd)
        return words

    def _group(self, group: _Group, *, odd: bool) -> Args:
        chance = self._chance
        times = {"(": (1,), "{": (1, 1, 2, 4), "[": (0, 1, 2, 2) if odd else (0, 0, 1)}[group.bracket]
        words: Args = []
        way = chance.choice(group.ways)
        if group.bracket == "{" and (length := self._scale.length()):
            self._members = 2 * length
            words = self._fill(way * length, odd=odd)
            self._members = 0
            return words
        for left in reversed(range(chance.choice(times))):
            words += self._fill(way, odd=odd)
            if odd and group.bracket == "[" and left and len(way) > 1 and chance.random() < 0.4:
                words[-1] = chance.choice(ODD)  # a handler may parse only the last of repeated options
            if chance.random() < 0.4:
                way = chance.choice(group.ways)
        return words

    def _word(self, token: str) -> bytes:
        chance = self._chance
        if token in TYPED_KEYS:
            return chance.choice(TYPED_KEYS[token] if chance.random() < 0.95 else KEYS)
        if self._members and token in ("m", "f"):
            return b"%d" % chance.randrange(self._members)
        if token in SLOTS:
            return chance.choice(SLOTS[token])
        if token in self._made:
            return self._made[token]()
        assert not token.islower() or token.startswith("="), f"{token} is not a slot"
        return token.removeprefix("=").encode()
