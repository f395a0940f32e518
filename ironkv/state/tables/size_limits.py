"""Size limits: how large users, libraries, cached scripts and the definitions of indexes may be in total.

Unlike keys, they are never evicted or divided: a snapshot encodes them in one piece, and every shard gets a
copy of the users and libraries. Without a limit, one client could make that piece larger than the memory of
all nodes.

The limits are constants, because all replicas must agree on them. Changing one needs a feature level.
"""

from __future__ import annotations

from typing import Final

from ironkv.errors import CommandError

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
    """Raise CommandError if a change makes `what` larger than the limit. All sizes are in bytes.

    A state that an upgrade has brought along may exceed one. Only a change that enlarges it fails.
    """
    if after > max(before, limit):
        raise CommandError(f"ERR {what} would take {after} bytes, above the limit of {limit}: {remedy}")
