"""A database that holds a sample value of a type."""

from collections.abc import Callable
from typing import Any

from ironkv.errors import CommandError
from tests.state.commands.local import Local

KEY = b"key"
SAMPLES: dict[bytes, Callable[[list[bytes]], list[list[bytes]]]] = {
    b"string": lambda words: [[b"APPEND", KEY, b" ".join(words)]],
    b"list": lambda words: [[b"RPUSH", KEY, *words]],
    b"set": lambda words: [[b"SADD", KEY, *words]],
    b"hash": lambda words: [[b"HSET", KEY, word, b"value"] for word in words],
    b"zset": lambda words: [[b"ZADD", KEY, b"%d.5" % at, word] for at, word in enumerate(words)],
    b"stream": lambda words: [[b"XADD", KEY, b"*", b"field", word] for word in words],
    b"ReJSON-RL": lambda words: [
        [b"JSON.SET", KEY, b"$", b"[]", b"NX"],
        [b"JSON.ARRAPPEND", KEY, b"$", *(b'"%b"' % word for word in words)],
    ],
    # At this error rate, a filter has one byte for each item of its capacity. Long words are slow to hash.
    b"MBbloom--": lambda words: [
        [
            *(b"BF.INSERT", KEY, b"ERROR", b"0.0425", b"CAPACITY", b"%d" % sum(map(len, words)), b"ITEMS"),
            *(word[:16] for word in words),
        ]
    ],
}
"""By type: commands that create or change `KEY`, so that it holds these words of letters and digits."""


def words_of(count: int, size: int) -> list[bytes]:
    return [(b"word%d" % number).ljust(size, b"x") for number in range(count)]


def run_all(local: Local, commands: Any) -> None:
    for command in commands:
        reply = local.reply(command)
        assert not isinstance(reply, CommandError), reply


def empty() -> Local:
    """Return a keyspace without keys, at the same time as those of `holding`."""
    local = Local(1_000)
    local.do("DEL key")
    return local


def holding(name: bytes, count: int, size: int) -> Local:
    local = empty()
    run_all(local, SAMPLES[name](words_of(count, size)))
    return local
