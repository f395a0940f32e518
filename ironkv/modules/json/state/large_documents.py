"""Reports the JSON documents in an import or migration that exceed `limits.max_json_document_bytes`.

All oversized documents are collected, instead of failing at the first one. So a single attempt tells the
operator how high the limit must be.
"""

from typing import Final

from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.size_limit import SETTING
from ironkv.resp.quoting import quoted

NAMED_MAX: Final = 10
"""Number of documents that a message names. All are counted."""


def is_too_large(reply: object) -> bool:
    """Return whether the cluster has refused a document for its size."""
    return isinstance(reply, Exception) and SETTING in str(reply)


class LargeDocuments:
    """Counts oversized documents, and remembers the keys of the largest. `str` gives the error message."""

    def __init__(self) -> None:
        self.count = 0
        self._largest: list[tuple[int, int, bytes]] = []
        """Size in bytes, database and key, from the largest one down."""

    def add(self, database: int, key: bytes, size: int) -> None:
        self.count += 1
        self._largest = sorted([*self._largest, (size, database, key[:100])], reverse=True)[:NAMED_MAX]

    def add_if_above(self, limit: int, database: int, key: bytes, value: object) -> None:
        """Add a value if it is a document of more than `limit` bytes."""
        if type(value) is JsonDocument and value.size > limit:
            self.add(database, key, value.size)

    def __str__(self) -> str:
        names = [f"{quoted(key)} in database {db} ({size} bytes)" for size, db, key in self._largest]
        if self.count > len(names):
            names.append(f"and {self.count - len(names):,} more")
        subject = "a JSON document is" if self.count == 1 else f"{self.count:,} JSON documents are"
        return f"{subject} larger than {SETTING}: {', '.join(names)}. Raise that setting"
