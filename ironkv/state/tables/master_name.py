"""The Sentinel master name, such as `mymaster`, of the Redis server from which the data was migrated.

A migration from Redis with Sentinel stores the name, and it stays after the migration. IronKV's nodes answer
SENTINEL commands for this name. So applications that use Sentinel only need to be given the addresses of the
IronKV nodes, and can keep their master name.
"""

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
