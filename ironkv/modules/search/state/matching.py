"""Runs a parsed query, including KNN, and sorts the matching documents for the reply.

Ties are always broken by the key's name. So all nodes return the same order, although they number their
documents differently, and a client can page through a result across a failover.

A query runs on one or two *layers*: the node's index, and a temporary index for uncommitted and expired keys
(`view`). This file merges the matches of the layers.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

import numpy as np
from msgspec import Struct
from pyroaring import BitMap

from ironkv.modules.search.state.columns import NumberColumn
from ironkv.modules.search.state.evaluation import Evaluator
from ironkv.modules.search.state.loading import LoadedDocument
from ironkv.modules.search.state.number_sets import Floats, Numbers, as_array, as_set, set_of
from ironkv.modules.search.state.query import Query, YieldedDistance
from ironkv.modules.search.state.scoring import Scorer, Scoring
from ironkv.modules.search.state.vectors import VectorRows
from ironkv.modules.search.state.view import IndexView

SORTED_AT_ONCE: Final = 1 << 14
"""Items that one call of `sorted` handles. Such a call cannot be interrupted."""
_HITS_AT_ONCE: Final = 1 << 12


type _Ranked = tuple[bool, float | bytes, bytes]
"""A document's place in an order: whether it sorts behind the others, its value, and its key."""


class Hit(Struct, gc=False):
    """One document of a result."""

    key: bytes
    score: float
    distances: dict[bytes, float]
    """By the names that the query yields. A document outside of a range has no distance for that range."""


def first_in_order[Item: (bytes, float, tuple[Any, ...])](
    items: Iterable[Item], count: int, *, descending: bool = False
) -> list[Item]:
    """Return the first `count` items in ascending or descending order, in steps that can be interrupted."""
    remaining = iter(items)
    runs = []
    while run := list(islice(remaining, SORTED_AT_ONCE)):
        if 16 * count < len(run):
            runs.append((heapq.nlargest if descending else heapq.nsmallest)(count, run))
        else:
            runs.append(sorted(run, reverse=descending)[:count])
    if len(runs) == 1:
        return runs[0]
    return list(islice(heapq.merge(*runs, reverse=descending), count))


def matches(view: IndexView, query: Query, scorer: Scorer = Scorer.BM25STD) -> Matches:
    """Run a query. The result is valid as long as the view is."""
    return Matches(view, query, scorer)


