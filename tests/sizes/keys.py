"""Kinds of large keys: the commands that make one grow, and the reads whose replies stand for it."""

from collections.abc import Callable
from random import Random
from typing import Any, Final, NamedTuple

KEY: Final = "{large}key"
MB: Final = 1 << 20
FAR_MS: Final = 4_000_000_000_000
"""Deadline that no run reaches."""

Commands = list[tuple[Any, ...]]


class Kind(NamedTuple):
    grow: Callable[[int, int], Commands]
    """Returns the commands of step `number`, which add about `size` bytes of memory."""
    reads: tuple[str, ...]
    """Reads with short replies. K stands for the key."""


def _names(number: int, count: int) -> list[bytes]:
    return [b"%d:%d" % (number, each) for each in range(count)]


def _calls(name: str, words: list[Any]) -> Commands:
    return [(name, KEY, *words[at : at + 4_000]) for at in range(0, len(words), 4_000)]


def _noise(number: int, size: int) -> bytes:
    """Return bytes that a snapshot cannot compress."""
    return Random(number).randbytes(size)


def _hash(number: int, size: int) -> Commands:
    return _calls("HSET", [word for name in _names(number, size // 190) for word in (name, name)])


def _hash_with_deadlines(number: int, size: int) -> Commands:
    names = _names(number, size // 300)
    commands: Commands = []
    for at in range(0, len(names), 1_000):
        some = names[at : at + 1_000]
        words = [word for name in some for word in (name, name)]
        commands.append(("HSETEX", KEY, "PXAT", FAR_MS + at, "FIELDS", len(some), *words))
    return commands


def _sorted_set(number: int, size: int) -> Commands:
    score = Random(number).random
    return _calls("ZADD", [word for name in _names(number, size // 170) for word in (str(score()), name)])


def _stream(number: int, size: int) -> Commands:
    data = _noise(number, size)
    return [("XADD", KEY, "*", "f", data[at : at + 300]) for at in range(0, size, 400)]


def _stream_with_groups(number: int, size: int) -> Commands:
    groups = [f"g{each}" for each in range(3)]
    commands: Commands = [("XGROUP", "CREATE", KEY, group, 0, "MKSTREAM") for group in groups if not number]
    for name in _names(number, size // 800):
        commands.append(("XADD", KEY, "*", "f", name))
    commands += (("XREADGROUP", "GROUP", group, f"c{number}", "STREAMS", KEY, ">") for group in groups)
    return commands


KINDS: Final = {
    "string": Kind(
        lambda number, size: [("APPEND", KEY, _noise(number, size))],
        ("STRLEN K", "GETRANGE K 300000 300050", "GETRANGE K -50 -1"),
    ),
    "list": Kind(
        lambda number, size: _calls("RPUSH", _names(number, size // 56)),
        ("LLEN K", "LRANGE K 20000 20010", "LINDEX K -1"),
    ),
    "hash": Kind(_hash, ("HLEN K", "HSCAN K 0", "HSCAN K 5000")),
    "hash-deadlines": Kind(_hash_with_deadlines, ("HLEN K", "HSCAN K 0", "HPEXPIRETIME K FIELDS 2 0:1 5:1")),
    "set": Kind(
        lambda number, size: _calls("SADD", _names(number, size // 140)),
        ("SCARD K", "SSCAN K 0", "SSCAN K 5000"),
    ),
    "zset": Kind(_sorted_set, ("ZCARD K", "ZSCAN K 0", "ZRANGE K 5000 5010 WITHSCORES")),
    "stream": Kind(_stream, ("XINFO STREAM K",)),
    "stream-groups": Kind(_stream_with_groups, ("XLEN K", "XINFO GROUPS K", "XPENDING K g2")),
    "long-elements": Kind(
        lambda number, size: [("HSET", KEY, number, _noise(number, size))], ("HKEYS K", "HSTRLEN K 5")
    ),
    "long-entries": Kind(lambda number, size: [("XADD", KEY, "*", "f", _noise(number, size))], ("XLEN K",)),
}
