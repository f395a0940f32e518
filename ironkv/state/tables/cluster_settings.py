"""The settings that belong to the cluster, such as `maxmemory`, and what the nodes' files said about them.

`features.settings` has the rules for an edit of the files, logs the changes, and puts them into effect. A
node's flags and environment variables count as its files.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Any, Final, NamedTuple

from ironkv.state.tables.table import Table, TableFields

DIFFERENT: Final = b"\0"
"""Stands for the value of the files if no majority had the same one."""


class SettingSource(IntEnum):
    """Where the value of a setting comes from. The numbers are stored."""

    NODES = 0
    """Each node keeps its own value, because the nodes had different ones at the upgrade."""
    FILES = 1
    COMMAND = 2


class SharedSetting(NamedTuple):
    """One setting. Its values are those of `config.cluster_values`, and None is each node's default."""

    source: SettingSource
    value: bytes | None
    of_files: bytes | None
    """Value that the cluster last took from the files of a majority. Any other value there is an edit."""


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    """The settings of one Raft group. Every change creates a new object."""

    shared: Mapping[str, SharedSetting] = field(default_factory=dict)
    """Settings by `section.key`. Nodes use their own value for a setting that is not here yet."""
    is_upgraded: bool = False
    """Whether the cluster comes from a lower feature level, and has not noted the nodes' values yet."""
    restore_id: str = ""
    """Id of the last `ironkv restore` after which the files were applied."""
    outvoted: tuple[bytes, ...] = ()
    """Digests of the former values of the files that several voters have replaced."""

    def of_files(self, key: str) -> bytes | None:
        return self.shared[key].of_files if key in self.shared else None

    def with_commanded(self, values: Mapping[str, bytes]) -> ClusterSettings:
        """Return the settings after a CONFIG SET."""
        changed = {
            key: SharedSetting(SettingSource.COMMAND, value, self.of_files(key))
            for key, value in values.items()
        }
        return replace(self, shared={**self.shared, **changed})

    def plain(self) -> list[Any]:
        """Return the fields as lists, for a snapshot or an entry. `from_plain` is the reverse."""
        shared = [
            [key.encode(), int(each.source), each.value, each.of_files]
            for key, each in sorted(self.shared.items())
        ]
        return [shared, self.is_upgraded, self.restore_id.encode(), [*self.outvoted]]

    @classmethod
    def from_plain(cls, plain: list[Any]) -> ClusterSettings:
        """Create the object from the lists of `plain`. Raises ValueError or TypeError for invalid ones."""
        listed, is_upgraded, restore_id, outvoted = plain
        shared = {}
        for key, source, value, of_files in listed:
            if not {type(value), type(of_files)} <= {bytes, type(None)}:
                raise TypeError("not the value of a setting")
            shared[str(key, "ascii")] = SharedSetting(SettingSource(source), value, of_files)
        if type(is_upgraded) is not bool or not all(type(each) is bytes for each in outvoted):
            raise TypeError("not the settings of a cluster")
        return cls(shared, is_upgraded, str(restore_id, "ascii"), tuple(outvoted))


NO_SETTINGS: Final = ClusterSettings()
UPGRADED: Final = ClusterSettings(is_upgraded=True)


class ClusterSettingsTable(Table[ClusterSettings]):
    """The cluster's settings. Each shard has its own, because the machines of shards may differ in size."""

    def empty(self) -> ClusterSettings:
        return NO_SETTINGS

    def to_fields(self, contents: ClusterSettings) -> TableFields:
        return {} if contents == NO_SETTINGS else {b"cluster settings": contents.plain()}

    def from_fields(self, fields: TableFields) -> ClusterSettings:
        return ClusterSettings.from_plain(fields.pop(b"cluster settings", NO_SETTINGS.plain()))
