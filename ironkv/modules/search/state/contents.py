"""The data of one search index on one node: its documents, and a data structure for each field.

Each indexed key gets a small integer, its *document number*. Each field has a *store*, such as an inverted
index or a numeric column, that refers to documents by these numbers.

A node builds these contents from its own keys, and they are not replicated. The numbers depend on the order
in which the node indexed the keys, so no reply may depend on them.
"""

import sys
from collections.abc import Iterator
from functools import cache
from typing import Final, NamedTuple

import numpy as np
from pyroaring import BitMap
from sortedcontainers import SortedList

from ironkv.errors import CommandError
from ironkv.interruption import interruptible
from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.effort import Effort, opened_max_for
from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.search.state.columns import NumberColumn, PlaceColumn, TextColumn
from ironkv.modules.search.state.extraction import BadValue, Extractor, FieldValues
from ironkv.modules.search.state.extraction_timer import ExtractionTimer
from ironkv.modules.search.state.indexes import FieldType, IndexDefinition, IndexField
from ironkv.modules.search.state.loading import LoadedDocument
from ironkv.modules.search.state.number_sets import Floats, grown
from ironkv.modules.search.state.postings import Postings, TextPostings
from ironkv.modules.search.state.vectors import VectorRows
from ironkv.state.types.field_expiry import NEVER
from ironkv.state.types.sparse_tables import shrink_if_sparse, table_bytes
from ironkv.state.types.values import Value

type FieldStore = Postings | NumberColumn | PlaceColumn | VectorRows

WEIGHT_MAX: Final = 1 << 20
"""Largest effective WEIGHT of a TEXT field. Below it, all sums of frequencies are exact in a double."""

PATHS_NS_MAX: Final = 500_000_000
"""Maximum estimated work of the JSON paths for indexing one document."""
PATHS_BYTES_MAX: Final = 64 << 20
"""Maximum memory of their matches."""

NEXT_DOCUMENTS: Final = 5_000
"""New documents that may be indexed before the free memory is checked again."""

_FIRST_CAPACITY: Final = 16
_NUMBER_BYTES: Final = 16
"""Most memory that a store takes for an unused number. A GEO field has two doubles."""
_DEADLINE_BYTES: Final = 100
_KEY_BYTES: Final = 72
"""Memory of a key's string and of its number, without the key's length."""
_FAILURE_BYTES: Final = 100


def frequency_factor(field: IndexField) -> int:
    """Return how often one word of a field counts. Redis rounds WEIGHT down, but not below 1."""
    return int(min(max(field.weight, 1), WEIGHT_MAX))


def _has_sort_text(field: IndexField) -> bool:
    return field.sortable and field.type is not FieldType.NUMERIC


class FailureHistory(NamedTuple):
    """How often keys were left out, with the last of these keys and its reason."""

    times: int
    key: bytes
    reason: str


