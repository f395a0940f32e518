"""Read keys: the keys that scripts have read, for a client that caches their replies (CLIENT TRACKING)."""

from collections.abc import Iterable
from typing import Final

BYTES_MAX: Final = 4 << 20
"""Bytes of memory above which the keys are dropped. The client must then drop its whole cache.

A script makes up the names of its keys, so a short request could otherwise fill the memory of a node.
"""
KEY_BYTES: Final = 100
"""Bytes of memory for each key, in addition to the key's name."""


class ReadKeys:
    """Keys that one script call has read, or all calls of a forwarded request group."""

    __slots__ = ("databases", "is_complete", "memory")

    def __init__(self) -> None:
        self.databases: dict[bytes, int] = {}
        """Key -> index of the database in which it was last read."""
        self.memory = 0
        """Approximate bytes of `databases`."""
        self.is_complete = True
        """False once the keys have exceeded `BYTES_MAX`. `databases` stays empty from then on."""

    def add(self, keys: Iterable[bytes], database: int) -> None:
        """Record the keys of one read."""
        if not self.is_complete:
            return
        for key in keys:
            if key not in self.databases:
                self.memory += KEY_BYTES + len(key)
            self.databases[key] = database
        if self.memory > BYTES_MAX:
            self.is_complete = False
            self.databases = {}
            self.memory = 0
