"""Keyspace events, and the class of each in notify-keyspace-events.

https://redis.io/docs/latest/develop/use/keyspace-notifications/
"""

from typing import Final

GENERIC_EVENTS: Final = {
    "g": "del rename_from rename_to copy_to move_from move_to expire persist restore",
    "x": "expired",
    "e": "evicted",
    "n": "new",
    "o": "overwritten",
    "c": "type_changed",
}
"""Events that keys of any type have, by class. `state.types.value_types.CLASS_OF` adds those of each type."""
ALL: Final = "g$lshzxetda"
"""Classes that `A` stands for. `d` is that of modules, such as JSON. `a`, that of arrays, has no events."""
LETTERS: Final = f"A{ALL}nocKEm"
"""All letters of notify-keyspace-events, in the order in which Redis shows them."""

UNANNOUNCED: Final = b""
"""Event for a change that Redis does not announce, such as a BITFIELD that only lengthens its string."""

SIDE_EVENTS: Final = frozenset((b"new", b"overwritten", b"type_changed"))
"""Events that only accompany the event of a command, and say what the key was before."""

UNTOUCHED: Final = frozenset((b"xgroup-createconsumer", b"xgroup-delconsumer", UNANNOUNCED))
"""Events that WATCH and client-side caching ignore, because Redis does not count the key as modified."""
