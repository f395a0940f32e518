"""Early entries: those that precede the entry which gives a log its first supported feature level.

Every log begins at level 1. This version logs the level before anything else, but version 0.4.0 may have
logged the first writes of a new cluster ahead of it. Nearly all writes had the same result at level 1 as they
have now, and are applied as usual. The behaviour that the others had is not part of this version, so a log
with one of them is refused. For example, XREADGROUP counted the entries of a group in another way. Applying
it in today's way would give this node another state than the nodes that have applied it before.

See docs/decisions/0058-oldest-supported-version.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

from ironkv.state.commands.admin.follow import SOURCE
from ironkv.state.commands.scripting.effects import EFFECTS, FEATURE_LEVEL, SCRIPT
from ironkv.state.commands.transactions import EXEC
from ironkv.state.tables.feature_level import TooOld, check_supported
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.size_limits import USERS_BYTES

_ALWAYS: Final = b""
_MAY_HAVE_DIFFERED: Final = {
    b"ACL": rb"deluser|alldbs|@json|@search|[ (][+-](?!@)",  # the last one is a rule that names a command
    b"IRONKV": rb"follow",
    b"LREM": rb"-9223372036854775808",
    b"RESTORE": _ALWAYS,
    b"SORT": _ALWAYS,
    SOURCE: _ALWAYS,
    b"XADD": rb"delref|acked",
    b"XAUTOCLAIM": _ALWAYS,
    b"XCLAIM": _ALWAYS,
    b"XGROUP": rb"entriesread",
    b"XREADGROUP": _ALWAYS,
    b"XTRIM": rb"delref|acked",
}
"""For each write that has changed since level 1, a pattern that finds at least the arguments concerned."""
_UNLIMITED_BYTES: Final = USERS_BYTES // 64
"""Bytes of users and scripts up to which their size limits, which level 1 lacked, cannot matter.

A rule of two bytes, such as `>a`, adds a hash of 64 bytes to a user.
"""


def check(items: Sequence[object], tables: Tables) -> None:
    """Raise Fault unless the decoded items of an early entry have the result that they had at level 1."""
    size = sum(user.size for user in tables.users.values()) + sum(map(len, tables.scripts.texts.values()))
    for write in _writes(items):
        name = write[0].upper()
        if name == FEATURE_LEVEL:
            check_supported(write[1])
            return
        if name not in _MAY_HAVE_DIFFERED and name != SCRIPT:
            continue
        text = b" ".join(word for word in write if type(word) is bytes)
        if name in (b"ACL", SCRIPT):
            size += len(text)
            if size > _UNLIMITED_BYTES:
                raise TooOld("the log has large users or scripts of feature level 1")
        if name != SCRIPT and re.search(_MAY_HAVE_DIFFERED[name], text, re.IGNORECASE):
            raise TooOld(f"the log has a command of feature level 1 ({name.decode()})")


def _writes(items: Sequence[object]) -> Iterator[list[Any]]:
    """Yield all writes, also those in transactions and scripts. `Application` rejects malformed items."""
    for item in items:
        match item:
            case [name, list(inner)] if name == EFFECTS:
                yield from _writes(inner)
            case [name, _, list(inner), *_] if name == EXEC:
                yield from _writes(inner)
            case [bytes(), *_] if isinstance(item, list):
                yield item