class Matches:
    def __init__(self, view: IndexView, query: Query, scorer: Scorer) -> None:
        self._view = view
        self._query = query
        self._evaluators = list(map(Evaluator, view.layers, view.visible))
        self._scoring = Scoring(view, self._evaluators, query.root, scorer)
        self._found = {each: each.matches(query.root, each.visible) for each in self._evaluators}
        """Matching documents of each layer."""
        if query.nearest is not None:
            self._keep_nearest(query.distances[query.nearest.name], query.nearest.count)

    def __len__(self) -> int:
        return sum(map(len, self._found.values()))

    def _keep_nearest(self, distance: YieldedDistance, count: int) -> None:
        def ranked(evaluator: Evaluator, found: BitMap) -> Iterator[_Ranked]:
            rows = evaluator.store(distance.field, VectorRows)
            candidates = rows.candidates(distance.vector, count, found)
            return _ranked(evaluator, *rows.distances(distance.vector, candidates), count, descending=False)

        if count >= len(self):
            for evaluator, found in self._found.items():
                rows = evaluator.store(distance.field, VectorRows)
                self._found[evaluator] = rows.candidates(distance.vector, count, found)
        else:
            self._found = self._documents_of(self._first(ranked, count, descending=False))

    # -- orders. Each returns the keys of the first `count` matches.

    def by_key(self, count: int) -> list[bytes]:
        keys = [map(each.contents.keys.__getitem__, found) for each, found in self._found.items()]
        return first_in_order(chain.from_iterable(keys), count) if count else []

    def by_score(self, count: int) -> list[bytes]:
        """Return the keys with the highest scores. Equal scores are in ascending order of their keys."""
        if self._scoring.are_all_zero:
            return self.by_key(count)

        def ranked(evaluator: Evaluator, found: BitMap) -> Iterator[_Ranked]:
            scores = self._scoring.scores(evaluator, found)
            return _ranked(evaluator, as_array(found), -scores, count, descending=False)

        return self._first(ranked, count, descending=False)

    def by_field(self, field: int, count: int, *, descending: bool) -> list[bytes]:
        """Return keys in the order of a field. Documents without a value come last in both directions."""

        def ranked(evaluator: Evaluator, found: BitMap) -> Iterator[_Ranked]:
            store = evaluator.contents.stores.get(field)
            if not isinstance(store, NumberColumn):
                return self._ranked_by_text(evaluator, found, field, descending=descending)
            numbers = as_array(found)
            values = store.first_values(numbers)
            has_value = values == values
            return chain(
                _ranked(evaluator, numbers[has_value], values[has_value], count, descending=descending),
                _ranked_last(evaluator, numbers[~has_value].data, count, descending=descending),
            )

        return self._first(ranked, count, descending=descending)

    def by_distance(self, name: bytes, count: int, *, descending: bool) -> list[bytes]:
        """Return keys in the order of a distance that the query yields. Documents without it come last."""
        distance = self._query.distances[name]

        def ranked(evaluator: Evaluator, found: BitMap) -> Iterator[_Ranked]:
            candidates = found
            if not descending:  # a range may hold all documents, and exact distances are slow
                candidates = evaluator.store(distance.field, VectorRows).candidates(
                    distance.vector, count, found
                )
            numbers, values = _distances(evaluator, distance, candidates)
            yield from _ranked(evaluator, numbers, values, count, descending=descending)
            if len(numbers) < count:
                yield from _ranked_last(evaluator, found - as_set(numbers), count, descending=descending)

        return self._first(ranked, count, descending=descending)

    def _first(
        self, ranked: Callable[[Evaluator, BitMap], Iterator[_Ranked]], count: int, *, descending: bool
    ) -> list[bytes]:
        """Merge the layers. `ranked` yields at least the first `count` documents of one, in any order."""
        if not count:
            return []
        candidates = chain.from_iterable(ranked(each, found) for each, found in self._found.items() if found)
        return [key for _, _, key in first_in_order(candidates, count, descending=descending)]

    def _ranked_by_text(
        self, evaluator: Evaluator, found: BitMap, field: int, *, descending: bool
    ) -> Iterator[_Ranked]:
        definition = self._view.definition
        column = evaluator.contents.sort_texts.get(field)
        for number in found:
            key = evaluator.contents.keys[number]
            if column is not None:
                text: float | bytes | None = column.text(number)
            else:
                text = LoadedDocument(definition, self._view.read(key)).sort_value(definition.fields[field])
            if text is None:
                yield not descending, 0, key
            else:
                yield descending, text, key

    # -- hits

    def hits(self, with_scores: bool = False) -> Iterator[Hit]:
        """Yield all matches in the order of their keys, or for KNN in the order of their distances."""
        if self._query.nearest is not None:
            keys = self.by_distance(self._query.nearest.name, len(self), descending=False)
        else:
            keys = self.by_key(len(self))
        return self.hits_of(keys, with_scores)

    def hits_of(self, keys: list[bytes], with_scores: bool) -> Iterator[Hit]:
        """Yield the hit for each of some matching keys. Without `with_scores`, all scores are 0."""
        # Each hit has all distances, so a query that yields very many gets fewer hits at a time.
        step = 1 + _HITS_AT_ONCE // (1 + len(self._query.distances) // 16)
        for at in range(0, len(keys), step):
            hits = {key: Hit(key, 0.0, {}) for key in keys[at : at + step]}
            if with_scores or self._query.distances:
                for evaluator, documents in self._documents_of(hits).items():
                    self._complete(hits, evaluator, documents, with_scores)
            yield from hits.values()

    def _complete(
        self, hits: dict[bytes, Hit], evaluator: Evaluator, documents: BitMap, with_scores: bool
    ) -> None:
        keys = evaluator.contents.keys
        if with_scores:
            for number, score in zip(
                documents, self._scoring.scores(evaluator, documents).tolist(), strict=True
            ):
                hits[keys[number]].score = score
        for name, distance in self._query.distances.items():
            numbers, values = _distances(evaluator, distance, documents)
            for number, value in zip(numbers.tolist(), values.tolist(), strict=True):
                hits[keys[number]].distances[name] = value

    def _documents_of(self, keys: Iterable[bytes]) -> dict[Evaluator, BitMap]:
        """Return the matches of each layer that have one of the keys. `keys` is read once for each."""
        documents = {}
        for evaluator, found in self._found.items():
            number_of = evaluator.contents.number_of
            documents[evaluator] = set_of(number_of[key] for key in keys if key in number_of) & found
        return documents


def _distances(evaluator: Evaluator, distance: YieldedDistance, among: BitMap) -> tuple[Numbers, Floats]:
    """Return the documents of `among` that have a yielded distance, and those distances."""
    rows = evaluator.store(distance.field, VectorRows)
    numbers, values = rows.distances(distance.vector, among)
    if distance.radius is None:
        return numbers, values
    is_inside = values <= rows.rounded(distance.radius)
    return numbers[is_inside], values[is_inside]


def _ranked(
    evaluator: Evaluator, numbers: Numbers, values: Floats, count: int, *, descending: bool
) -> Iterator[_Ranked]:
    """Yield the `count` documents with the lowest or the highest values, in any order."""
    keys = evaluator.contents.keys
    if len(numbers) > count:
        at = len(numbers) - count if descending else count - 1
        border = float(np.partition(values, at)[at])
        is_better = values > border if descending else values < border
        tied = map(keys.__getitem__, numbers[values == border].data)
        numbers = numbers[is_better]
        values = values[is_better]
        for key in first_in_order(tied, count - len(numbers), descending=descending):
            yield descending, border, key
    # The view of an array's memory yields plain numbers one by one, where `tolist` would build all at once.
    for number, value in zip(numbers.data, values.data, strict=True):
        yield descending, value, keys[number]


def _ranked_last(
    evaluator: Evaluator, numbers: Iterable[int], count: int, *, descending: bool
) -> Iterator[_Ranked]:
    """Yield the first `count` of the documents that have no value to sort by."""
    for key in first_in_order(
        map(evaluator.contents.keys.__getitem__, numbers), count, descending=descending
    ):
        yield not descending, 0, key
