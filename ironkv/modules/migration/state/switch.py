"""Record of the switch: from which source the cluster has taken over, for proxies that relay to a source."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import Final

from ironkv.modules.migration.state.migration import Migration, format_address
from ironkv.state.tables.table import Table, TableFields

SCAN_MARK: Final = b"ironkv:migration"
"""Key that names the source of `--mode scan`, so that another run may continue. The switch deletes it."""


class RelayState(bytes, Enum):
    """What the leader says about the source of a proxy (IRONKV RELAY). The first three come with a lease."""

    NONE = b"none"
    """There is no migration, and no switch is recorded."""
    FOLLOWING = b"following"
    """The cluster migrates from this source."""
    OTHER = b"other"
    """The cluster migrates from another source, or knows this one by another address."""
    SWITCHING = b"switching"
    SWITCHED = b"switched"
    REFUSED = b"refused"


def source_names(addresses: Iterable[tuple[str, int]], master_name: str = "") -> tuple[str, ...]:
    """Return the names of a source: the address of its server, or `address/master` for each Sentinel.

    Two sources are the same if they have a name in common. The master's name alone would not do, because
    `mymaster` may be both the source of a rehearsal and that of production.
    """
    suffix = f"/{master_name}" if master_name else ""
    return tuple(format_address(host.lower(), port) + suffix for host, port in addresses)


def names_of(migration: Migration) -> tuple[str, ...]:
    """Return the `source_names` of a migration's source."""
    if migration.sentinels is None:
        return source_names([(migration.host, migration.port)])
    return source_names(migration.sentinels.endpoints(), migration.sentinels.master_name)


class SwitchTable(Table[tuple[str, ...]]):
    """The names of the source if the last migration has ended with a switch. The next one empties it."""

    def empty(self) -> tuple[str, ...]:
        return ()

    def to_fields(self, contents: tuple[str, ...]) -> TableFields:
        return {b"switched from": [name.encode() for name in contents]} if contents else {}

    def from_fields(self, fields: TableFields) -> tuple[str, ...]:
        return tuple(name.decode() for name in fields.pop(b"switched from", ()))


SWITCHED_FROM: Final = SwitchTable(15, "switched_from")
