"""Popped keys: what the cluster must know to put the element of a blocking pop back, at most once.

A worker can leave between its BLPOP and the reply, and the element then returns to its key
(`features.returns`). That may be minutes later, and at another leader. If the key was deleted in that time,
the element must not return: after `DEL tokens` and `RPUSH tokens t`, it would be a second token.

So each blocking pop gets a number, and each key remembers the first pop since it was last deleted or
replaced. For example:

    BLPOP jobs     is pop 7, and `jobs` remembers 7
    BLPOP jobs     is pop 8, and takes the last element. The key is gone, and its TTL is remembered
    DEL jobs       makes the table forget `jobs`, so neither pop can return
    BLPOP jobs     is pop 9, after a push. Only pops from 9 on can return

The table forgets the least recently popped keys at `KEYS_BYTES`. Whatever it has forgotten stays taken.
A *draft*, the private view on which the leader runs a script, reads this table and never changes it.
"""

from collections import OrderedDict
from collections.abc import Container
from dataclasses import astuple, dataclass, field, replace
from typing import Final

from ironkv.state.tables.table import Table, TableFields

KEYS_BYTES: Final = 2 << 20
"""Approximate memory of all remembered keys: some 6,000. Changing it needs a feature level."""
KEY_BYTES: Final = 300
"""Approximate memory of a remembered key, without its name."""
RETURNED_MAX: Final = 10_000
"""Number of returned pops that are remembered. Changing it needs a feature level."""


@dataclass(slots=True)
class PoppedKey:
    """What has happened to one key since it was last deleted or replaced."""

    first: int
    """Number of its oldest pop that may return."""
    emptied_by: int = 0
    """Number of the newest pop of any key when this key last lost its last element."""
    deadline_ms: int | None = None
    """Expiry time that the key had then."""

    def has_expired(self, number: int, now_ms: int) -> bool:
        """Return whether the element of a pop would have expired with the key, if the key had stayed."""
        return number <= self.emptied_by and self.deadline_ms is not None and self.deadline_ms <= now_ms


@dataclass(slots=True)
class PoppedKeys:
    """The keys of recent blocking pops, and the pops that have returned."""

    count: int = 0
    """Number of the newest pop."""
    keys: OrderedDict[tuple[int, bytes], PoppedKey] = field(default_factory=OrderedDict)
    """By database and name, with the least recently popped first."""
    returned: dict[int, None] = field(default_factory=dict)
    """Numbers of the pops that have returned, in that order."""
    forgotten: int = 0
    """Highest number that was dropped from `returned`. No pop up to it may return."""
    size: int = 0
    """Approximate bytes of `keys`."""

    def count_pop(self, key: tuple[int, bytes]) -> int:
        """Record a blocking pop that is about to take elements from a key, and return the pop's number."""
        self.count += 1
        if key in self.keys:
            self.keys.move_to_end(key)
            return self.count
        self.keys[key] = PoppedKey(self.count)
        self.size += KEY_BYTES + len(key[1])
        while self.size > KEYS_BYTES:
            self.forget(next(iter(self.keys)))
        return self.count

    def note_emptied(self, key: tuple[int, bytes], deadline_ms: int | None, now_ms: int) -> None:
        """Record that a remembered key, with this expiry time, has lost its last element."""
        popped = self.keys[key]
        if popped.deadline_ms is not None and popped.deadline_ms <= now_ms:
            popped.first = popped.emptied_by + 1
        popped.emptied_by = self.count
        popped.deadline_ms = deadline_ms

    def forget(self, key: tuple[int, bytes]) -> None:
        """Let no earlier pop of a remembered key return."""
        del self.keys[key]
        self.size -= KEY_BYTES + len(key[1])

    def may_return(self, number: int, key: tuple[int, bytes], now_ms: int) -> bool:
        """Return whether the elements that a pop has taken from a key may go back now."""
        popped = self.keys.get(key)
        if popped is None or number < popped.first or popped.has_expired(number, now_ms):
            return False
        return self.forgotten < number <= self.count and number not in self.returned

    def note_returned(self, number: int) -> None:
        self.returned[number] = None
        if len(self.returned) > RETURNED_MAX:
            oldest = next(iter(self.returned))
            del self.returned[oldest]
            self.forgotten = max(self.forgotten, oldest)


def _size(keys: OrderedDict[tuple[int, bytes], PoppedKey]) -> int:
    return sum(KEY_BYTES + len(name) for _, name in keys)


class PoppedKeysTable(Table[PoppedKeys]):
    """The keys of recent blocking pops."""

    def empty(self) -> PoppedKeys:
        return PoppedKeys()

    def to_fields(self, contents: PoppedKeys) -> TableFields:
        if not contents.count:
            return {}
        keys = [[*key, *astuple(popped)] for key, popped in contents.keys.items()]
        return {b"popped keys": [contents.count, keys, [*contents.returned], contents.forgotten]}

    def from_fields(self, fields: TableFields) -> PoppedKeys:
        count, plain, returned, forgotten = fields.pop(b"popped keys", (0, (), (), 0))
        keys = OrderedDict(((database, name), PoppedKey(*rest)) for database, name, *rest in plain)
        return PoppedKeys(count, keys, dict.fromkeys(returned), forgotten, _size(keys))

    def after_flush(self, contents: PoppedKeys, databases: Container[int]) -> PoppedKeys:
        keys = OrderedDict((key, each) for key, each in contents.keys.items() if key[0] not in databases)
        if len(keys) == len(contents.keys):
            return contents
        return replace(contents, keys=keys, size=_size(keys))
