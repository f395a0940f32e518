"""Key specifications: the positions of a command's keys and their flags, in the form of COMMAND INFO.

https://redis.io/docs/latest/develop/reference/key-specs/
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from ironkv.commands.strings.conditions import COMPARING
from ironkv.commands.table import Args, Command
from ironkv.errors import CommandError
from ironkv.resp.replies import Members, Reply, Status


def _listed(groups: Mapping[str, str]) -> dict[str, str]:
    """Invert a table of text -> names: return name -> text."""
    return {name: text for text, names in groups.items() for name in names.split()}


KEY_FLAGS: Final = _listed(
    {
        "RW insert": """
            APPEND HSETNX LINSERT LPUSH LPUSHX PFADD RPUSH RPUSHX SADD XGROUP|CREATE
            XGROUP|CREATECONSUMER
        """,
        "RO access": """
            BITCOUNT BITFIELD_RO BITPOS DIGEST DUMP EXPIRETIME GEODIST GEOHASH GEOPOS GEORADIUSBYMEMBER_RO
            GEORADIUS_RO GEOSEARCH GET GETBIT GETRANGE HEXPIRETIME HGET HGETALL HKEYS HMGET HPEXPIRETIME HPTTL
            HRANDFIELD HSCAN HTTL HVALS
            LCS LINDEX LPOS LRANGE MGET PEXPIRETIME PTTL SDIFF SINTER SMEMBERS SMISMEMBER SRANDMEMBER
            SSCAN SUBSTR SUNION TTL XINFO|CONSUMERS XINFO|GROUPS XINFO|STREAM XPENDING XRANGE XREVRANGE
            ZCOUNT ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK ZREVRANGE
            ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE
        """,
        "RW access delete": "BLPOP BRPOP BZPOPMAX BZPOPMIN GETDEL HGETDEL LPOP RPOP SPOP ZPOPMAX ZPOPMIN",
        "RM access delete": "DELIFEQ",
        "RW access update": """
            DECR DECRBY GETEX GETSET HGETEX HINCRBY HINCRBYFLOAT INCR INCRBY INCRBYFLOAT INCREX MOVE SETBIT
            ZINCRBY
        """,
        "RM delete": "DEL UNLINK",
        "RO": """
            EXISTS HEXISTS HLEN HSTRLEN LLEN MEMORY|USAGE OBJECT|ENCODING OBJECT|FREQ OBJECT|IDLETIME
            OBJECT|REFCOUNT SCARD SISMEMBER STRLEN TOUCH TYPE WATCH XLEN ZCARD
        """,
        "RW update": """
            EXPIRE EXPIREAT GEOADD HEXPIRE HEXPIREAT HMSET HPERSIST HPEXPIRE HPEXPIREAT HSET HSETEX LSET
            PERSIST PEXPIRE PEXPIREAT SETRANGE XACK XADD XCLAIM XGROUP|SETID XSETID ZADD
        """,
        "RW delete": """
            HDEL LREM LTRIM SREM XAUTOCLAIM XDEL XDELEX XGROUP|DELCONSUMER XGROUP|DESTROY XTRIM ZREM
            ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE
        """,
        "RW update delete": "XACKDEL",
        "OW update": "MSET PSETEX RESTORE SETEX",
        "OW insert": "MSETNX SETNX",
        "RW access": "PFCOUNT PFDEBUG",
        "not_key": "SPUBLISH SSUBSCRIBE SUNSUBSCRIBE",
        "RW access update variable_flags": "BITFIELD SET",
        "RW delete variable_flags": "DELEX",
    }
)
"""Flags of the keys at a row's (first, last, step), by command name."""

