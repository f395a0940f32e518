"""Hash fields with deadlines: HEXPIRE and its relatives.

Only a hash with such fields is an `ExpiringHash`. So other hashes need neither time nor memory for them.

A field is expired for a command when its deadline is at or before the state's time, as a key is. It stays
in memory until a purge removes it. Until then, commands find a `LiveFields` in place of the hash, which hides
it. A hash whose fields have all expired does not exist for any command.
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import Any, Final, Self

from ironkv.interruption import interruptible
from ironkv.state.expiry import BUCKET_BITS
from ironkv.state.hash_keys import hash_key, number_of
from ironkv.state.types.hashes import Hash, Pair
from ironkv.state.types.overlay import layered
from ironkv.state.types.random_access import random_sample

DEADLINE_MAX: Final = (1 << 46) - 1
"""Latest deadline of a field, in ms, as in Redis (HFE_MAX_ABS_TIME_MSEC)."""
NEVER: Final = 1 << 62
"""Later than every deadline."""
Position = tuple[int, bytes]
"""(deadline in ms, name)."""
NONE: Final[Position] = 0, b""
"""Position that comes before all others. It stands for a missing one."""
FEW: Final = 8
"""Number of outdated items that a heap may always hold."""
COUNTED: Final = 256
"""Number of deadlines from which `Deadlines` also counts them by bucket."""
STEPS_MAX: Final = 2 * (2 * COUNTED + FEW) + 2
"""Maximum steps of a walk through a heap. They suffice for a whole heap without counts by bucket."""


class Deadlines:
    """Deadlines by name, with the earliest first.

    The order is a heap of (deadline, name). Removing an item from the middle of a heap is slow. So when a
    deadline is changed or removed, its item stays, and counts as outdated because `by_name` disagrees with
    it. Outdated items are dropped when they reach the top, or all together once they are the majority.

    Plain writes, such as HDEL, ask these methods without a trial. So no question may read all deadlines each
    time that it is asked.
    """

    __slots__ = ("_by_bucket", "_latest", "_order", "_reverse_order", "by_name")

    def __init__(self, by_name: dict[bytes, int] | None = None) -> None:
        self.by_name: dict[bytes, int] = {} if by_name is None else by_name
        self._order = [(deadline_ms, name) for name, deadline_ms in self.by_name.items()]
        self._latest = max(self._order, default=NONE)
        """Upper limit: no deadline is later. It is the latest one while its name still has this deadline."""
        heapify(self._order)
        self._reverse_order: list[Position] | None = None
        """Heap of (-deadline, name), or None until `latest_ms` needs it. It may have outdated items, too."""
        self._by_bucket: dict[bytes, int] | None = None
        """Number of deadlines by the `hash_key` of their bucket (`expiry`); None without many."""
        if len(self.by_name) > COUNTED:
            self._count_buckets()

    def fork(self) -> Deadlines:
        """Return the deadlines for a fork of the hash. Both share the order."""
        new = _ForkedDeadlines()
        new.by_name = layered(self.by_name)
        new._order = self._order
        new._latest = self._latest
        new._by_bucket = None if self._by_bucket is None else layered(self._by_bucket)
        return new

    @property
    def from_ms(self) -> int:
        """Time before which no deadline passes. The earliest deadline may be later."""
        return self._order[0][0] if self._order else NEVER

    def next_ms(self, now_ms: int) -> int:
        """Return a time after `now_ms` before which no other deadline passes; NEVER if all have passed."""
        if self.from_ms > now_ms:
            return self.from_ms
        if len(self.by_name) <= COUNTED:
            return min((each for each in self.by_name.values() if each > now_ms), default=NEVER)
        divided = self._divide(now_ms)
        if divided is None:
            return now_ms + 1  # so many have passed that the purge is about to change the hash anyway
        _, next_ms = divided
        return next_ms

    def _divide(self, now_ms: int) -> tuple[list[Position], int] | None:
        """Return the items of the heap up to a time, and the earliest deadline of the other items, or NEVER.

        Outdated items count, too. The result is None if the walk would take more than `STEPS_MAX` steps.
        """
        order = self._order
        passed: list[Position] = []
        next_ms = NEVER
        indexes = [0]
        for _ in range(STEPS_MAX):
            if not indexes:
                return passed, next_ms
            index = indexes.pop()
            if index >= len(order):
                continue
            deadline_ms = order[index][0]
            if deadline_ms <= now_ms:
                passed.append(order[index])
                indexes += 2 * index + 1, 2 * index + 2
            elif deadline_ms < next_ms:  # in a heap, no child is earlier than its parent
                next_ms = deadline_ms
        return None

    def latest_ms(self) -> int:
        """Return the latest deadline, or 0 if there is none."""
        deadline_ms, name = self._latest
        if self.by_name.get(name) != deadline_ms:
            self._latest = self._find_latest()
        return self._latest[0]

    def _find_latest(self) -> Position:
        """Return the latest deadline with its name, or NONE.

        A search of all deadlines would not do. A transaction that deletes 50,000 fields, each time the one
        with the latest deadline, would repeat that search 50,000 times on every node.
        """
        by_name = self.by_name
        if len(by_name) <= FEW:
            return max(((deadline_ms, name) for name, deadline_ms in by_name.items()), default=NONE)
        if self._reverse_order is None:
            order = [(-deadline_ms, name) for name, deadline_ms in by_name.items()]
            heapify(order)
            self._reverse_order = order
        order = self._reverse_order
        while by_name.get(order[0][1]) != -order[0][0]:
            heappop(order)
        return -order[0][0], order[0][1]

    def set(self, name: bytes, deadline_ms: int) -> None:
        if self._by_bucket is not None:
            if name in self.by_name:
                self._add_to_bucket(self.by_name[name], -1)
            self._add_to_bucket(deadline_ms, 1)
        self.by_name[name] = deadline_ms
        position = deadline_ms, name
        if position > self._latest:
            self._latest = position
        if self._reverse_order is not None:
            heappush(self._reverse_order, (-deadline_ms, name))
        self._put_in_order(position)
        if self._by_bucket is None and len(self.by_name) > COUNTED:
            self._count_buckets()

    def _put_in_order(self, position: Position) -> None:
        heappush(self._order, position)
        self._tidy()

    def _count_buckets(self) -> None:
        self._by_bucket = Counter(hash_key(each >> BUCKET_BITS) for each in self.by_name.values())

    def _add_to_bucket(self, deadline_ms: int, number: int) -> None:
        assert self._by_bucket is not None
        bucket = hash_key(deadline_ms >> BUCKET_BITS)
        count = self._by_bucket.get(bucket, 0) + number
        if count:
            self._by_bucket[bucket] = count
        else:
            del self._by_bucket[bucket]

    def lower(self, name: bytes, deadline_ms: int) -> None:
        """Set a deadline unless there is an earlier one."""
        if deadline_ms < self.by_name.get(name, NEVER):
            self.set(name, deadline_ms)

    def discard(self, name: bytes) -> bool:
        """Remove a deadline and return whether it existed."""
        deadline_ms = self.by_name.pop(name, None)
        if deadline_ms is None:
            return False
        if self._by_bucket is not None:
            self._add_to_bucket(deadline_ms, -1)
        self._tidy()
        return True

    def _tidy(self) -> None:
        """Drop the outdated items of the heaps if they are the majority."""
        if self._reverse_order is not None and len(self._reverse_order) > 2 * len(self.by_name) + FEW:
            self._reverse_order = None
        if not self.by_name:
            # No purge will call `first` any more. An outdated item would keep `from_ms` in the past, and the
            # leader would log ticks for it for ever.
            self._order = []
        elif len(self._order) > 2 * len(self.by_name) + FEW:
            self._order = [(deadline_ms, name) for name, deadline_ms in self.by_name.items()]
            heapify(self._order)

    def first(self) -> Position:
        """Return the earliest deadline and its name; NEVER if there is none. Only a write may call this."""
        order = self._order
        by_name = self.by_name
        while order and by_name.get(order[0][1]) != order[0][0]:
            heappop(order)
        return order[0] if order else (NEVER, b"")

    def take(self, before_ms: int, maximum: int) -> list[bytes]:
        """Remove up to `maximum` deadlines before a time, and return their names by deadline and name."""
        taken: list[bytes] = []
        while len(taken) < maximum and (first := self.first())[0] < before_ms:
            self.discard(first[1])
            taken.append(first[1])
        return taken

    def any_after(self, now_ms: int) -> bool:
        """Return whether any deadline is later than a time."""
        deadline_ms, name = self._latest
        if deadline_ms <= now_ms or self.by_name.get(name) == deadline_ms:
            return deadline_ms > now_ms
        current = now_ms >> BUCKET_BITS
        newest = islice(reversed(self._by_bucket or {}), FEW)
        if any(number_of(bucket) > current for bucket in newest):  # usually, and without a second heap
            return True
        return self.latest_ms() > now_ms

    def passed(self, now_ms: int) -> tuple[int, int]:
        """Return how many deadlines are at or before a time, and the latest of them, or 0.

        The count is exact while few deadlines have passed. Otherwise it comes from the counts by bucket, and
        leaves out the current bucket. So a million expired fields do not delay a command.
        """
        divided = self._divide(now_ms)
        if divided is not None:
            passed, _ = divided
            by_name = self.by_name
            found = {name: deadline_ms for deadline_ms, name in passed if by_name.get(name) == deadline_ms}
            return len(found), max(found.values(), default=0)
        assert self._by_bucket is not None
        current = now_ms >> BUCKET_BITS
        buckets = range(self.from_ms >> BUCKET_BITS, current)
        past: Iterable[bytes] = map(hash_key, buckets)
        if len(buckets) >= len(self._by_bucket):  # then most buckets of the range are empty
            past = [bucket for bucket in self._by_bucket if number_of(bucket) < current]
        return sum([self._by_bucket.get(bucket, 0) for bucket in past]), (current << BUCKET_BITS) - 1


class _ForkedDeadlines(Deadlines):
    """Deadlines of a hash in a draft. The draft has one time, so a new deadline does not pass there."""

    __slots__ = ()

    def _put_in_order(self, position: Position) -> None:
        """Do nothing: the order belongs to the original."""

    def _tidy(self) -> None:
        """Do nothing: the order belongs to the original."""


class ExpiringHash(Hash):
    """Hash with deadlines for some of its fields.

    Its methods see expired fields, too. `Database.find` hides them from commands.
    """

    __slots__ = ("deadlines",)

    def __init__(self, *, indexed: bool = False) -> None:
        super().__init__(indexed=indexed)
        self.deadlines = Deadlines()

    @classmethod
    def sharing(cls, other: Hash) -> Self:
        """Return a hash that takes over the fields of `other`, which must not be used any more."""
        new = cls()
        new._table = other._table
        new._names = other._names
        new._values = other._values
        return new

    def encoding(self) -> bytes:
        """Return the encoding. Redis has one of its own for a listpack with deadlines."""
        return b"listpackex" if self._names is None and self.has_deadlines() else super().encoding()

    def copy(self) -> Self:
        new = super().copy()
        new.deadlines = Deadlines(dict(self.deadlines.by_name.items()))
        return new

    def fork(self) -> Any:
        new = super().fork()
        new.deadlines = self.deadlines.fork()
        return new

    @interruptible
    def pieces(self, maximum: int) -> Iterator[list[Any]]:
        """Yield the pairs as a `Hash` does, then (position, deadline) for each deadline, and their number.

        Without deadlines, the pieces are those of a `Hash`.
        """
        yield from super().pieces(maximum)
        deadlines = self.deadlines.by_name
        if not deadlines:
            return
        placed = (
            number
            for position, field in enumerate(self.fields())
            if field in deadlines
            for number in (position, deadlines[field])
        )
        count = 0
        while len(piece := list(islice(placed, maximum))) == maximum:
            count += maximum
            yield piece
        yield [*piece, (count + len(piece)) // 2]

    def _copy_for_pieces(self) -> Self:
        new = super()._copy_for_pieces()
        new.deadlines.by_name = self.deadlines.by_name.copy()
        return new

    @classmethod
    def from_pieces(cls, encoding: bytes, items: list[Any]) -> Self:
        end = len(items) - 1 - 2 * items[-1]
        new = super().from_pieces(encoding, items[:end])
        fields = new.fields()
        placed = zip(items[end:-1:2], items[end + 1 : -1 : 2], strict=True)
        new.deadlines = Deadlines({fields[position]: deadline_ms for position, deadline_ms in placed})
        return new

    def triples(self, maximum: int) -> Iterator[list[Any]]:
        """Yield lists of field, value, deadline or None, for at most `maximum` fields each.

        Unlike `pieces`, this lets fields expire between two lists, also in the hash that `add_triples` fills.
        """
        fields = self.fields()  # a copy, because the last field takes the position of an expired one
        for at in range(0, len(fields), maximum):
            items: list[Any] = []
            for field in fields[at : at + maximum]:
                if (value := self.get(field)) is not None:
                    items += field, value, self.deadline(field)
            yield items

    def add_triples(self, items: list[Any]) -> None:
        """Add items of `triples`. The encoding stays the same."""
        pairs = items[:]
        del pairs[2::3]
        self.extend(pairs)
        for field, deadline_ms in zip(items[::3], items[2::3], strict=True):
            if deadline_ms is not None:
                self.deadlines.set(field, deadline_ms)

    # -- deadlines

    def deadline(self, field: bytes) -> int | None:
        return self.deadlines.by_name.get(field)

    @interruptible
    def deadlines_by_field(self) -> dict[bytes, int]:
        by_name = self.deadlines.by_name
        return {field: by_name[field] for field in self.fields() if field in by_name}

    def has_deadlines(self) -> bool:
        return bool(self.deadlines.by_name)

    def lives_after(self, now_ms: int) -> bool:
        """Return whether any field has a later deadline or none."""
        return len(self.deadlines.by_name) < len(self._table) or self.deadlines.any_after(now_ms)

    # -- writing

    def set(self, field: bytes, value: bytes) -> bool:
        """Set a field without a deadline and return whether it is new. `change` keeps the deadline."""
        self.deadlines.discard(field)
        return self.change(field, value)

    def remove(self, field: bytes) -> bool:
        self.deadlines.discard(field)
        return super().remove(field)

    def expire(self, before_ms: int, maximum: int) -> int:
        """Remove up to `maximum` fields with a deadline before a time, and return their number."""
        fields = self.deadlines.take(before_ms, maximum)
        for field in fields:
            super().remove(field)
        return len(fields)


class LiveFields(ExpiringHash):
    """Hash as a command sees it, without its expired fields. Changes go to the stored hash.

    In a read, a method raises `ExpiryNotLogged` if its result depends on a field that is about to expire.
    """

    __slots__ = ("_is_dead", "_now_ms", "stored")

    def __init__(self, stored: ExpiringHash, is_dead: Callable[[int], bool], now_ms: int) -> None:
        """Create the view for a command at `now_ms`. `is_dead` returns whether a deadline has passed."""
        self.stored = stored
        self._is_dead = is_dead
        self._now_ms = now_ms
        self._look_again()

    def _look_again(self) -> None:
        """Refer to the tables of the stored hash again, because a write may have replaced them."""
        stored = self.stored
        self._table = stored._table
        self._names = stored._names
        self._values = stored._values
        self.deadlines = stored.deadlines

    def _lives(self, field: bytes) -> bool:
        deadline_ms = self.deadlines.by_name.get(field)
        return deadline_ms is None or not self._is_dead(deadline_ms)

    @interruptible
    def _live_pairs(self, pairs: Iterable[Pair]) -> Iterator[Pair]:
        return (pair for pair in pairs if self._lives(pair[0]))

    def copy(self) -> Any:
        """Return a hash that has the live fields only."""
        new = ExpiringHash.rebuilt(self.encoding(), self.pairs().items())
        new.deadlines = Deadlines(self.deadlines_by_field())
        return new

    def fork(self) -> LiveFields:
        """Return the same view of a fork."""
        return LiveFields(self.stored.fork(), self._is_dead, self._now_ms)

    def pieces(self, maximum: int) -> Iterator[list[Any]]:
        pieces: Iterator[list[Any]] = self.copy().pieces(maximum)
        return pieces

    def has_deadlines(self) -> bool:
        deadlines = self.deadlines
        if deadlines.any_after(self._now_ms):
            return True
        return bool(deadlines.by_name) and not self._is_dead(deadlines.latest_ms())

    def __len__(self) -> int:
        count, latest_ms = self.deadlines.passed(self._now_ms)
        # If the latest deadline has passed for the log, the others have, too. During a migration, none has.
        return super().__len__() - (count if count and self._is_dead(latest_ms) else 0)

    def __bool__(self) -> bool:
        if self.lives_after(self._now_ms):
            return True
        return bool(self._table) and not self._is_dead(self.deadlines.latest_ms())

    def __contains__(self, field: bytes) -> bool:
        return super().__contains__(field) and self._lives(field)

    def get(self, field: bytes) -> bytes | None:
        return super().get(field) if self._lives(field) else None

    @interruptible
    def pairs(self) -> dict[bytes, bytes]:
        return dict(self._live_pairs(super().pairs().items()))

    @interruptible
    def fields(self) -> list[bytes]:
        return list(self.pairs())

    @interruptible
    def values(self) -> list[bytes]:
        return list(self.pairs().values())

    @interruptible
    def scan(self, cursor: int, maximum: int) -> tuple[int, list[Pair]]:
        following, pairs = super().scan(cursor, maximum)
        return following, list(self._live_pairs(pairs))

    def random_pairs(self, count: int, rng: random.Random) -> Iterator[Pair]:
        return islice(self._live_pairs(super().random_pairs(sys.maxsize, rng)), count)

    def distinct_pairs(self, count: int, rng: random.Random) -> Iterator[Pair]:
        names, values, size = self._by_position()
        positions = range(size) if count >= size else random_sample(size, size, rng)
        return islice(self._live_pairs((names[position], values[position]) for position in positions), count)

    # -- writing

    def set(self, field: bytes, value: bytes) -> bool:
        if not self._lives(field):
            self.stored.remove(field)
        is_new = self.stored.set(field, value)
        self._look_again()
        return is_new

    def change(self, field: bytes, value: bytes) -> bool:
        if not self._lives(field):
            self.stored.remove(field)
        is_new = self.stored.change(field, value)
        self._look_again()
        return is_new

    def expect(self, words: list[bytes]) -> None:
        self.stored.expect(words)
        self._look_again()

    def remove(self, field: bytes) -> bool:
        return self._lives(field) and self.stored.remove(field)  # the purge reports expired fields
