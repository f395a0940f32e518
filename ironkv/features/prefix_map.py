"""Prefix map: finds the values whose key is a prefix of a given name, without visiting the others."""

from collections import Counter


class PrefixMap[V]:
    """Map from byte prefixes to values, which quickly finds all prefixes that match a name.

    A search needs one dictionary lookup for each distinct prefix length. For example, the 5,000 prefixes
    `worker:0:` to `worker:4999:` have four different lengths, so a search needs four lookups. One thread may
    search while another changes the map.
    """

    __slots__ = ("_counts", "_lengths", "_values")

    def __init__(self) -> None:
        self._values: dict[bytes, V] = {}
        self._counts: Counter[int] = Counter()
        """Number of prefixes of each length."""
        self._lengths: tuple[int, ...] = ()
        """Distinct lengths in ascending order."""

    def __len__(self) -> int:
        return len(self._values)

    def __getitem__(self, prefix: bytes) -> V:
        return self._values[prefix]

    def setdefault(self, prefix: bytes, value: V) -> V:
        """Return the value of a prefix. If the prefix is new, add it with `value` first."""
        if prefix not in self._values:
            self._values[prefix] = value
            self._counts[len(prefix)] += 1
            if len(self._counts) != len(self._lengths):
                self._lengths = tuple(sorted(self._counts))
        return self._values[prefix]

    def __delitem__(self, prefix: bytes) -> None:
        del self._values[prefix]
        self._counts[len(prefix)] -= 1
        if not self._counts[len(prefix)]:
            del self._counts[len(prefix)]
            self._lengths = tuple(sorted(self._counts))

    def find(self, name: bytes) -> list[tuple[bytes, V]]:
        """Return (prefix, value) for each prefix with which `name` begins, the shortest first."""
        found = []
        for length in self._lengths:
            if length > len(name):
                break
            prefix = name[:length]
            if (value := self._values.get(prefix)) is not None:
                found.append((prefix, value))
        return found
