"""Replicated record of the *switch*, the cutover at the end of a migration from Redis.

At the switch, the cluster stops replicating the Redis server (the *source*), and starts to accept writes
itself. `ironkv migrate` reads this record to find out whether an interrupted switch has happened. So do
proxies that *relay* their clients' requests to the source until the switch.
"""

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
    """Return the names that identify a migration's source, for comparing it with another source.

    A plain server has one name, such as `redis1:6379`. A source behind Sentinel has one name for each
    Sentinel, such as `sentinel1:26379/mymaster`. Two sources are the same if they have a name in common. The
    master name alone would be ambiguous, because a test system and production may both use `mymaster`.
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
    """Number of the only attempt at switching that may still commit. Raising it cancels all earlier ones."""
    names: tuple[str, ...] = ()
    """The `source_names` of the server from which the cluster has taken over; empty before the switch.

    They are deleted when the switch is undone, or when another migration by replication begins.
    """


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
