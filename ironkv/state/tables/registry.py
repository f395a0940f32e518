"""The list of all tables, and the class that holds their contents for one keyspace.

A *table* is replicated state outside the keys, such as the ACL users. There are two ways to change a table,
and both notify the components that observe the keyspace:

    keyspace.tables.master_name = b"mymaster"                     # replace the contents
    with keyspace.tables.changing(Tables.users) as users:         # change the contents in place
        users[name] = user

The leader runs some commands on a *draft*, a private view of the keyspace, before it logs them. A draft
shares each table with the real keyspace until `changing` copies it. So on a draft, a change in place without
`changing` would alter the leader's real state before anything is committed.
"""

from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from ironkv.hooks.registry import UnknownData, provided
from ironkv.state.tables.cluster_settings import ClusterSettingsTable
from ironkv.state.tables.encoding_limits import EncodingLimitsTable
from ironkv.state.tables.feature_level import FeatureLevelTable
from ironkv.state.tables.keyspace_events import KeyspaceEventsTable
from ironkv.state.tables.libraries import LibrariesTable
from ironkv.state.tables.master_name import MasterNameTable
from ironkv.state.tables.popped_keys import PoppedKeysTable
from ironkv.state.tables.refused_scripts import RefusedScriptsTable
from ironkv.state.tables.scripts import ScriptsTable
from ironkv.state.tables.sessions import SessionsTable
from ironkv.state.tables.settings_users import SettingsUsersTable
from ironkv.state.tables.table import Table, TableFields
from ironkv.state.tables.users import UsersTable
from ironkv.state.tables.views import Recording, SlotOwnership, Upstream


class Tables:
    """Contents of all tables of one keyspace."""

    # The missing positions belong to the tables of modules, which become attributes, too.
    scripts = ScriptsTable(1)
    libraries = LibrariesTable(2)
    encoding_limits = EncodingLimitsTable(3)
    users = UsersTable(4)
    refused_scripts = RefusedScriptsTable(5)
    feature_level = FeatureLevelTable(6)
    sessions = SessionsTable(8)
    master_name = MasterNameTable(11)
    keyspace_events = KeyspaceEventsTable(13)
    settings_users = SettingsUsersTable(16)
    cluster_settings = ClusterSettingsTable(17)
    popped_keys = PoppedKeysTable(18)

    slot_ownership: SlotOwnership | None = None
    upstream: Upstream | None = None
    recording: Recording | None = None

    def __init__(
        self, on_change: Callable[[Table[Any], Any], None] | None = None, below: Tables | None = None
    ) -> None:
        """Create empty tables. For a draft, pass the real tables as `below` to start with their contents.

        `on_change` is called after each change, with the table and the object that held its contents before.
        """
        if below is None:
            for table in TABLES:
                self._store(table, table.empty())
        else:
            vars(self).update(vars(below))
        self._on_change = on_change
        self._below = below

    def _store[T](self, table: Table[T], contents: T) -> None:
        """Set the contents of a table, and its view. No other method does, so the two always agree."""
        vars(self)[table.name] = contents
        if table.view is not None:
            vars(self)[table.view] = table.as_view(contents)

    def contents[T](self, table: Table[T]) -> T:
        """Return the contents of a table, for code that loops over `TABLES`."""
        contents: T = vars(self)[table.name]
        return contents

    def replace[T](self, table: Table[T], contents: T) -> None:
        """Give a table new contents. An assignment to its attribute does the same."""
        before = vars(self)[table.name]
        self._store(table, contents)
        if self._on_change is not None:
            self._on_change(table, before)

    @contextmanager
    def changing[T](self, table: Table[T]) -> Iterator[T]:
        """Yield the contents of a table to be changed in place, and report the change afterwards."""
        contents = self.contents(table)
        if self._below is not None and contents is self._below.contents(table):
            contents = table.copy(contents)
            self._store(table, contents)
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
        """Replace the contents of all tables with those from a snapshot. This is the reverse of `to_fields`.

        Raises FatalError if the snapshot needs a newer version of IronKV. Raises ValueError, TypeError or
        LookupError if it is malformed.
        """
        # A level that is too high explains all other errors, so it is checked first.
        Tables.feature_level.from_fields(dict(fields))
        left = dict(fields)
        loaded = {table: table.from_fields(left) for table in TABLES}
        if left:
            raise UnknownData(f"the state holds {min(left)!r}, which this version does not know")
        for table, contents in loaded.items():
            self._store(table, contents)

    def adopt(self, other: Tables) -> None:
        """Take over the contents of `other`, which must not be used any more."""
        for table in TABLES:
            self._store(table, other.contents(table))


def _all_tables() -> list[Table[Any]]:
    """Add the tables of the modules to `Tables`, and return all. Raises ValueError if two collide."""
    for table in provided(lambda module: module.tables):
        if hasattr(Tables, table.name):
            raise ValueError(f"two tables are named {table.name}")
        setattr(Tables, table.name, table)
    tables = [each for each in vars(Tables).values() if isinstance(each, Table)]
    for claims in ([each.position for each in tables], [each.view for each in tables if each.view]):
        if len(set(claims)) < len(claims):
            raise ValueError(f"two tables claim the same position or view: {claims}")
    return sorted(tables, key=lambda table: table.position)


TABLES: Final[Sequence[Table[Any]]] = _all_tables()
"""All tables, in the order of their positions."""
