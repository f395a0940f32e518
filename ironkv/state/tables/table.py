"""The base class of tables. A *table* is one kind of replicated state outside the keys, such as the users.

A `Table` object describes how to create, copy and serialize the data, but does not hold the data, which is
called its *contents*. For example, `Tables.users` is the `Table`, and `keyspace.tables.users` are the users
of one keyspace. The contents can have any type, such as a dict, a number or a custom class.

One of IronKV's optional modules, such as search, keeps its `Table` in a constant, and lists that in
`Module.tables`:

    ALIASES = AliasesTable(16, "aliases")
    aliases = ALIASES.of(keyspace)
    keyspace.tables.replace(ALIASES, {**aliases, name: key})

Generic code, such as that of snapshots and FLUSHALL, loops over `registry.TABLES` and calls the methods
below. These methods also copy a table for a *draft*, the private view of the keyspace on which the leader
runs a script before logging its writes. design/recipes.md shows how to add a table.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Iterable
from copy import deepcopy
from operator import attrgetter
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Self, overload

type TableFields = dict[bytes, Any]
"""Named values that MessagePack can encode. The fields of all tables share one map in a snapshot."""


class Table[T](ABC):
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
        """Create a table's description. `name` may be omitted for an attribute of `registry.Tables`.

        `position` is the table's place in the order in which a snapshot stores the tables. It must never
        change, because replicas compare digests of that data. A new table takes the next unused number.
        """
        self.position = position
        if name:
            self.__set_name__(object, name)

    @abstractmethod
    def empty(self) -> T:
        """Return the contents in a new cluster."""

    @abstractmethod
    def to_fields(self, contents: T) -> TableFields:
        """Serialize the contents for a snapshot, as a dict of named values that MessagePack can encode.

        Equal contents must be encoded to the same bytes on every replica, because replicas compare digests.
        Return an empty dict if the table is empty. An older version of IronKV rejects a snapshot with a name
        that it does not know, so a table that was never used must not appear in snapshots.
        """

    @abstractmethod
    def from_fields(self, fields: TableFields) -> T:
        """Rebuild the contents from a snapshot. This is the reverse of `to_fields`.

        `fields` holds the values of all tables. The method must remove its own from that dict, so that the
        caller can detect leftover values of an unknown table. Strings arrive as bytes, and tuples as lists.
        Raises ValueError, TypeError or LookupError if a value is not valid.
        """

    def copy(self, contents: T) -> T:
        """Return contents that a draft may change in place without affecting the original."""
        return deepcopy(contents)

    def after_flush(self, contents: T, databases: Container[int]) -> T:
        """Return the contents as they should be after FLUSHDB or FLUSHALL has emptied `databases`.

        To remove something, return a new object. Changing `contents` in place is not allowed, because on a
        draft they may still be shared with the real keyspace.
        """
        return contents

    def as_commands(self, contents: T) -> Iterable[list[bytes]]:
        """Return the commands that create the contents on another server, for `ironkv dump --format resp`."""
        return ()

    def as_view(self, contents: T) -> object:
        """Return the object that the core reads as `view`, or None if the feature is not in use."""
        return contents

    def check_swap(self, contents: T, databases: Container[int]) -> None:  # noqa: B027
        """Raise CommandError if SWAPDB must not swap the databases with these indexes."""

    def obstacle_to_sharding(self, contents: T) -> str:
        """Return why a cluster with these contents cannot become a shard, with the remedy, or else ""."""
        return ""

    def missing_in_rdb(self, contents: T) -> str:
        """Return a warning if an exported RDB file would lack these contents unexpectedly, or else ""."""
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
