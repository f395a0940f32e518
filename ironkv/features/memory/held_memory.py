"""Held memory: estimates the old values that snapshots and comparisons of replicas keep alive.

Redis forks for a snapshot, so old values live in the child process and never count against `maxmemory`.
IronKV keeps them in the node's own process. For example, a client overwrites a value of 10 kB before the
snapshot has reached that key's slot. The process grows by 10 kB, although the data is no larger than before.

Before a slot changes, the snapshot *detaches* it: it makes a shallow copy (`storage.snapshots.capture`). The
copy shares all unchanged values with the keyspace, so its total size does not tell how much extra memory it
holds. Reference counts do. This module follows the references from the detached slots, and counts every
object that nothing else refers to. That works for every type of value, for a renamed key, and for an old
value that a snapshot and a comparison both hold. It also adds no work to writes.

Following all references would block the event loop for about half a second per million keys. So a large state
is sampled, with an error of about 1 %. Slots are grouped into size classes, and each class is sampled
separately. A plain random sample would miss the one huge bitmap among a million short strings.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from gc import get_referents
from itertools import chain, compress, islice, repeat
from math import ceil
from operator import le, length_hint, sub
from sys import getrefcount, getsizeof, maxsize
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct
from msgspec.structs import astuple

from ironkv.storage.snapshots.capture import SLOT_BYTES, HeldSlot, weight_of

if TYPE_CHECKING:
    from ironkv.state.keyspace.keyspace import Keyspace
    from ironkv.storage.snapshots.encoder import CaptureEncoder

SAMPLE_BYTES: Final = 512 << 10
"""Size of the sample of slots, as the sum of `HeldSlot.references`. Following these takes about 15 ms."""
SAMPLE_ITEMS: Final = 8_192
"""Size of a sample of list and dict items. Up to four times as many items are all visited."""
FEW_ITEMS: Final = 16
"""Length up to which a list or a dict is never sampled."""
SEARCHED_MAX: Final = 500_000
"""Number of items up to which all are scanned for unusually long ones before sampling, in about 50 ms."""
LONG_FACTOR: Final = 64
"""Multiple of the mean length from which an item is counted exactly. Only few items can be that long."""
ALIGNMENT: Final = 16
ALLOCATION_BYTES: Final = 12
"""Average bytes that an allocator adds to the size of an object, for alignment and headers."""

_OWN_REFERENCES: Final = next(map(getrefcount, {0: object()}.values()))
"""Reference count that `_Walk` itself causes for an object. It depends on the version of Python."""


class HeldMemory:
    """The estimator of held memory for one keyspace. Only the event loop may use it."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._flushed_weights: dict[int, int] = {}
        """Cached `HeldSlot.weight` of each slot of a flushed database, by the `id` of the slot's dict."""

    def estimate(self, encoders: Sequence[CaptureEncoder]) -> int:
        """Return the bytes that these encoders and all flushed databases hold in addition to the data."""
        # Two captures and a flushed database may hold the same old value, so they are sampled together.
        copies: defaultdict[int, list[HeldSlot]] = defaultdict(list)
        for identity, slot in chain(self._flushed(), *(each.capture.detached.items() for each in encoders)):
            copies[identity].append(slot)
        return _sampled_bytes(copies.values()) + sum(each.buffer_bytes for each in encoders)

    def _flushed(self) -> Iterator[tuple[int, HeldSlot]]:
        known = self._flushed_weights
        self._flushed_weights = {}
        for all_values, all_deadlines in self._keyspace.garbage.flushed:
            for values, deadlines in compress(zip(all_values, all_deadlines, strict=True), all_values):
                references = SLOT_BYTES + getsizeof(values)
                weight = known.get(id(values)) or weight_of(values, references)
                self._flushed_weights[id(values)] = weight
                yield id(values), HeldSlot(values, references, weight)
                if deadlines:
                    yield id(values), HeldSlot(deadlines, 0, 0)


