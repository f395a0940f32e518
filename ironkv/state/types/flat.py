"""Flat tables: a medium-sized set or hash stored as one string, and searched with `bytes.find`.

To save memory, a small collection is packed into one bytes object, and unpacked when a command uses it
(`packing`). With a few hundred elements, unpacking would take longer than the command itself. So a
medium-sized collection is stored in a form that needs no unpacking: its elements, in order, between separator
bytes. There are two separators, which are shown here as `|` (the constant NAME) and `=` (the constant VALUE):

    a set     |17|4|256|
    a hash    |name=Ada|born=1815|

HGET of `born` searches for `|born=`. That can only match the right field, because no element contains a
separator. The two separator bytes never occur in UTF-8 text. If binary data contains one of them, the
collection is not stored as a flat table.

A `FlatTable` wraps such a string and behaves like a dict, so `Hash` and `Set` use it in place of their dict
without special code. A search takes about a microsecond per kilobyte, which is too slow for a hot key. So
after `SEARCHES_MAX` searches, the table builds a real dict and uses that instead.

Several reads may share one table, even across threads. That is safe because a read changes only the search
counter, the cached result of the last search, and whether the dict has been built. None of these affects a
result.
"""

from __future__ import annotations

from collections.abc import Collection, ItemsView, Iterable, Iterator, Mapping, ValuesView
from typing import Any, ClassVar, Final

from ironkv.state.types.sparse_tables import shrink_if_sparse

NAME: Final = b"\xff"
"""Separator in front of each member or field, and at the end of the string."""
VALUE: Final = b"\xfe"
"""Separator between a field and its value."""
_NAME_BYTE: Final = NAME[0]
_VALUE_BYTE: Final = VALUE[0]
SEARCHES_MAX: Final = 40
"""Number of searches after which a table builds its dict. Building and joining it takes about as long."""


class FlatTable:
    """Base of the two flat tables. They have those methods of a dict that `Hash` and `Set` use."""

    __slots__ = ("_data", "_dict", "_found", "_length", "_searches_left")

    _AFTER_NAME: ClassVar[bytes]
    """Separator that follows a name."""
    _PARSING_SEARCHES: ClassVar[int]
    """Number of searches that take about as long as building the dict."""

    def __init__(self, data: bytes, length: int) -> None:
        """Wrap a result of `flattened`, which has `length` elements."""
        self._data = data
        """The flat string; empty once a write has changed `_dict` instead."""
        self._length = length
        """Number of elements in `_data`."""
        self._dict: dict[bytes, Any] | None = None
        self._searches_left = SEARCHES_MAX
        self._found: tuple[bytes | None, int] = (None, -1)
        """Name and result of the last search. HINCRBY, for example, looks its field up three times."""

    @classmethod
    def flattened(cls, table: dict[bytes, Any] | FlatTable, bytes_max: int) -> bytes | None:
        """Return the flat string of a table, or None if it is too long or an element has a separator."""
        if not isinstance(table, FlatTable):
            return cls._joined(table, bytes_max)
        if not table._data:
            return cls._joined(table.as_dict(), bytes_max)
        return table._data if len(table._data) <= bytes_max else None

    @staticmethod
    def _joined(table: dict[bytes, Any], bytes_max: int) -> bytes | None:
        """Do what `flattened` does, for a dict that is not empty."""
        raise NotImplementedError

    def _parsed(self) -> dict[bytes, Any]:
        """Return `_data` as a new dict."""
        raise NotImplementedError

    def as_dict(self) -> dict[bytes, Any]:
        """Return the table's own dict, and use it from now on. The caller must not change it."""
        if self._dict is None:
            self._dict = self._parsed()
        return self._dict

    def expect(self, count: int) -> None:
        """Build the dict now if that is cheaper than `count` more searches, or if they would trigger it."""
        if count > self._PARSING_SEARCHES or count > self._searches_left:
            self.as_dict()

    def _find(self, name: bytes) -> int | None:
        """Search the string for a member or field, and return the offset of its separator; -1 if missing.

        Return None if the caller must use the dict instead: if the dict already exists, if there were too
        many searches, or if `name` contains a separator byte.
        """
        if self._dict is not None:
            return None
        last_name, position = self._found
        if name == last_name:
            return position
        self._searches_left -= 1
        if self._searches_left < 0 or _NAME_BYTE in name or _VALUE_BYTE in name:
            return None
        position = self._data.find(NAME + name + self._AFTER_NAME)
        self._found = name, position
        return position

    def _dict_for_write(self) -> dict[bytes, Any]:
        table = self.as_dict()
        self._data = b""
        return table

    def _replace(self, start: int, stop: int, part: bytes) -> None:
        """Replace a slice of `_data`. The string itself never changes, so a fork can share it."""
        self._data = b"".join((self._data[:start], part, self._data[stop:]))
        self._found = (None, -1)

    def fork(self) -> Any:
        """Return an equal table that the caller may change."""
        return type(self)(self._data, self._length) if self._data else self.copy()

    def copy(self) -> dict[bytes, Any]:
        """Return the contents as a new dict.

        Each call counts towards `SEARCHES_MAX`, so that a hot key soon keeps a dict instead of being parsed
        for every call.
        """
        self._searches_left -= 1
        if self._dict is None and self._searches_left >= 0:
            return self._parsed()
        return self.as_dict().copy()

    def __len__(self) -> int:
        return self._length if self._dict is None else len(self._dict)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.as_dict())

    def values(self) -> ValuesView[Any]:
        return self.as_dict().values()

    def items(self) -> ItemsView[bytes, Any]:
        return self.as_dict().items()

    def __contains__(self, name: Any) -> bool:
        position = self._find(name)
        return name in self.as_dict() if position is None else position >= 0

    def get(self, name: bytes, default: Any = None) -> Any:
        raise NotImplementedError

    def __setitem__(self, name: bytes, value: Any) -> None:
        raise NotImplementedError

    def update(self, more: Mapping[bytes, Any] | Iterable[tuple[bytes, Any]]) -> None:
        self._dict_for_write().update(more)

    def pop(self, name: bytes, default: Any) -> Any:
        position = self._find(name)
        if position is None:
            table = self._dict_for_write()
            value = table.pop(name, default)
            shrink_if_sparse(table)
            return value
        if position < 0:
            return default
        value = self.get(name)
        self._replace(position, self._data.index(NAME, position + 1), b"")
        self._length -= 1
        return value


