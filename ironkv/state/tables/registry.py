"""The list of all tables, and their contents in one keyspace.

There are two ways to change a table, and both report the change to the observers of the keyspace:

    keyspace.tables.migration = replace(migration, offset=end)    # new contents

    with keyspace.tables.changing(Tables.users) as users:         # a change in place
        users[name] = user

Never change contents in place outside of `changing`. A draft shares the contents with its keyspace until
`changing` copies them. So the leader would change its real state before the entry is committed.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, TypeVar

from ironkv.modules.registry import UnknownData
from ironkv.modules.search.state.indexes import IndexesTable
from ironkv.state.tables.change_feeds import ChangeFeedsTable
from ironkv.state.tables.encoding_limits import EncodingLimitsTable
from ironkv.state.tables.feature_level import FeatureLevelTable
from ironkv.state.tables.former_sharding import FormerShardingTable
from ironkv.state.tables.keyspace_events import KeyspaceEventsTable
from ironkv.state.tables.libraries import LibrariesTable
from ironkv.state.tables.master_name import MasterNameTable
from ironkv.state.tables.migration import MigrationTable
from ironkv.state.tables.refused_scripts import RefusedScriptsTable
from ironkv.state.tables.scripts import ScriptsTable
from ironkv.state.tables.sessions import SessionsTable
from ironkv.state.tables.sharding import ShardingTable
from ironkv.state.tables.table import Table, TableFields
from ironkv.state.tables.users import UsersTable

T = TypeVar("T")


class Tables:
    """Contents of all tables of one keyspace."""

    # Add a new table at the end. This is the order of the fields in a snapshot, so it determines the digest.
    scripts = ScriptsTable()
    libraries = LibrariesTable()
    encoding_limits = EncodingLimitsTable()
    users = UsersTable()
    refused_scripts = RefusedScriptsTable()
    feature_level = FeatureLevelTable()
    migration = MigrationTable()
    sessions = SessionsTable()
    sharding = ShardingTable()
    indexes = IndexesTable()
    master_name = MasterNameTable()
    change_feeds = ChangeFeedsTable()
    keyspace_events = KeyspaceEventsTable()
    former_sharding = FormerShardingTable()

    def __init__(
        self, on_change: Callable[[Table[Any], Any], None] | None = None, below: Tables | None = None
    ) -> None:
        """Create empty tables, or those of a draft, which begin with the contents of the tables `below`.

        `on_change` is called after each change, with the table and the object that held its contents before.
        """
        if below is None:
            vars(self).update({table.name: table.empty() for table in TABLES})
        else:
            vars(self).update(vars(below))
        self._on_change = on_change
        self._below = below

    def contents(self, table: Table[T]) -> T:
        """Return the contents of a table, for code that loops over `TABLES`."""
        contents: T = vars(self)[table.name]
        return contents

    def replace(self, table: Table[T], contents: T) -> None:
        """Give a table new contents. An assignment to its attribute does the same."""
        before = vars(self)[table.name]
        vars(self)[table.name] = contents
        if self._on_change is not None:
            self._on_change(table, before)

    @contextmanager
    def changing(self, table: Table[T]) -> Iterator[T]:
        """Yield the contents of a table to be changed in place, and report the change afterwards."""
        contents = self.contents(table)
        if self._below is not None and contents is self._below.contents(table):
            contents = vars(self)[table.name] = table.copy(contents)
        yield contents
        if self._on_change is not None:
            self._on_change(table, contents)

    def flush(self, databases: Container[int]) -> None:
        """Let each table drop what belongs to the databases with these indexes (`Table.after_flush`)."""
        for table in TABLES:
            before = self.contents(table)
            after = table.after_flush(before, databases)
            if after is not before:
                self.replace(table, after)

    def to_fields(self) -> TableFields:
        """Return the fields of all tables, for a snapshot."""
        fields: TableFields = {}
        for table in TABLES:
            fields |= table.to_fields(self.contents(table))
        return fields

    # -- a whole new state. These methods report nothing: `Keyspace.report_new_state` does so once the keys
    # have arrived, too.

    def load(self, fields: TableFields) -> None:
        """Replace all contents by those that `to_fields` has described.

        Raises Fault if they are from a newer version, and the errors of `Table.from_fields`.
        """
        # A level that is too high explains all other errors, so it is checked first.
        Tables.feature_level.from_fields(dict(fields))
        left = dict(fields)
        loaded = {table.name: table.from_fields(left) for table in TABLES}
        if left:
            raise UnknownData(f"the state holds {min(left)!r}, which this version does not know")
        vars(self).update(loaded)

    def adopt(self, other: Tables) -> None:
        """Take over the contents of `other`, which must not be used any more."""
        vars(self).update({table.name: other.contents(table) for table in TABLES})


TABLES: Final[Sequence[Table[Any]]] = [each for each in vars(Tables).values() if isinstance(each, Table)]
"""All tables, in the order of their declaration in `Tables`."""
