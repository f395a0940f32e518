"""The function libraries that FUNCTION LOAD has added, as part of the replicated state.

Each library is stored with its source text and with the list of functions that it has registered. So FUNCTION
LIST needs to run no Lua code.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

from ironkv.errors import CommandError
from ironkv.state.tables.size_limits import ENTRY_BYTES
from ironkv.state.tables.table import Table, TableFields


class Function(NamedTuple):
    """A function that a library has registered."""

    name: bytes
    description: bytes | None
    flags: tuple[str, ...]
    """`no-writes`, `allow-oom` and others, in Redis's order."""

    def plain(self) -> list[Any]:
        """Return the function as values that msgpack can encode."""
        return [self.name, self.description, [flag.encode() for flag in self.flags]]

    @classmethod
    def from_plain(cls, plain: list[Any]) -> Function:
        """Create a function from the values of `plain` or from a library's run.

        Raises ValueError, TypeError.
        """
        name, description, flags = plain
        return cls(name, description, tuple(map(bytes.decode, flags)))


class Library(NamedTuple):
    """A library as it was loaded."""

    name: bytes
    text: bytes
    """The whole text, including its first line, `#!lua name=…`."""
    functions: tuple[Function, ...]
    """Functions in the order in which the library registers them."""

    @property
    def size(self) -> int:
        """Bytes that count against `size_limits.LIBRARIES_BYTES`. Code can compute names and descriptions."""
        functions = sum(
            len(each.name) + len(each.description or b"") + ENTRY_BYTES for each in self.functions
        )
        return len(self.name) + len(self.text) + functions

    def plain(self) -> list[Any]:
        """Return the library as values that msgpack can encode."""
        return [self.name, self.text, [each.plain() for each in self.functions]]

    @classmethod
    def from_plain(cls, plain: list[Any]) -> Library:
        """Create a library from the values of `plain`. Raises ValueError, TypeError."""
        name, text, functions = plain
        return cls(name, text, tuple(map(Function.from_plain, functions)))


class Libraries:
    """Libraries by name, in loading order, and their functions. Function names ignore case."""

    __slots__ = ("_by_name", "_functions")

    def __init__(self, libraries: Iterable[Library] = ()) -> None:
        self._by_name: dict[bytes, Library] = {}
        self._functions: dict[bytes, tuple[Library, Function]] = {}
        for library in libraries:
            self._link(library)

    def __len__(self) -> int:
        return len(self._by_name)

    def __iter__(self) -> Iterator[Library]:
        return iter(self._by_name.values())

    def __contains__(self, name: object) -> bool:
        return name in self._by_name

    @property
    def functions(self) -> int:
        """Number of functions that can be called."""
        return len(self._functions)

    def find(self, name: bytes) -> tuple[Library, Function] | None:
        """Return a function and its library, or None."""
        return self._functions.get(name.lower())

    def check(self, libraries: Collection[Library], *, replace: bool) -> None:
        """Raise CommandError if the libraries cannot be added."""
        coming = {library.name for library in libraries}
        if not replace:
            for name in coming:
                if name in self._by_name:
                    raise CommandError(f"ERR Library {name.decode()} already exists")
        for library in libraries:
            for function in library.functions:
                found = self.find(function.name)
                if found is not None and found[0].name not in coming:
                    raise CommandError(f"ERR Function {function.name.decode()} already exists")

    def add(self, libraries: Collection[Library], *, replace: bool) -> None:
        """Add all libraries, or none if one of them cannot be added. Raises CommandError."""
        self.check(libraries, replace=replace)
        for library in libraries:
            self.remove(library.name)
            self._link(library)

    def remove(self, name: bytes) -> bool:
        """Remove a library and return whether it existed."""
        library = self._by_name.pop(name, None)
        if library is None:
            return False
        for function in library.functions:
            self._functions.pop(function.name.lower(), None)
        return True

    def clear(self) -> None:
        self._by_name.clear()
        self._functions.clear()

    def _link(self, library: Library) -> None:
        self._by_name[library.name] = library
        for function in library.functions:
            self._functions.setdefault(function.name.lower(), (library, function))


class LibrariesTable(Table[Libraries]):
    """The function libraries. As in Redis, FLUSHALL keeps them."""

    for_all_shards = True
    blocks_migration = "it has function libraries. See FUNCTION FLUSH"

    def empty(self) -> Libraries:
        return Libraries()

    def to_fields(self, contents: Libraries) -> TableFields:
        if not contents:
            return {}
        return {b"libraries": [library.plain() for library in contents]}

    def from_fields(self, fields: TableFields) -> Libraries:
        return Libraries(map(Library.from_plain, fields.pop(b"libraries", [])))

    def copy(self, contents: Libraries) -> Libraries:
        return Libraries(contents)

    def as_commands(self, contents: Libraries) -> Iterable[list[bytes]]:
        return [[b"FUNCTION", b"LOAD", b"REPLACE", library.text] for library in contents]
