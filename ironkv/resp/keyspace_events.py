"""Keyspace events, and the class of each in notify-keyspace-events.

https://redis.io/docs/latest/develop/use/keyspace-notifications/
"""

from __future__ import annotations

from typing import Final

_CLASSES: Final = {
    "g": "del rename_from rename_to copy_to move_from move_to expire persist restore",
    "$": "set setrange incrby incrbyfloat append setbit pfadd",
    "l": "lpush rpush lpop rpop lset linsert lrem ltrim sortstore",
    "s": "sadd srem spop sinterstore sunionstore sdiffstore",
    "h": "hset hdel hincrby hincrbyfloat hexpire hexpired hpersist",
    "z": "zadd zincr zrem zpopmin zpopmax zremrangebyrank zremrangebyscore zremrangebylex zrangestore "
    "zunionstore zinterstore zdiffstore georadiusstore geosearchstore",
    "t": "xadd xdel xtrim xsetid xgroup-create xgroup-createconsumer xgroup-delconsumer xgroup-destroy "
    "xgroup-setid",
    "x": "expired",
    "e": "evicted",
    "n": "new",
    "o": "overwritten",
    "c": "type_changed",
}

CLASS_OF: Final[dict[bytes, str]] = {
    event.encode(): letter for letter, events in _CLASSES.items() for event in events.split()
}
"""Event -> class. Contains every event that the keyspace reports."""
ALL: Final = "g$lshzxetda"
"""Classes that `A` stands for. `d` and `a`, those of modules and arrays, have no events here."""
LETTERS: Final = f"A{ALL}nocKEm"
"""All letters of notify-keyspace-events, in the order in which Redis shows them."""

UNTOUCHED: Final = frozenset((b"xgroup-createconsumer", b"xgroup-delconsumer"))
"""Events that WATCH ignores: Redis reports them, but does not count the key as modified."""
