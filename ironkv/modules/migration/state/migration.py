"""Replicated state of a migration: the Redis server that the cluster replicates, and the replication offset.

That server is the *source*. It first sends all its keys (the *transfer*, a full sync in Redis's terms), and
then its replication stream. Each log entry that holds commands from the stream also advances the offset. So
every node knows exactly how much of the stream its data includes, and a new leader resumes from there.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Any, Final

from ironkv.state.tables.table import Table, TableFields
from ironkv.state.tables.views import Upstream

READ_ONLY: Final = "READONLY the cluster follows a Redis server: only that server accepts writes"
"""Error for the writes of clients during a migration."""


HOST_MAX: Final = 255
SENTINELS_MAX: Final = 16
"""Maximum number of Sentinels of a source. The leader has a thread for each."""


def format_address(host: str, port: int) -> str:
    """Return `host:port`, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_host(text: str) -> bool:
    """Return whether a text can be a host name or an address, and can be shown in a line of INFO."""
    return 0 < len(text) <= HOST_MAX and text.isprintable() and " " not in text


def parse_address(text: str) -> tuple[str, int]:
    """Return the host and the port of `host:port`. Raises ValueError."""
    host, _, port = text.rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not (is_host(host) and port.isdecimal() and len(port) <= 5 and 1 <= int(port) <= 65535):
        raise ValueError("an address must have the form host:port")
    return host, int(port)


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
class SourceSentinels:
    """The Sentinels that know which server is the source now. They use TLS if the source does."""

    master_name: str
    epoch: int
    """Configuration epoch in which `Migration.host` became the primary. Older views do not count."""
    addresses: str
    """`host:port` of each Sentinel, separated by commas."""
    user: str = ""
    password: str = field(default="", repr=False)
    is_sealed: bool = False

    def endpoints(self) -> list[tuple[str, int]]:
        """Return the host and the port of each Sentinel. Raises ValueError."""
        return [parse_address(address) for address in self.addresses.split(",")]

    def plain(self) -> list[Any]:
        """Return the fields for a snapshot, with texts as bytes."""
        return [_plain(getattr(self, name)) for name in self.__slots__]

    @classmethod
    def from_plain(cls, plain: Sequence[Any]) -> SourceSentinels:
        """Return the Sentinels that `plain` described."""
        master_name, epoch, addresses, user, password, is_sealed = plain
        return cls(
            master_name.decode(), epoch, addresses.decode(), user.decode(), password.decode(), is_sealed
        )


def _plain(value: object) -> object:
    if isinstance(value, SourceSentinels):
        return value.plain()
    return value.encode() if isinstance(value, str) else value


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
    """Whether the password is encrypted (`modules.migration.commands.sealed_password`)."""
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
    sentinels: SourceSentinels | None = None
    lost_at_ms: int = 0
    """Cluster time since which the source is lost, so that the keys may be out of date; 0 if it is not."""

    @property
    def address(self) -> str:
        return format_address(self.host, self.port)

    @property
    def lacks_keys(self) -> bool:
        """Whether the last transfer is incomplete, also if the migration has stopped."""
        return not self.replid

    # -- the rest of `Upstream`, which is all that the core knows of a migration

    @property
    def refusal(self) -> str:
        return READ_ONLY

    @property
    def is_transferring(self) -> bool:
        return self.phase is Phase.TRANSFER

    @property
    def has_stopped(self) -> bool:
        return self.phase is Phase.STOPPED

    # -- snapshots

    def plain(self) -> list[Any]:
        """Return the fields for a snapshot, with texts as bytes."""
        values = [_plain(getattr(self, name)) for name in self.__slots__]
        if self.sentinels is None and not self.lost_at_ms:
            del values[-2:]  # the format leaves these two out while they are empty
        return values

    @classmethod
    def from_plain(cls, plain: Sequence[Any]) -> Migration:
        """Return the migration that `plain` described."""
        (
            number, host, port, user, password, is_sealed, tls, phase, token, replid, offset, database, keys,
            error, *optional,
        ) = plain  # fmt: skip
        sentinels, lost_at_ms = optional or (None, 0)
        return cls(
            number, host.decode(), port, user.decode(), password.decode(), is_sealed, tls, Phase(phase),
            token, replid.decode(), offset, database, keys, error.decode(),
            None if sentinels is None else SourceSentinels.from_plain(sentinels), lost_at_ms,
        )  # fmt: skip


class MigrationTable(Table[Migration | None]):
    """The migration in progress, or None. During one, only the source writes and expires keys."""

    view = "upstream"

    def as_view(self, contents: Migration | None) -> Upstream | None:
        return contents

    def empty(self) -> Migration | None:
        return None

    def to_fields(self, contents: Migration | None) -> TableFields:
        return {} if contents is None else {b"migration": contents.plain()}

    def from_fields(self, fields: TableFields) -> Migration | None:
        plain = fields.pop(b"migration", None)
        return None if plain is None else Migration.from_plain(plain)


MIGRATION: Final = MigrationTable(7, "migration")
