"""Frees large deleted values incrementally, like the lazy freeing of Redis.

Python frees an object with all its contents when the last reference is dropped. For a hash of a million
fields, that blocks the event loop, and on all nodes at the same time, because they all apply the same UNLINK.
A thread would not help, because it would hold the GIL for just as long. So `Garbage` keeps such an object,
and empties its lists and dicts in *slices* of a few thousand items.

Invariant
    G1  An object is emptied only if `Garbage` holds the only reference to it.

A deleted value may still be in use. For example, a script's copy-on-write copy may share the value's lists. A
reply or a move to another shard may still be reading the value. And an old JSON document may share contents
with the document that has replaced it. A hand-written list of all such cases would be incomplete one day, and
data would be lost. So `Garbage` checks Python's reference count, for the value and again for each object in
it. If an object is shared, `Garbage` only drops its own reference, and Python frees the object as usual after
its last use.

Nothing here is replicated. Each node frees memory at its own pace, or immediately.
"""

from collections import OrderedDict
from collections.abc import Iterable
from gc import get_referents
from itertools import chain, repeat
from sys import getrefcount
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import astuple

from ironkv.state.keyspace.counters import KeyspaceCounters
from ironkv.state.types.packing import PackedValue
from ironkv.state.types.value_types import type_of
from ironkv.state.types.values import Value

LARGE_ELEMENTS: Final = 1_000
"""Number of elements from which a value, or the dict of a flushed slot, is freed in slices."""
SLICE_ITEMS: Final = 6_000
"""Items of lists, dicts and sets that one slice frees: about a millisecond."""
TAKEN_ITEMS: Final = 2_000
"""Maximum entries that are taken out of one list, dict or set at a time."""
OBJECT_ITEMS: Final = 10
"""Number of items that take as long to free as it takes to open one object."""
SLOT_KEY_BYTES: Final = 200
"""Assumed memory of each key in the dict of a flushed slot."""

_FLAT: Final = frozenset({bytes, PackedValue, int, float, str, bool, type(None)})
"""Types whose objects are freed in constant time, because they contain few other objects or none."""


def _references_to_last(objects: list[Any]) -> int:
    return getrefcount(objects[-1])


_UNSHARED: Final = _references_to_last([object()])
"""Reference count of an object that only its list holds. It depends on the version of Python."""


class _Heap(Struct):
    """What is left of one discarded object."""

    objects: list[Any]
    """A stack: at first the object itself, then the objects that were found in it."""
    size: int
    """Estimated bytes of the whole object."""
    is_counted: bool
    """Whether INFO counts it as an object."""
    is_opened: bool = False

    @property
    def is_in_use(self) -> bool:
        return not self.is_opened and _references_to_last(self.objects) > _UNSHARED