class IndexContents:
    """The indexed documents of one definition. A query reads the public attributes, and changes none."""

    def __init__(self, definition: IndexDefinition) -> None:
        self.definition = definition
        self.failures: dict[bytes, str] = {}
        """Keys that are left out now, each with the reason."""
        self.failure_history: dict[int | None, FailureHistory] = {}
        """By the position of the field at fault, and under None for the whole index."""
        self._failure_bytes = 0
        self._deadlines: dict[bytes, int] = {}
        """For each key that expires or has expiring fields: the time in ms at which it must be read again."""
        self._by_deadline = SortedList()
        """The same, as pairs of the time and the key."""
        self._extractor = Extractor(definition)
        self._timer = ExtractionTimer()
        self._compile = cache(compile_path)
        """Compiles each path of the definition once, for the first document."""
        self._sorted_fields = [field for field in definition.fields if _has_sort_text(field)]
        self._begin_empty()

    def _begin_empty(self) -> None:
        fields = self.definition.fields
        self.numbers = BitMap()
        """Numbers of all documents."""
        self.number_of: dict[bytes, int] = {}
        self.keys: list[bytes] = []
        """Key of each number. The length of this list is the capacity of all stores."""
        self._free_numbers = BitMap()
        self._key_bytes = 0
        self.lengths: Floats = np.empty(0)
        """Number of words of each document, weighted by their fields."""
        self.total_length = 0
        self.stores: dict[int, FieldStore] = {}
        """By the position of the field. Of the fields with NOINDEX, only those for numbers have a store."""
        self.sort_texts: dict[int, TextColumn] = {}
        """By the position of the field, for SORTABLE fields other than NUMERIC."""
        self.missing: dict[int, BitMap] = {}
        """Documents that lack a field, for the fields with INDEXMISSING."""
        self.text_postings: dict[int, TextPostings] = {}
        """The stores of the TEXT fields."""
        for position, field in enumerate(fields):
            if not field.no_index or field.type is FieldType.NUMERIC:
                store = self.stores[position] = self._new_store(field)
                if isinstance(store, TextPostings):
                    self.text_postings[position] = store
            if _has_sort_text(field):
                self.sort_texts[position] = TextColumn()
            if field.index_missing:
                self.missing[position] = BitMap()

    def _new_store(self, field: IndexField) -> FieldStore:
        if field.vector is not None:
            return VectorRows(field.vector)
        if field.type is FieldType.TEXT:
            return TextPostings(None if field.no_stem else self.definition.language)
        if field.type is FieldType.NUMERIC:
            return NumberColumn()
        if field.type is FieldType.GEO:
            return PlaceColumn()
        return Postings()

    # -- reading

    def __len__(self) -> int:
        return len(self.number_of)

    def __contains__(self, key: bytes) -> bool:
        return key in self.number_of

    def deadline(self, key: bytes) -> int:
        """Return the deadline of a key in ms, or NEVER."""
        return self._deadlines.get(key, NEVER)

    @interruptible
    def due(self, now_ms: int) -> list[bytes]:
        """Return the keys whose deadlines are at or before a time."""
        if not self._deadlines:
            return []
        return [key for _, key in self._by_deadline.irange(maximum=(now_ms + 1,))]

    def count_due(self, now_ms: int) -> int:
        """Return the number of the keys of `due`, without visiting them."""
        count: int = self._by_deadline.bisect_left((now_ms + 1,))
        return count

    def first_due(self, now_ms: int) -> bytes | None:
        """Return one of the keys of `due`, or None."""
        if not self._deadlines:
            return None
        deadline_ms, key = self._by_deadline[0]
        return key if deadline_ms <= now_ms else None

    @property
    def size_bytes(self) -> int:
        """Memory of the contents. The time to compute it depends only on the number of fields."""
        containers = table_bytes(self.failures, self._deadlines)
        entries = self.key_table_bytes + self._failure_bytes + _DEADLINE_BYTES * len(self._deadlines)
        stores = sum(store.size_bytes for store in self._all_stores())
        return containers + entries + stores + self.lengths.nbytes

    @property
    def growth_bytes(self) -> int:
        """Bytes that one of the next documents may allocate in one go, to resize dicts and arrays."""
        size = sum(store.growth_bytes for store in self.stores.values() if isinstance(store, Postings))
        if len(self._free_numbers) < NEXT_DOCUMENTS:
            stores = 1 + len(self.stores) + len(self.sort_texts)
            size += _NUMBER_BYTES * stores * self._next_numbers
        return size

    @property
    def _next_numbers(self) -> int:
        """Numbers that `_grow` adds."""
        return len(self.keys) // 4 + _FIRST_CAPACITY

    @property
    def vector_bytes(self) -> int:
        """The part of `size_bytes` that VECTOR fields take."""
        return sum(store.size_bytes for store in self.stores.values() if isinstance(store, VectorRows))

    @property
    def postings_bytes(self) -> int:
        """The part of `size_bytes` that TEXT and TAG fields take."""
        return sum(store.size_bytes for store in self.stores.values() if isinstance(store, Postings))

    @property
    def sort_text_bytes(self) -> int:
        """The part of `size_bytes` that the texts of SORTABLE fields take."""
        return sum(column.size_bytes for column in self.sort_texts.values())

    @property
    def key_table_bytes(self) -> int:
        """The part of `size_bytes` that the keys and their numbers take."""
        return table_bytes(self.number_of) + sys.getsizeof(self.keys) + self._key_bytes

    @property
    def term_count(self) -> int:
        """Number of different words, counted for each TEXT field."""
        return sum(map(len, self.text_postings.values()))

    @property
    def record_count(self) -> int:
        """Number of pairs of a document and one of its words or tags."""
        return sum(store.record_count for store in self.stores.values() if isinstance(store, Postings))

    def described(self) -> dict[str, object]:
        """Return the contents as plain values without document numbers, so that tests can compare indexes."""
        documents = {
            key: (
                [store.described(number) for store in self._all_stores()],
                [number in missing for missing in self.missing.values()],
                float(self.lengths[number]),
            )
            for key, number in self.number_of.items()
        }
        return {
            "documents": documents,
            "keys": sorted(self.keys[number] for number in self.numbers),
            "terms": [list(store.terms()) for store in self.stores.values() if isinstance(store, Postings)],
            "totals": (self.total_length, self.record_count),
            "failures": dict(self.failures),
            "deadlines": list(self._by_deadline),
        }

    def _all_stores(self) -> Iterator[FieldStore | TextColumn]:
        yield from self.stores.values()
        yield from self.sort_texts.values()

    # -- writing

    def put(self, key: bytes, value: Value, deadline_ms: int = NEVER) -> None:
        """Add a document to the index, or replace its previous version.

        `value` must have the index's type (hash or JSON). If a field has an invalid value, the key is not
        indexed, and is recorded in `failures` instead. `deadline_ms` is the next time at which the key or one
        of its fields expires, and at which the key must therefore be read again.

        Raises ExtractionOverrun if the document takes too much CPU time. The key is then not in the index.
        """
        self._forget(key)
        self.set_deadline(key, deadline_ms)
        effort = None
        if type(value) is JsonDocument:
            effort = Effort(PATHS_NS_MAX, PATHS_BYTES_MAX, opened_max_for(value.size))
        document = LoadedDocument(self.definition, value, effort=effort, compile_=self._compile)
        try:
            extracted, sort_texts = self._timer.run(self._extract, document)
        except (BadValue, CommandError) as error:
            self._record_failure(key, str(error), error.position if isinstance(error, BadValue) else None)
            return
        number = self._new_number(key)
        for position, store in self.stores.items():
            values = extracted[position]
            if values and type(store) is not TextPostings:
                store.add(number, values)
        if self.text_postings:
            self._add_text(number, extracted)
        if sort_texts:
            for column, text in zip(self.sort_texts.values(), sort_texts, strict=True):
                if isinstance(text, bytes):
                    column.add(number, text)
        for position, missing in self.missing.items():
            if extracted[position] is None:
                missing.add(number)

    def _extract(self, document: LoadedDocument) -> tuple[list[FieldValues | None], list[object]]:
        """Return the values of each field, and those for sorting. This changes nothing in the contents."""
        return self._extractor.extract(document), list(map(document.sort_value, self._sorted_fields))

    def remove(self, key: bytes) -> None:
        """Remove a key, if the index has it or has left it out."""
        self._forget(key)
        self.set_deadline(key, NEVER)
        if not self.number_of and len(self.keys) > _FIRST_CAPACITY:
            self._begin_empty()  # columns and dicts never shrink otherwise

    def set_deadline(self, key: bytes, deadline_ms: int) -> None:
        """Change the deadline that `put` was given, without indexing the key again."""
        before = self._deadlines.get(key, NEVER)
        if deadline_ms == before:
            return
        if before != NEVER:
            self._by_deadline.remove((before, key))
            del self._deadlines[key]
        if deadline_ms != NEVER:
            self._by_deadline.add((deadline_ms, key))
            self._deadlines[key] = deadline_ms

    def _add_text(self, number: int, extracted: list[FieldValues | None]) -> None:
        length = 0
        for position, postings in self.text_postings.items():
            values = extracted[position]
            if values:
                postings.add_values(number, values)
                length += frequency_factor(self.definition.fields[position]) * sum(map(len, values))
        self.lengths[number] = length
        self.total_length += length

    def _new_number(self, key: bytes) -> int:
        if not self._free_numbers:
            self._grow()
        number = self._free_numbers.min()  # low numbers keep the sets dense
        self._free_numbers.remove(number)
        self.numbers.add(number)
        self.number_of[key] = number
        self.keys[number] = key
        self._key_bytes += _KEY_BYTES + len(key)
        return number

    def _grow(self) -> None:
        before = len(self.keys)
        capacity = before + self._next_numbers
        self.keys = self.keys + [b""] * (capacity - before)
        self.lengths = grown(self.lengths, capacity, 0)
        for store in self._all_stores():
            store.grow(capacity)
        self._free_numbers.add_range(before, capacity)

    def _forget(self, key: bytes) -> None:
        if key in self.failures:
            self._failure_bytes -= _FAILURE_BYTES + len(key) + len(self.failures.pop(key))
        number = self.number_of.pop(key, None)
        if number is None:
            return
        shrink_if_sparse(self.number_of)
        for store in self._all_stores():
            store.remove(number)
        for missing in self.missing.values():
            missing.discard(number)
        self.total_length -= int(self.lengths[number])
        self.keys[number] = b""
        self._key_bytes -= _KEY_BYTES + len(key)
        self.numbers.remove(number)
        self._free_numbers.add(number)

    def _record_failure(self, key: bytes, reason: str, position: int | None) -> None:
        self.failures[key] = reason
        for subject in {None, position}:
            earlier = self.failure_history.get(subject)
            times = 1 if earlier is None else earlier.times + 1
            self.failure_history[subject] = FailureHistory(times, key, reason)
        self._failure_bytes += _FAILURE_BYTES + len(key) + len(reason)