IRREGULAR: Final = _listed(
    {
        "2 range 0 1 0: OW update; 3 range -1 1 0: RO access": "BITOP",
        "1 range 0 1 0: RW access delete; 2 range 0 1 0: RW insert": """
            BLMOVE BRPOPLPUSH LMOVE LMOVEM RPOPLPUSH SMOVE
        """,
        "2 keynum 0 1 1: RW access delete": "BLMPOP BZMPOP",
        "1 range 0 1 0: RO access; 2 range 0 1 0: OW update": "COPY",
        "2 keynum 0 1 1: RW access update": "EVAL EVALSHA FCALL",
        "2 keynum 0 1 1: RO access": "EVALSHA_RO EVAL_RO FCALL_RO",
        "1 range 0 1 0: RO access; STORE@6 range 0 1 0: OW update; STOREDIST@6 range 0 1 0: OW update": """
            GEORADIUS
        """,
        "1 range 0 1 0: RO access; STORE@5 range 0 1 0: OW update; STOREDIST@5 range 0 1 0: OW update": """
            GEORADIUSBYMEMBER
        """,
        "1 range 0 1 0: OW update; 2 range 0 1 0: RO access": "GEOSEARCHSTORE ZRANGESTORE",
        "1 keynum 0 1 1: RW access delete": "LMPOP ZMPOP",
        "1 keynum 0 1 2: OW update": "MSETEX",
        "1 range 0 1 0: RW access insert; 2 range -1 1 0: RO access": "PFMERGE",
        "1 range 0 1 0: RW access delete; 2 range 0 1 0: OW update": "RENAME",
        "1 range 0 1 0: RW access delete; 2 range 0 1 0: OW insert": "RENAMENX",
        "1 range 0 1 0: OW update; 2 range -1 1 0: RO access": "SDIFFSTORE SINTERSTORE SUNIONSTORE",
        "1 keynum 0 1 1: RO access": "SDIFFCARD SINTERCARD SUNIONCARD ZDIFF ZINTER ZINTERCARD ZUNION",
        "1 range 0 1 0: RO access; ? ?: RO access; ? ?: OW update": "SORT",
        "1 range 0 1 0: RO access; ? ?: RO access": "SORT_RO",
        "STREAMS@1 range -1 1 2: RO access": "XREAD",
        "STREAMS@4 range -1 1 2: RO access": "XREADGROUP",
        "1 range 0 1 0: OW update; 2 keynum 0 1 1: RO access": "ZDIFFSTORE ZINTERSTORE ZUNIONSTORE",
    }
)
"""Full specifications, divided by `;`, of commands that (first, last, step) cannot describe. A specification
has three parts:

- its begin: a position, `WORD@n` (after the first WORD from position n on), or `?`
- its extent: `range last step limit` relative to the begin, `keynum place first step` (the argument at
  `place` is the number of keys), or `?`
- the flags of its keys
"""

GENERAL_FLAGS: Final = {"write": "RW access update", "readonly": "RO access"}
"""Key flags of a command that is in neither table: the widest use that its row allows."""
BOTH: Final = ("RW", "access", "update")
"""Key flags of a request that reads and writes its key."""


