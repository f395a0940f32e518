"""Early entries: those that precede the entry which gives a log its first supported feature level.

Every log begins at level 1. This version logs the level before anything else, but version 0.4.0 may have
logged the first writes of a new cluster ahead of it. Nearly all writes had the same result at level 1 as they
have now, and are applied as usual. The behaviour that the others had is not part of this version, so a log
with one of them is refused. For example, RESTORE of a JSON document failed. Applying it in today's way would
give this node another state than the nodes that have applied it before.

See docs/decisions/0058-oldest-supported-version.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from ironkv.raft.messages import BATCH, Entry
from ironkv.state.commands.acl.names import ABSENT
from ironkv.state.commands.scripting.effects import EFFECTS, FEATURE_LEVEL, SCRIPT
from ironkv.state.commands.transactions import EXEC
from ironkv.state.machine import entry_codec
from ironkv.state.tables.feature_level import OLDEST, TooOld, check_supported
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.size_limits import ENTRY_BYTES, USERS_BYTES

_ALWAYS: Final = b""
_UNKNOWN_TO_RULES: Final = b"|".join(
    [rb"\S*\.|@json|@search|changefeed|ironkv|shards", *map(re.escape, sorted(ABSENT))]
)
"""Pattern for the start of the commands and categories that an ACL rule could not name at level 1."""
_MAY_HAVE_DIFFERED: Final = {
    b"ACL": rb"""deluser|alldbs|[\s(][+-](%b)|\(.*["']""" % _UNKNOWN_TO_RULES,  # quotes may hide a rule
    b"IRONKV": rb"follow",
    b"LREM": rb"-9223372036854775808",
    b"RESTORE": rb" \x07",  # the RDB type of a JSON document
    b"SORT": _ALWAYS,
    b"SOURCE": _ALWAYS,
    b"XADD": rb"delref|acked",
    b"XCLAIM": rb"retrycount \d{19}",  # a further delivery could let the counter overflow
    b"XGROUP": rb"entriesread",
    b"XTRIM": rb"delref|acked",
}
"""For each write that has changed since level 1, a pattern that finds at least the arguments concerned."""
_GROWTH: Final = 64
"""Most bytes that one byte of ACL SETUSER adds to the users. For example, the rule `>a` adds a hash."""


class EarlyEntries:
    """Check of consecutive entries. It applies none of them, so it also works on uncommitted ones."""

    def __init__(self, tables: Tables) -> None:
        """`tables` are those of the state before the first entry."""
        self.have_ended = tables.feature_level >= OLDEST
        self._size = sum(user.size for user in tables.users.values())
        """Upper bound for the bytes of users and scripts, whose size had no limit at level 1."""
        self._size += sum(len(text) + ENTRY_BYTES for text in tables.scripts.texts.values())

    def check(self, items: Sequence[object]) -> None:
        """Raise Fault unless the decoded items of the next entry have the result that they had at level 1."""
        for write in _writes(items):
            name = write[0].upper()
            if name == FEATURE_LEVEL:
                check_supported(write[1])
                self.have_ended = True
                return
            if name not in _MAY_HAVE_DIFFERED and name != SCRIPT:
                continue
            text = b" ".join(word for word in write if type(word) is bytes)
            if name in (b"ACL", SCRIPT):
                self._size += len(text) + ENTRY_BYTES if name == SCRIPT else _GROWTH * len(text)
                if self._size > USERS_BYTES:  # the lowest of these limits
                    raise TooOld("the log has large users or scripts of feature level 1")
            if name != SCRIPT and re.search(_MAY_HAVE_DIFFERED[name], text, re.IGNORECASE | re.DOTALL):
                raise TooOld(f"the log has a command of feature level 1 ({name.decode()})")

    def first_refused(self, entries: Iterable[Entry]) -> tuple[Entry, TooOld] | None:
        """Return the first entry that is too old, and the reason. Raises Fault if an entry is unreadable."""
        for entry in entries:
            if self.have_ended:
                break
            if entry.kind is BATCH:
                try:
                    self.check(entry_codec.decode(entry.data)[1])
                except TooOld as refusal:
                    return entry, refusal
        return None


def _writes(items: Sequence[object]) -> Iterator[list[Any]]:
    """Yield all writes, also those in transactions and scripts. `Applier` rejects malformed items."""
    for item in items:
        match item:
            case [name, list(inner)] if name == EFFECTS:
                yield from _writes(inner)
            case [name, _, list(inner), *_] if name == EXEC:
                yield from _writes(inner)
            case [bytes(), *_] if isinstance(item, list):
                yield item
