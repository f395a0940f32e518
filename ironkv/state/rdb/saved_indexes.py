"""Extracts the names and aliases of the RediSearch indexes in an RDB file.

An import needs the names to report which indexes it leaves out. It needs the aliases because FT.INFO does not
show them.

Redis stores the index definitions as data of the module type `ft_index0`. Their format changes often (it has
the versions 24, 25 and 27 in Redis 8.0, 8.4 and 8.10), so IronKV does not parse them. It relies only on the
outline that all these versions share:

    a flag, the number of indexes, and then for each index:
        name, flags, number of fields, first field, … (not parsed) …, number of aliases, aliases

This outline comes from the source code of RediSearch. It was checked against the files of RediSearch 2.0 to
8.0 in that project's tests, but none of those files has an alias.
"""

import re
from collections.abc import Iterable, Mapping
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
    aliases_by_name: Mapping[bytes, list[bytes]] = frozendict()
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