class KeySpec(NamedTuple):
    """One group of keys among the arguments."""

    begin: str
    """A position, `WORD@n`, or `?`."""
    find: str
    """`range last step limit`, `keynum place first step`, or `?`."""
    flags: tuple[str, ...]

    def positions(self, args: Args) -> Iterator[int]:
        """Return the indexes of these keys in `args`. Raises ValueError or IndexError for malformed ones."""
        begin = self._begin(args)
        kind, *numbers = self.find.split()
        if begin is None or kind == "?":
            return iter(())
        first, second, step = map(int, numbers)
        if kind == "keynum":
            count = int(args[begin + first])
            begin += second
            if count < 0 or begin + count * step > len(args):
                raise ValueError
            return iter(range(begin, begin + count * step, step))
        limit, last, step = step, first, second
        end = len(args) + last if last < 0 else begin + last
        if limit > 1:  # only the first 1/limit of the remaining arguments are keys
            end = begin + (end - begin + 1) // limit - 1
        return iter(range(begin, min(end, len(args) - 1) + 1, step))

    def _begin(self, args: Args) -> int | None:
        word, at, start = self.begin.partition("@")
        if not at:
            return int(word) if word != "?" else None
        found = (place + 1 for place in range(int(start), len(args)) if args[place].upper() == word.encode())
        return next(found, None)

    def described(self, note: str = "") -> dict[bytes, Reply]:
        """Return the specification in the form of COMMAND INFO."""
        notes: dict[bytes, Reply] = {b"notes": note.encode()} if note else {}
        return {
            **notes,
            b"flags": statuses(self.flags),
            b"begin_search": self._begin_described(),
            b"find_keys": self._find_described(),
        }

    def _begin_described(self) -> dict[bytes, Reply]:
        word, at, start = self.begin.partition("@")
        if word == "?":
            return {b"type": b"unknown", b"spec": {}}
        if at:
            return {b"type": b"keyword", b"spec": {b"keyword": word.encode(), b"startfrom": int(start)}}
        return {b"type": b"index", b"spec": {b"index": int(word)}}

    def _find_described(self) -> dict[bytes, Reply]:
        kind, *numbers = self.find.split()
        names = {
            "range": (b"lastkey", b"keystep", b"limit"),
            "keynum": (b"keynumidx", b"firstkey", b"keystep"),
            "?": (),
        }[kind]
        spec = dict(zip(names, map(int, numbers), strict=True))
        return {b"type": b"unknown" if kind == "?" else kind.encode(), b"spec": spec}


def statuses(words: Iterable[str]) -> Members:
    """Return words as a set of simple strings."""
    return Members(Status(word.encode()) for word in words)


def key_specs(row: Command) -> list[KeySpec]:
    """Return the key specifications of a command."""
    texts = (
        [text.strip() for text in IRREGULAR[row.name].split(";")] if row.name in IRREGULAR else _regular(row)
    )
    return [_parse(text) for text in texts]


def _regular(row: Command) -> list[str]:
    first, last, step = row.keys
    flags = KEY_FLAGS.get(row.name) or next(
        (text for flag, text in GENERAL_FLAGS.items() if flag in row.flags), "RO access"
    )
    if first:
        return [f"{first} range {last - first if last > 0 else last} {step} 0: {flags}"]
    return [f"? ?: {flags}"] if row.find_keys is not None else []


def _parse(text: str) -> KeySpec:
    where, _, flags = text.partition(": ")
    begin, _, find = where.partition(" ")
    return KeySpec(begin, find, tuple(flags.split()))


def keys_and_uses(row: Command, args: Args) -> list[tuple[bytes, tuple[str, ...]]]:
    """Return the keys of a request, each with its flags. A malformed request has none."""
    specs = key_specs(row)
    try:
        found = [
            (args[place], _flags_now(row, spec, args)) for spec in specs for place in spec.positions(args)
        ]
        # Only the command's own parser finds some keys, such as SORT's STORE. The last specification gives
        # their flags. Such a key may already be among `found` for another use (SORT a STORE a).
        further = Counter(row.key_args(args)) - Counter(key for key, _ in found)
        return found + [(key, specs[-1].flags) for key in further.elements()]
    except (CommandError, ValueError, IndexError):
        return []


def _flags_now(row: Command, spec: KeySpec, args: Args) -> tuple[str, ...]:
    """Return the key flags of this request. The options of SET, DELEX and BITFIELD decide on them."""
    if "variable_flags" not in spec.flags:
        return spec.flags
    words = {arg.upper() for arg in args[2:]}
    if row.name == "SET":  # a condition tells something about the value
        return BOTH if {arg.upper() for arg in args[3:]} & {b"GET", *COMPARING} else ("OW", "update")
    if row.name == "DELEX":
        return ("RW", "access", "delete") if len(args) > 2 else ("RM", "delete")
    return BOTH if words & {b"SET", b"INCRBY"} else ("RO", "access")
