"""Finds the kind of keys that takes most of the memory, such as `session:`, for the doctor."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

from ironkv.state.keyspace.keyspace import Keyspace

SAMPLES: Final = 400
KEYS_MIN: Final = 8
"""Sampled keys that must share a prefix. A prefix of fewer keys could reveal a secret, such as a token."""
PREFIX_MAX: Final = 48
LONGER_SHARE: Final = 0.6
"""Fraction of a prefix's bytes that a longer prefix must have to replace it."""


class KeyGroup(NamedTuple):
    prefix: bytes
    size: int
    """Estimated bytes."""


def largest_group(keyspace: Keyspace) -> KeyGroup | None:
    """Return the beginning that the keys with the most bytes share, or None if no such keys are found."""
    keys = [*_sample(keyspace)]
    found = None
    for length in range(1, PREFIX_MAX):
        groups: defaultdict[bytes, list[KeyGroup]] = defaultdict(list)
        for each in keys:
            groups[each.prefix[:length]].append(each)
        keys = max(groups.values(), key=_size_of, default=[])
        size = _size_of(keys)
        if not size or (found is not None and size < LONGER_SHARE * found.size):
            break
        prefix = keys[0].prefix[:length]
        if not prefix[-1:].isdigit():  # most ids may begin with a 1
            found = KeyGroup(prefix, min(size, keyspace.size_bytes()))
    return found


def _size_of(keys: list[KeyGroup]) -> int:
    """Return the bytes that these samples stand for. The largest one may be a huge queue, and is left out."""
    sizes = sorted(each.size for each in keys)
    return sum(sizes[:-1]) + sizes[-2] if len(sizes) >= KEYS_MIN else 0


def _sample(keyspace: Keyspace) -> Iterator[KeyGroup]:
    """Yield evenly spaced keys, each with the bytes of the keys that it stands for."""
    databases = keyspace.used()
    step = sum(map(len, databases)) // SAMPLES + 1
    passed = 0
    for database in databases:
        for slot in filter(None, database.values):
            count, passed = divmod(passed + len(slot), step)
            for key in islice(slot, count):
                yield KeyGroup(key[:PREFIX_MAX], step * database.bytes_of_key(key))
