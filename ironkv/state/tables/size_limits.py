"""Limits on the total size of users, function libraries, cached scripts and search index definitions.

Unlike keys, this data is not evicted under memory pressure, and a snapshot encodes all of it in one piece.
Every shard also gets a copy of the users and libraries. Without limits, one client could make this data
larger than the memory of the nodes.

The limits are constants instead of settings, because all replicas must agree on them. Changing one requires a
new feature level, so that it takes effect only when all nodes are upgraded.
"""

from typing import Final

from ironkv.errors import LimitExceeded

USERS_BYTES: Final = 4 << 20
LIBRARIES_BYTES: Final = 8 << 20
LOADED_SCRIPTS_BYTES: Final = 16 << 20
"""Limit for the scripts from SCRIPT LOAD."""
EVALUATED_SCRIPTS_BYTES: Final = 16 << 20
"""Limit for the scripts that only EVAL has added. The oldest ones are removed, so EVAL never fails for it."""
INDEXES_BYTES: Final = 4 << 20
"""Limit for the definitions of search indexes and their aliases: some 2,000 indexes of ten fields."""
ENTRY_BYTES: Final = 64
"""Bytes that each user, function and loaded script counts in addition to its text."""


def check_total(what: str, before: int, after: int, limit: int, remedy: str) -> None:
    """Raise LimitExceeded if a change would grow the total size of `what` beyond `limit` bytes.

    `before` and `after` are the totals without and with the change. A change that does not increase
    the total is always allowed, so that a total above the limit can be reduced. `what` and `remedy` go into
    the error message.
    """
    if after > max(before, limit):
        raise LimitExceeded(f"ERR {what} would take {after} bytes, above the limit of {limit}: {remedy}")
