"""The script cache: the texts of the scripts that EVALSHA can run.

Redis keeps this cache on each server. Here it is replicated, so that EVALSHA still works after a failover.
As in Redis, FLUSHALL keeps the scripts.
"""

from dataclasses import dataclass, field
from hashlib import sha1
from typing import Final

from ironkv.state.tables.size_limits import ENTRY_BYTES, EVALUATED_SCRIPTS_BYTES, LOADED_SCRIPTS_BYTES
from ironkv.state.tables.table import Table, TableFields

EVALUATED_MAX: Final = 500
"""Maximum number of cached scripts that only EVAL has added, as in Redis 7.4 (LRU_LIST_LENGTH)."""


@dataclass(slots=True)
class ScriptCache:
    """The texts of scripts, by their SHA-1 in lowercase hexadecimal digits.

    A *loaded* script came from SCRIPT LOAD, and stays until SCRIPT FLUSH. An *evaluated* script was only ever
    sent with EVAL. The number and size of evaluated scripts are limited, and the oldest are evicted, because
    some applications generate a new script for each call.
    """

    texts: dict[bytes, bytes] = field(default_factory=dict)
    """Text of each script, in order of arrival."""
    evaluated: dict[bytes, None] = field(default_factory=dict)
    """The evaluated scripts, oldest first."""
    _bytes: int = field(init=False, compare=False)
    """Total size of `texts`. Adding it up for each script would make many SCRIPT LOADs quadratic."""

    def __post_init__(self) -> None:
        self._bytes = sum(map(len, self.texts.values()))

    def add(self, sha: bytes, text: bytes, *, loaded: bool) -> None:
        """Add a script, and remove evaluated ones that exceed the limits."""
        if loaded and self.loaded_bytes() + len(text) + ENTRY_BYTES > LOADED_SCRIPTS_BYTES:
            loaded = False  # SCRIPT LOAD refuses such a script, but the source of a migration has accepted it
        if loaded:
            self.evaluated.pop(sha, None)
        elif sha not in self.texts:
            self.evaluated[sha] = None
        if sha not in self.texts:
            self.texts[sha] = text
            self._bytes += len(text)

        excess_bytes = self.evaluated_bytes() - EVALUATED_SCRIPTS_BYTES
        # The newest script stays however large it is: its EVAL is about to run it.
        while len(self.evaluated) > EVALUATED_MAX or (excess_bytes > 0 and len(self.evaluated) > 1):
            oldest = next(iter(self.evaluated))
            del self.evaluated[oldest]
            size = len(self.texts.pop(oldest))
            excess_bytes -= size
            self._bytes -= size

    def evaluated_bytes(self) -> int:
        """Return the size of the evaluated scripts, which counts against `EVALUATED_SCRIPTS_BYTES`."""
        return sum(map(len, map(self.texts.__getitem__, self.evaluated)))

    def loaded_bytes(self) -> int:
        """Return the size of the loaded scripts, which counts against `LOADED_SCRIPTS_BYTES`."""
        count = len(self.texts) - len(self.evaluated)
        return self._bytes - self.evaluated_bytes() + ENTRY_BYTES * count


class ScriptsTable(Table[ScriptCache]):
    """The script cache. A snapshot has the texts in order of arrival, and the SHA-1 of the evaluated ones."""

    def empty(self) -> ScriptCache:
        return ScriptCache()

    def to_fields(self, contents: ScriptCache) -> TableFields:
        # Unlike the fields of other tables, this one is present even if the table is empty.
        fields: TableFields = {b"scripts": list(contents.texts.values())}
        if contents.evaluated:
            fields[b"evaluated"] = list(contents.evaluated)
        return fields

    def from_fields(self, fields: TableFields) -> ScriptCache:
        texts = {sha1(text).hexdigest().encode(): text for text in fields.pop(b"scripts")}
        return ScriptCache(texts, dict.fromkeys(fields.pop(b"evaluated", [])))

    def copy(self, contents: ScriptCache) -> ScriptCache:
        return ScriptCache(contents.texts.copy(), contents.evaluated.copy())
