"""Saved indexes: what can be told about the search indexes in an RDB file without knowing their layout.

Redis stores the definitions as data of the module type `ft_index0`. Their layout changes often: it has the
versions 24, 25 and 27 in Redis 8.0, 8.4 and 8.10. So IronKV does not read definitions from a file. But the
frame around them is the same in all these versions:

    when   number of indexes   for each: name  flags  number of fields  first field  …  number n  n aliases

That suffices to name the indexes that an import leaves out, and to find the aliases, which FT.INFO does not
show. The frame is known from the source code of RediSearch. It was checked on the files of RediSearch 2.0 to
8.0 in that project's tests, none of which has an alias.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from ironkv.state.rdb.formats.corrupt import Corrupt

INDEXES_MODULE: Final = "ft_index0"
DICTIONARIES_MODULE: Final = "scdtype00"
"""Module type of the dictionaries for FT.SPELLCHECK. Redis Stack writes it even if there are none."""

_find_boundaries: Final = re.compile(r"is+(?=iis)").finditer
"""In the kinds of the data (integer, string): a number, some strings, and what follows an index's name."""


class SavedIndexes(NamedTuple):
    """The search indexes of a file."""

    number: int = 0
    aliases_by_name: dict[bytes, list[bytes]] = {}  # noqa: RUF012  (never changed)
    """Each index with its aliases. It is empty if the data does not have the known frame."""


def saved_indexes(module_data: Iterable[int | bytes | None]) -> SavedIndexes:
    """Return the indexes in the data of `INDEXES_MODULE`. Raises Corrupt."""
    data = list(module_data)[1:]  # the first number says whether Redis wrote it before or after the keys
    if not data or not isinstance(number := data[0], int):
        raise Corrupt("the search indexes do not begin with their number")
    kinds = "".join({int: "i", bytes: "s"}.get(type(each), "f") for each in data)

    def strings(begin: int, end: int) -> list[bytes]:
        return [each.removesuffix(b"\0") for each in data[begin:end] if isinstance(each, bytes)]

    names = strings(1, 2)
    aliases = []
    # Within a definition, a number n is followed by a list of n strings. Only between two definitions does
    # one more string follow, which is the name of the next index.
    for match in _find_boundaries(kinds, 1):
        *listed, name = strings(match.start() + 1, match.end())
        if len(listed) == data[match.start()]:
            aliases.append(listed)
            names.append(name)
    last = len(kinds.rstrip("s")) - 1
    aliases.append(strings(last + 1, len(data)))
    if len(aliases[-1]) != data[last] or not number == len(set(names)) == len(aliases):
        return SavedIndexes(number)
    return SavedIndexes(number, dict(zip(names, aliases, strict=True)))