class Garbage:
    """The discarded objects of one keyspace, oldest first. Only the event loop may use it."""

    __slots__ = ("_bytes", "_counters", "allowance", "flushed", "heaps")

    def __init__(self, counters: KeyspaceCounters) -> None:
        self._counters = counters
        self.allowance = 0
        """Maximum bytes that may wait. It stays 0 where nobody calls `free_some`, as on a draft."""
        self.heaps: OrderedDict[int, _Heap] = OrderedDict()
        """By a number that tells whether an object is here already: its `id`, until it is opened."""
        self._bytes = 0
        """Sum of the sizes of the heaps."""
        self.flushed: list[tuple[list[dict[bytes, Value]], list[dict[bytes, int] | None]]] = []
        """Values and deadlines of flushed databases, by slot. `Keyspace.sweep` frees them."""

    @property
    def is_pending(self) -> bool:
        """Whether anything has yet to be freed."""
        return bool(self.flushed or self.heaps)

    def allow(self, size: int) -> None:
        """Let up to `size` bytes wait from now on. The caller must then call `free_some` regularly."""
        self.allowance = size

    def add_value(self, value: Value, *, is_counted: bool = True) -> None:
        """Queue a deleted or overwritten value for incremental freeing, if the value is large.

        `is_counted` says whether INFO counts the value among the lazily freed objects.

        Do not call this for a value that is only moved to another key, as by RENAME. Measuring the value can
        be slow, for example for a stream with many consumer groups, and the cost estimates of such commands
        do not include that time.
        """
        may_wait = self.allowance and type(value) not in _FLAT
        if may_wait and type_of(value).elements_to_free(value) >= LARGE_ELEMENTS:
            self.add(value, value.size_bytes(), is_counted=is_counted)

    def add_slots(self, slots: Iterable[dict[bytes, Any] | None]) -> None:
        """Queue the large objects in the dicts of some hash slots, before the caller drops these dicts."""
        if not self.allowance:
            return
        for slot in filter(None, slots):
            if len(slot) >= LARGE_ELEMENTS:  # a hash tag can put any number of keys into one slot
                self.add(slot, SLOT_KEY_BYTES * len(slot))
            elif not _FLAT.issuperset(map(type, slot.values())):
                for value in slot.values():
                    self.add_value(value, is_counted=False)  # a flush counts its keys itself

    def add(self, discarded: object, size: int, *, is_counted: bool = False) -> None:
        """Queue the object `discarded`, of about `size` bytes, for incremental freeing.

        `is_counted` says whether INFO counts it among the lazily freed objects.

        If the queue would reach its limit of `self.allowance` bytes, the object is not queued, so Python
        frees it immediately. Without that limit, a log entry that copies and deletes a large value a hundred
        times would need memory for all hundred copies.
        """
        earlier = self.heaps.pop(id(discarded), None)  # two heaps would keep each other in use
        if earlier is not None:
            self._bytes -= earlier.size
        if self._bytes + size < self.allowance:
            self.heaps[id(discarded)] = _Heap([discarded], size, is_counted)
            self._bytes += size

    @property
    def pending_values(self) -> int:
        """Number of values of keys that are not completely freed yet."""
        return sum(heap.is_counted and not heap.is_in_use for heap in self.heaps.values())

    def free_some(self) -> None:
        """Free one slice."""
        left = SLICE_ITEMS
        while left > 0 and self.heaps:
            number, heap = next(iter(self.heaps.items()))
            if not heap.is_opened:
                left -= OBJECT_ITEMS
                self._open(number, heap)
                continue
            while left > 0 and heap.objects:
                left -= OBJECT_ITEMS + _free_part_of_last(heap.objects)
            if not heap.objects:
                del self.heaps[number]
                self._bytes -= heap.size
                self._counters.swept += heap.is_counted

    def free_all(self) -> None:
        """Free everything immediately."""
        self._counters.swept += self.pending_values
        self.heaps.clear()
        self._bytes = 0

    def _open(self, number: int, heap: _Heap) -> None:
        """Begin with the oldest heap, or drop it if its object is in use."""
        del self.heaps[number]
        if heap.is_in_use:
            self._bytes -= heap.size
            return
        heap.is_opened = True
        # The object will be gone before its contents, and a new object may then get the same `id`.
        self.heaps[id(heap)] = heap
        self.heaps.move_to_end(id(heap), last=False)


def _free_part_of_last(objects: list[Any]) -> int:
    """Do one step of freeing the object on top of the stack `objects`. Return how many items it handled.

    From a large list, dict or set, this removes `TAKEN_ITEMS` entries. Any other object is popped from the
    stack, which frees it. If the removed entries or the popped object contain further containers, those are
    pushed onto the stack, so that later steps free them.
    """
    if _references_to_last(objects) > _UNSHARED:  # G1
        objects.pop()
        return 0
    last = objects[-1]
    items: Any
    if isinstance(last, list) and len(last) > TAKEN_ITEMS:
        items = last[-TAKEN_ITEMS:]
        del last[-TAKEN_ITEMS:]
    elif isinstance(last, dict) and len(last) > TAKEN_ITEMS:
        # A subclass such as SortedDict has a much slower `popitem`, and need not stay consistent.
        items = [*chain.from_iterable(map(dict.popitem, repeat(last, TAKEN_ITEMS)))]
    elif isinstance(last, set) and len(last) > TAKEN_ITEMS:
        items = [*map(set.pop, repeat(last, TAKEN_ITEMS))]
    else:
        # The contents outlive the object, so dropping it frees nothing else. A Struct may be hidden from the
        # garbage collector, and then has no referents.
        items = astuple(last) if isinstance(last, Struct) else get_referents(last)
        objects.pop()
    if not _FLAT.issuperset(map(type, items)):
        objects += [item for item in items if type(item) not in _FLAT]
    return len(items)
