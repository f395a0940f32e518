"""The interface of a table: one kind of replicated state that is not a key, such as the ACL users.

A `Table` describes its contents but does not hold them, like a column of a database. `Tables.users` is the
description, and `keyspace.tables.users` are the users of one keyspace. So the contents can be whatever suits
them best: a dict, a number, a frozen struct, or an object of their own class.

Snapshots, digests, drafts, flushes, shards, migrations and the offline tools know no particular table. They
loop over `registry.TABLES` and call the methods below. CONTRIBUTING.md has the recipe for a new table.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Container, Iterable
from copy import deepcopy
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Self, TypeAlias, TypeVar, overload

T = TypeVar("T")

TableFields: TypeAlias = dict[bytes, Any]
"""Named values that MessagePack can encode. The fields of all tables share one map in a snapshot."""


class Table(ABC, Generic[T]):
    """Description of a table whose contents have the type T."""

    name: str
    """Name of its attribute in `registry.Tables`."""

    for_all_shards: ClassVar[bool] = False
    """Whether the first shard decides about the contents, and all other shards hold a copy.

    The commands that change such a table need the trait `+for_all_shards`.
    """

    blocks_migration: ClassVar[str] = ""
    """Reason why a cluster cannot begin to follow a Redis server unless this table is empty.

    Set it for the data of applications. The text completes "the cluster is in use: " and names the remedy.
    A migration also empties such a table whenever it deletes all keys.
    """

    @abstractmethod
    def empty(self) -> T:
        """Return the contents in a new cluster."""

    @abstractmethod
    def to_fields(self, contents: T) -> TableFields:
        """Return the contents for a snapshot. Equal contents must give equal bytes on every replica.

        Return no fields for empty contents. An older version refuses a snapshot with an unknown field, and
        the fields are part of the digest. So a table that is unused must leave no trace.
        """

    @abstractmethod
    def from_fields(self, fields: TableFields) -> T:
        """Remove this table's fields from those of all tables, and return the contents that they describe.

        Strings arrive as bytes, and tuples as lists. Raises ValueError, TypeError or LookupError if a field
        is not valid.
        """

    def copy(self, contents: T) -> T:
        """Return contents that a draft may change in place without affecting the original."""
        return deepcopy(contents)

    def after_flush(self, contents: T, databases: Container[int]) -> T:
        """Return the contents after FLUSHDB or FLUSHALL has emptied the databases with these indexes.

        Do not change `contents` in place, because a draft may share them with its keyspace.
        """
        return contents

    def as_commands(self, contents: T) -> Iterable[list[bytes]]:
        """Return the commands that create the contents on another server, for `ironkv dump --format resp`."""
        return ()

    def is_empty(self, contents: T) -> bool:
        """Return whether the contents equal those in a new cluster."""
        return self.to_fields(contents) == self.to_fields(self.empty())

    # -- the attribute in `registry.Tables`

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    def __set__(self, tables: Any, contents: T) -> None:
        """Report each assignment, such as `keyspace.tables.users = {}`, so that none can be forgotten."""
        tables.replace(self, contents)

    # At run time there is no `__get__`. Python then finds the contents in the `__dict__` of the instance
    # without calling a function, which matters because most commands read a table.
    if TYPE_CHECKING:

        @overload
        def __get__(self, tables: None, owner: type) -> Self: ...
        @overload
        def __get__(self, tables: object, owner: type) -> T: ...
        def __get__(self, tables: object, owner: type) -> Self | T: ...
