"""State of a migration: the Redis server that the cluster follows, and the position in its stream.

The log entry that holds commands of the source also moves the position past them. So every replica knows
exactly which part of the stream its data contains, and the next leader continues there.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Final

from ironkv.state.tables.table import Table, TableFields

NO_EXPIRY_MS: Final = 1
"""Time of the state during a migration: no deadline is at or before it, so only the source expires keys."""

READ_ONLY: Final = "READONLY the cluster follows a Redis server: only that server accepts writes"
"""Error for the writes of clients during a migration."""


class Phase(IntEnum):
    """Progress of a migration."""

    CONNECTING = 0
    """Nothing was transferred yet."""
    TRANSFER = 1
    """The cluster has a part of the source's keys. The next leader starts the transfer again."""
    FOLLOWING = 2
    """The cluster has all keys as of `Migration.offset`."""
    STOPPED = 3
    """The source sent something that IronKV cannot apply. `Migration.error` says what."""


@dataclass(frozen=True, slots=True)
class Migration:
    """A source and the position in its stream. Every change creates a new object."""

    number: int
    """Index of the log entry that began the migration."""
    host: str
    port: int
    user: str = ""
    password: str = field(default="", repr=False)
    is_sealed: bool = False
    """Whether the password is encrypted (`state.commands.admin.sealed_password`)."""
    tls: bool = False
    phase: Phase = Phase.CONNECTING
    token: bytes = b""
    """Random name of the current transfer. Entries of an earlier one have no effect."""
    replid: str = ""
    """Replication id of the source."""
    offset: int = 0
    """Offset in the source's stream that the state has reached; 0 during the transfer."""
    database: int = 0
    """Database that the stream has selected at `offset`."""
    keys: int = 0
    """Number of keys that were transferred."""
    error: str = ""

    @property
    def address(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def plain(self) -> list[Any]:
        """Return the fields for a snapshot, with texts as bytes."""
        values = (getattr(self, name) for name in self.__slots__)
        return [value.encode() if type(value) is str else value for value in values]

    @classmethod
    def from_plain(cls, plain: Sequence[Any]) -> Migration:
        """Return the migration that `plain` described."""
        (
            number, host, port, user, password, is_sealed, tls, phase, token, replid, offset, database, keys,
            error,
        ) = plain  # fmt: skip
        return cls(
            number, host.decode(), port, user.decode(), password.decode(), is_sealed, tls, Phase(phase),
            token, replid.decode(), offset, database, keys, error.decode(),
        )  # fmt: skip


class MigrationTable(Table[Migration | None]):
    """The migration in progress, or None. During one, only the source writes and expires keys."""

    def empty(self) -> Migration | None:
        return None

    def to_fields(self, contents: Migration | None) -> TableFields:
        return {} if contents is None else {b"migration": contents.plain()}

    def from_fields(self, fields: TableFields) -> Migration | None:
        plain = fields.pop(b"migration", None)
        return None if plain is None else Migration.from_plain(plain)