class FlatMembers(FlatTable):
    """Table of a small set. The value of each member is 0."""

    __slots__ = ()

    _AFTER_NAME = NAME
    _PARSING_SEARCHES = 10

    @staticmethod
    def _joined(table: dict[bytes, Any], bytes_max: int) -> bytes | None:
        if _size(table) >= bytes_max:
            return None
        data = NAME + NAME.join(table) + NAME
        return data if data.count(NAME) == len(table) + 1 and VALUE not in data else None

    def _parsed(self) -> dict[bytes, Any]:
        return dict.fromkeys(words_of(self._data), 0)

    def __iter__(self) -> Iterator[bytes]:
        """Iterate without a dict at first, because SPOP and SRANDMEMBER need all members but no lookup."""
        self._searches_left -= 1
        if self._dict is None and self._searches_left >= 0:
            return iter(words_of(self._data))
        return iter(self.as_dict())

    def get(self, name: bytes, default: Any = None) -> Any:
        return 0 if name in self else default

    def __setitem__(self, name: bytes, value: Any) -> None:
        position = self._find(name)
        if position is None:
            self._dict_for_write()[name] = value
        elif position < 0:
            self._replace(len(self._data), len(self._data), name + NAME)
            self._length += 1


class FlatPairs(FlatTable):
    """Table of a small hash."""

    __slots__ = ()

    _AFTER_NAME = VALUE
    _PARSING_SEARCHES = 20

    @staticmethod
    def _joined(table: dict[bytes, Any], bytes_max: int) -> bytes | None:
        if _size(table) + _size(table.values()) >= bytes_max:
            return None
        parts = [NAME, b"", VALUE, b""] * len(table) + [NAME]
        parts[1::4] = table
        parts[3::4] = table.values()
        data = b"".join(parts)
        return data if data.count(NAME) == len(table) + 1 and data.count(VALUE) == len(table) else None

    def _parsed(self) -> dict[bytes, Any]:
        words = iter(words_of(self._data))
        return dict(zip(words, words, strict=True))

    def get(self, name: bytes, default: Any = None) -> Any:
        position = self._find(name)
        if position is None:
            return self.as_dict().get(name, default)
        if position < 0:
            return default
        start = position + len(name) + 2
        return self._data[start : self._data.index(NAME, start)]

    def __setitem__(self, name: bytes, value: Any) -> None:
        position = None if _NAME_BYTE in value or _VALUE_BYTE in value else self._find(name)
        if position is None:
            self._dict_for_write()[name] = value
        elif position < 0:
            self._replace(len(self._data), len(self._data), name + VALUE + value + NAME)
            self._length += 1
        else:
            start = position + len(name) + 2
            self._replace(start, self._data.index(NAME, start), value)


def expect(table: object, count: int) -> None:
    """Tell a table of any kind that a command is about to look up or change `count` elements."""
    if isinstance(table, FlatTable):
        table.expect(count)


def _size(words: Collection[bytes]) -> int:
    """Return the bytes of these words in a flat string, each with its separator."""
    return sum(map(len, words)) + len(words)


def words_of(data: bytes) -> list[bytes]:
    """Return the members in a flat string, or its fields and values in turns."""
    return data.replace(VALUE, NAME).split(NAME)[1:-1]
