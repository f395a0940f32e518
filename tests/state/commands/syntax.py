"""Random requests from the `syntax` of each command in `command_docs.json`. Most of them are well-formed.

The notation is that of Redis's command pages: `[optional]`, `(one | of | these)`, `repeated ...`, WORDS that
are sent as they are, and names of values.
"""

import re
from collections.abc import Callable, Iterator
from random import Random
from typing import Final, NamedTuple

from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.table import Command, every

KEYS: Final = [
    b"string", b"number", b"list", b"list2", b"set", b"set2", b"hash", b"zset", b"zset2", b"stream", b"hll",
    b"geo", b"volatile", b"none", b"none2",
]  # fmt: skip
FILL: Final = [
    "SET string hello", "SET number 5", "RPUSH list a b c", "SADD set a b c", "SADD set2 b c d",
    "HSET hash a 1 b 2", "ZADD zset 1 a 2 b 3 c", "ZADD zset2 2 b 5 d", "XADD stream 1-1 a 1",
    "XADD stream 2-1 b 2", "XGROUP CREATE stream g 0", "PFADD hll a b", "GEOADD geo 13.3 38.1 a 15 37 b",
    "SET volatile 1 EX 100", "ACL SETUSER somebody on nopass ~* &* +@all -flushall",
]  # fmt: skip
"""Commands that write a value of each type to those keys, and add a restricted user."""
ODD: Final = [
    b"", b"-1", b"0", b"nan", b"inf", b"-inf", b"9223372036854775807", b"-9223372036854775808", b"1e400",
    b"\xff\x00", b"*", b"x" * 300, b"18446744073709551616",
]  # fmt: skip
SCRIPTS: Final = [
    b"return redis.call('set', KEYS[1], '1')", b"return redis.pcall('lpush', KEYS[1], '1')",
    b"redis.call('del', 'string') return redis.call('blpop', 'list', 0)", b"return {1, 2, {3}}",
    b"return redis.call(unpack(ARGV))",
]  # fmt: skip
INTEGERS: Final = [b"0", b"1", b"2", b"-1", b"100"]
WORTH: Final[list[tuple[str, list[bytes]]]] = [
    ("key|destination|source", KEYS),
    ("numkeys|numfields|numids", [b"1", b"2"]),
    ("timeout", [b"0", b"0.05", b"1"]),
    ("second|ttl|time", [b"0", b"1", b"100", b"1800000001", b"1800000000500"]),
    ("min|max", [b"-inf", b"+inf", b"1", b"(2", b"[a", b"-", b"+", b"(b"]),
    ("score|longitude|latitude|radius|width|height", [b"1", b"2.5", b"-3", b"13.3", b"38.1"]),
    ("protover", [b"2", b"3"]),
    ("index|db|start|stop|end|offset|count|rank|len|limit|cursor|bit|crement|num|size", INTEGERS),
    ("pattern", [b"*", b"s*", b"[a-z]*"]),
    ("group", [b"g", b"g2"]),
    ("consumer", [b"alice", b"bob"]),
    ("id", [b"0", b"$", b">", b"*", b"1-1", b"2-1", b"5", b"-", b"+"]),
    ("script", SCRIPTS),
    ("digest", [b"9555e8555c62dcfd", b"0" * 16]),
    ("sha1", [b"0" * 40]),
    ("username", [b"default", b"somebody"]),
    ("rule", [b"on", b"off", b"+@all", b"-set", b"~*", b"nopass", b"allchannels"]),
    ("channel", [b"news", b"__keyspace@0__:string"]),
    ("encoding", [b"u8", b"i16", b"u63"]),
    ("", [b"a", b"b", b"c", b"d", b"1", b"10", b"string", b"list"]),
]  # fmt: skip
"""Parts of argument names, with values for such arguments. The first row that fits applies."""

Write = Callable[[Random, list[bytes]], None]
"""Function that appends words to a request."""


class Syntax(NamedTuple):
    row: Command
    write: Write


def syntaxes(leave_out: Callable[[Command], bool]) -> list[Syntax]:
    """Return the syntax of every command and subcommand, except for those that `leave_out` selects."""
    return [Syntax(row, _whole(row)) for row in every() if not leave_out(row) and not row.subcommands]


def request(rng: Random, known: list[Syntax]) -> list[bytes]:
    """Return a random request. Sometimes it has one word too many or too few."""
    words: list[bytes] = []
    rng.choice(known).write(rng, words)
    if rng.random() < 0.03 and len(words) > 1:
        words.pop()
    if rng.random() < 0.03:
        words.append(b"and")
    if rng.random() < 0.05:
        words[0] = words[0].lower()
    return words


tokens_of = re.compile(r"\.\.\.|[\[\]()|]|(?:(?!\.\.\.)[^\s\[\]()|])+").findall


def _whole(row: Command) -> Write:
    names = [name.encode() for name in row.name.split("|")]
    rest = _choice(iter(tokens_of(documentation()[row.name].get("syntax", ""))))

    def write(rng: Random, words: list[bytes]) -> None:
        words += names
        rest(rng, words)

    return write


def _choice(tokens: Iterator[str]) -> Write:
    """Parse alternatives up to the closing bracket. Each one is a sequence of parts."""
    ways: list[list[Write]] = [[]]
    for token in tokens:
        match token:
            case "]" | ")":
                break
            case "|":
                ways.append([])
            case "[":
                ways[-1].append(_optional(_choice(tokens)))
            case "(":
                ways[-1].append(_choice(tokens))
            case "...":  # the parts before it may be repeated
                ways[-1] = [_repeated(ways[-1])]
            case _:
                ways[-1].append(_word(token))

    def write(rng: Random, words: list[bytes]) -> None:
        for part in rng.choice(ways):
            part(rng, words)

    return write


def _optional(part: Write) -> Write:
    return lambda rng, words: part(rng, words) if rng.random() < 0.4 else None


def _repeated(parts: list[Write]) -> Write:
    def write(rng: Random, words: list[bytes]) -> None:
        for _ in range(rng.choice((1, 1, 1, 2, 3))):
            for part in parts:
                part(rng, words)

    return write


def _word(token: str) -> Write:
    if token == token.upper() and not token.isdigit():
        literal = token.encode()
        return lambda rng, words: words.append(literal)
    worth = next(values for names, values in WORTH if any(name in token for name in names.split("|")))
    return lambda rng, words: words.append(rng.choice(ODD if rng.random() < 0.04 else worth))
