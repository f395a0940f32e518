"""Master name: the name by which the clients of a migrated Redis asked Sentinel for their server.

A migration from Sentinel sets the name, and the name outlasts that migration. The nodes answer SENTINEL
commands for it, so these clients need new addresses, but no new name.
"""

from __future__ import annotations

from ironkv.state.tables.table import Table, TableFields


class MasterNameTable(Table[bytes]):
    """The name, or empty bytes if the data has not come from a Redis with Sentinel."""

    def empty(self) -> bytes:
        return b""

    def to_fields(self, contents: bytes) -> TableFields:
        return {b"master name": contents} if contents else {}

    def from_fields(self, fields: TableFields) -> bytes:
        name: bytes = fields.pop(b"master name", b"")
        return name
