"""Record of the switch, from which the tool and the relaying proxies learn whether it has happened."""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum
from typing import Final, NamedTuple

from ironkv.modules.migration.state.migration import Migration, format_address
from ironkv.state.tables.table import Table, TableFields

SCAN_MARK: Final = b"ironkv:migration"
"""Key that names the source of `--mode scan`, so that another run may continue. The switch deletes it."""


class RelayState(bytes, Enum):
    """What the leader says about the source of a proxy (IRONKV RELAY). The first four come with a lease."""

    NONE = b"none"
    """There is no migration, no switch is recorded, and the cluster is empty."""
    IN_USE = b"in-use"
    """The same, but the cluster has keys. They may be newer than those of the source."""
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


class Switch(NamedTuple):
    """What the log says about the switch."""

    attempt: int = 0
    """Number of the only attempt that may still commit. Raising it cancels those that are on their way."""
    names: tuple[str, ...] = ()
    """The names of the source from the switch on, until its release or the next migration by replication."""


class SwitchTable(Table[Switch]):
    """The record of the switch. It outlasts FLUSHALL, which an application may send."""

    def empty(self) -> Switch:
        return Switch()

    def to_fields(self, contents: Switch) -> TableFields:
        if contents == Switch():
            return {}
        return {b"switch": [contents.attempt, [name.encode() for name in contents.names]]}

    def from_fields(self, fields: TableFields) -> Switch:
        attempt, names = fields.pop(b"switch", Switch())
        return Switch(attempt, tuple(name.decode() for name in names))


SWITCH: Final = SwitchTable(15, "switch")


class Standing(bytes, Enum):
    """Whose keys the cluster has."""

    EMPTY = b"empty"
    MIGRATING = b"migrating"
    """The keys are a copy, by replication or by a scan."""
    SWITCHED = b"switched"
    IN_USE = b"in-use"
    """The keys are the cluster's own, and the cluster has no record of a switch."""
