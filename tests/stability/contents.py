"""Reads the data of a cluster with ordinary commands, in a form that JSON can store.

The result has only what a client may rely on. It has no digest, no encoding and no order of a set or a hash,
because a later version may change those. The data sets store this result, so a change here must give the same
result for their data.
"""

from collections.abc import Callable
from contextlib import suppress
from hashlib import sha1
from typing import Any, Final

from ironkv.admin.client.connection import ErrorReply
from tests.stability.writes import SEARCH

type Call = Callable[..., Any]
"""Function that sends one command, whose arguments are bytes, and returns the reply in RESP2."""

DATABASES: Final = 16
LOADED_SCRIPT: Final = "return redis.call('GET', KEYS[1])"
EVALUATED_SCRIPT: Final = "return redis.call('STRLEN', KEYS[1])"
TABLE_REQUESTS: Final = (
    f"EVALSHA {sha1(LOADED_SCRIPT.encode()).hexdigest()} 1 text",
    f"EVALSHA {sha1(EVALUATED_SCRIPT.encode()).hexdigest()} 1 text",
    "FCALL_RO peek 1 text",
    "CONFIG GET zset-max-listpack-entries",
    "CONFIG GET notify-keyspace-events",
    "ACL USERS",
    "AUTH reader secret",
    "GET text",
    "AUTH default any",
)
"""Requests whose replies depend on the state outside the keys."""
USER_FIELDS: Final = (b"passwords", b"commands", b"keys", b"channels", b"selectors")
FEED_FIELDS: Final = (b"stream", b"prefixes", b"maxlen", b"values", b"last-id")


def plain(reply: Any) -> Any:
    """Return a reply with text in place of bytes. Latin-1 has one character for each byte."""
    if isinstance(reply, list | tuple):
        return [plain(each) for each in reply]
    return reply.decode("latin-1") if isinstance(reply, bytes) else reply


def _pairs(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def _picked(reply: list[Any], *names: bytes) -> list[Any]:
    """Return some fields of a reply with names and values. A later version may add other fields."""
    fields = _pairs(reply)
    return [fields[name] for name in names]


def _hash(call: Call, key: bytes) -> list[Any]:
    values = _pairs(call(b"HGETALL", key))
    deadlines = call(b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(values), *values)
    return sorted(zip(values, values.values(), deadlines, strict=True))


def _stream(call: Call, key: bytes) -> list[Any]:
    stream = call(b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0")
    found = _picked(stream, b"last-generated-id", b"max-deleted-entry-id", b"entries-added", b"entries")
    for group in _pairs(stream)[b"groups"]:
        found.append(_picked(group, b"name", b"last-delivered-id", b"entries-read", b"lag", b"pending"))
        for consumer in _pairs(group)[b"consumers"]:
            found.append(_picked(consumer, b"name", b"seen-time", b"active-time", b"pending"))
    return found


def _bloom_filter(call: Call, key: bytes) -> list[Any]:
    """Return the sizes of a filter, and its answers for items that were added and for others."""
    sizes = [call(b"BF.INFO", key, name) for name in (b"CAPACITY", b"FILTERS", b"ITEMS", b"EXPANSION")]
    return [sizes, call(b"BF.MEXISTS", key, *(b"e%d" % number for number in range(1_000)))]


READERS: Final[dict[bytes, Callable[[Call, bytes], Any]]] = {
    b"string": lambda call, key: call(b"GET", key),
    b"list": lambda call, key: call(b"LRANGE", key, b"0", b"-1"),
    b"set": lambda call, key: sorted(call(b"SMEMBERS", key)),
    b"hash": _hash,
    b"zset": lambda call, key: call(b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"),
    b"stream": _stream,
    b"ReJSON-RL": lambda call, key: call(b"JSON.GET", key),
    b"MBbloom--": _bloom_filter,
}
"""Function that returns the whole value of a key, by the key's TYPE."""


def read_keys(call: Call, databases: int = DATABASES) -> dict[str, Any]:
    """Return the type, the expiry time and the value of each key, by a name such as `db0 text`."""
    found = {}
    for database in range(databases):
        call(b"SELECT", b"%d" % database)
        for key in sorted(call(b"KEYS", b"*")):
            kind = call(b"TYPE", key)
            content = [kind, call(b"PEXPIRETIME", key), READERS[kind](call, key)]
            found[f"db{database} {plain(key)}"] = plain(content)
    call(b"SELECT", b"0")
    return found


def read_keys_and_index(call: Call) -> dict[str, Any]:
    """Return the result of `read_keys`, and that of a search in `writes.INDEX`."""
    found = read_keys(call)
    with suppress(ErrorReply):  # a version without search
        found[SEARCH] = plain(call(*SEARCH.encode().split()))
    return found


def read_all(call: Call) -> dict[str, Any]:
    """Return the result of `read_keys`, and what clients can see of the scripts, users and other tables."""
    found = read_keys(call)
    for request in TABLE_REQUESTS:
        found[request] = plain(call(*request.encode().split()))
    if (samples := call(b"CONFIG", b"GET", b"maxmemory-samples")[1]) != b"5":  # set since feature level 8
        found["maxmemory-samples"] = plain(samples)
    found["user"] = plain(_picked(call(b"ACL", b"GETUSER", b"reader"), *USER_FIELDS))
    found["change feeds"] = plain([_picked(feed, *FEED_FIELDS) for feed in call(b"CHANGEFEED", b"LIST")])
    return found