def _sampled_bytes(slots: Iterable[list[HeldSlot]]) -> int:
    """Estimate the bytes that only these slots keep alive. Each item lists all held copies of one slot."""
    classes: defaultdict[int, list[list[HeldSlot]]] = defaultdict(list)
    for copies in slots:
        classes[copies[0].weight.bit_length()].append(copies)
    weights = [sum([copies[0].weight for copies in members]) for members in classes.values()]
    total = 0
    for members, weight in zip(classes.values(), weights, strict=True):
        # A class that has 10 % of the total weight gets 10 % of the sample.
        references = sum([copies[0].references for copies in members])
        stride = ceil(references * sum(weights) / (SAMPLE_BYTES * weight))
        sample = members[::stride]
        held = _Walk().bytes_of([slot.contents for copies in sample for slot in copies])
        total += held * weight // sum([copies[0].weight for copies in sample])
    return total


class _Walk:
    """A traversal of the object graph that enters an object only after it has seen every reference to it."""

    def __init__(self) -> None:
        self._seen: Counter[int] = Counter()
        """Number of references seen so far, by the `id` of the object that they refer to."""

    def bytes_of(self, objects: list[Any]) -> int:
        """Return the bytes of these objects, and of all objects to which only they refer."""
        total = 0
        while objects:
            total += sum(map(getsizeof, objects)) + ALLOCATION_BYTES * len(objects)
            objects, of_sampled = self._descend(objects)
            total += of_sampled
        return total

    def _descend(self, objects: list[Any]) -> tuple[list[Any], int]:
        """Return the objects that only `objects` refer to, and the estimated bytes of any sampled items."""
        found: list[Any] = []
        collections: list[Collection[Any]] = []
        for each in objects:
            if type(each) is bytes:
                continue
            if type(each) is dict and len(each) > FEW_ITEMS:
                collections += each.keys(), each.values()
            elif type(each) is list and len(each) > FEW_ITEMS:
                collections.append(each)
            elif isinstance(each, Struct):  # `get_referents` does not see into a Struct with gc=False
                found += astuple(each)
            else:
                found += get_referents(each)
        count = sum(map(len, collections))
        if count > 4 * SAMPLE_ITEMS:
            return self._unshared(found), self._bytes_of_items(collections, count)
        found += chain.from_iterable(collections)
        return self._unshared(found), 0

    def _bytes_of_items(self, collections: list[Collection[Any]], count: int) -> int:
        """Estimate `bytes_of` for the `count` items of lists and dicts."""
        # With an even stride, a list that alternates between fields and values would yield only one of the
        # two.
        stride = count // SAMPLE_ITEMS | 1
        long_from = maxsize
        if count <= SEARCHED_MAX:
            long_from = LONG_FACTOR * (1 + sum(map(length_hint, chain.from_iterable(collections))) // count)
        long: list[Any] = []
        sample: list[Any] = []
        for items in collections:
            # The start is arbitrary, but two copies of a collection must yield the same items. Otherwise only
            # one of the two references to an old value would be seen, and the value would seem to be in use.
            start = id(next(iter(items))) // ALIGNMENT % stride
            sample += [item for item in islice(items, start, None, stride) if length_hint(item) < long_from]
            if count <= SEARCHED_MAX:
                long += compress(items, map(long_from.__le__, map(length_hint, items)))
        return self.bytes_of(self._unshared(long)) + stride * self.bytes_of(self._unshared(sample))

    def _unshared(self, found: list[Any]) -> list[Any]:
        """Count the references in `found`, empty it, and return the objects that have no unseen ones."""
        identities = [*map(id, found)]
        self._seen.update(identities)
        distinct = dict(zip(identities, found, strict=True))
        found.clear()
        unseen = map(sub, map(getrefcount, distinct.values()), map(self._seen.__getitem__, distinct))
        is_unshared = [*map(le, unseen, repeat(_OWN_REFERENCES))]
        return [*compress(distinct.values(), is_unshared)]
