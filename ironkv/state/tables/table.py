"""The interface of a table: one kind of replicated state that is not a key, such as the ACL users.

A `Table` describes its contents but does not hold them, like a column of a database. `Tables.users` is the
description, and `keyspace.tables.users` are the users of one keyspace. So the contents can be whatever suits
them best: a dict, a number, a frozen struct, or an object of their own class.

A module keeps its description in a constant, and names that in `Module.tables`:

    ALIASES = AliasesTable(16, "aliases")

    aliases = ALIASES.of(keyspace)
    keyspace.tables.replace(ALIASES, {**aliases, name: key})

Snapshots, digests, drafts, flushes, shards, migrations and the offline tools know no particular table. They
loop over `registry.TABLES` and call the methods below. docs/internals/recipes.md shows how to add a table.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Iterable
from copy import deepcopy
from operator import attrgetter
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Literal, Self, TypeAlias, TypeVar, overload

T = TypeVar("T")

TableFields: TypeAlias = dict[bytes, Any]
"""Named values that MessagePack can encode. The fields of all tables share one map in a snapshot."""


class Table(ABC, Generic[T]):
    """Description of a table whose contents have the type T."""

    name: str
    """Name of its attribute in `registry.Tables`."""
    of: Callable[[Any], T]
    """Returns the contents in a keyspace, without a call of Python code."""

    view: ClassVar[Literal["slot_ownership", "upstream", "recording"] | None] = None
    """Attribute of `Tables` through which the core reads `as_view` of this table (`views`)."""

    for_all_shards: ClassVar[bool] = False
    """Whether the first shard decides about the contents, and all other shards hold a copy.

    The commands that change such a table need the trait `+for_all_shards`.
    """

    blocks_migration: ClassVar[str] = ""
    """Reason why a cluster cannot begin to follow a Redis server unless this table is empty.

    Set it for the data of applications. The text completes "the cluster is in use: " and names the remedy.
    A migration also empties such a table whenever it deletes all keys.
    """

    def __init__(self, position: int, name: str = "") -> None:
        """Describe a table. One that is declared in `registry.Tables` gets its name from there.

        `position` orders the fields in a snapshot, so it determines the digest and must never change. A new
        table takes the next free number.
        """
        self.position = position
        if name:
            self.__set_name__(object, name)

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

    def as_view(self, contents: T) -> object:
        """Return the object for `view`, or None if the core may behave as without this table."""
        return contents

    def check_swap(self, contents: T, databases: Container[int]) -> None:
        """Raise CommandError if SWAPDB must not swap the databases with these indexes."""

    def obstacle_to_sharding(self, contents: T) -> str:
        """Return why these contents keep a cluster from becoming a shard, and the remedy; or nothing."""
        return ""

    def missing_in_rdb(self, contents: T) -> str:
        """Return what an RDB file lacks although its reader would expect it, for a warning; or nothing."""
        return ""

    def is_empty(self, contents: T) -> bool:
        """Return whether the contents equal those in a new cluster."""
        return self.to_fields(contents) == self.to_fields(self.empty())

    # -- the attribute in `registry.Tables`

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name
        self.of = attrgetter(f"tables.{name}")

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
