"""Finds the documents that match a clause of a parsed query.

Sets of documents are bitmaps of document numbers. Each clause is evaluated only on `among`, the set of
documents that can still match. An AND evaluates its cheap clauses first, so that ranges, phrases and vector
distances are checked on as few documents as possible. No function modifies a set that it receives, but it may
return that same set.

An `Evaluator` works on one *layer*: either the node's index, or the small temporary index that holds a
query's uncommitted and expired keys (`view`).
"""

from collections.abc import Iterable, Iterator
from typing import Final

from pyroaring import BitMap

from ironkv.modules.search.state.columns import NumberColumn, PlaceColumn
from ironkv.modules.search.state.contents import IndexContents
from ironkv.modules.search.state.number_sets import set_of
from ironkv.modules.search.state.postings import Postings
from ironkv.modules.search.state.proximity import are_close
from ironkv.modules.search.state.query import (
    AllOf,
    AnyOf,
    Clause,
    Everything,
    HasKey,
    HasTerm,
    InCircle,
    InRange,
    InVectorRange,
    IsMissing,
    Negated,
    Preferred,
)
from ironkv.modules.search.state.term_selectors import TermPattern, TermSelector
from ironkv.modules.search.state.vectors import VectorRows

EXPANSIONS_KEPT_MAX: Final = 1_000_000
"""Maximum terms that a query caches for patterns such as `foo*`. Others are expanded at each use."""

_FIELD_GAP: Final = 1 << 32
"""Positions between the words of two fields."""
_COSTS: Final[dict[type[Clause], int]] = {
    HasKey: 0,
    HasTerm: 0,
    IsMissing: 0,
    InRange: 1,
    InCircle: 3,
    InVectorRange: 4,
}
"""Order in which an intersection evaluates its clauses."""
_COST_OF_OTHERS: Final = 2


class Evaluator:
    """Evaluates the clauses of one query on one layer."""

    __slots__ = ("_expansions", "_kept_terms", "contents", "visible")

    def __init__(self, contents: IndexContents, visible: BitMap) -> None:
        self.contents = contents
        self.visible = visible
        self._expansions: dict[tuple[TermSelector, int], list[bytes]] = {}
        """Terms by pattern and field. Matching and scoring each need them."""
        self._kept_terms = 0

    def store[Store](self, field: int, kind: type[Store]) -> Store:
        store = self.contents.stores[field]
        assert isinstance(store, kind)
        return store

    def matches(self, clause: Clause, among: BitMap) -> BitMap:
        """Return the documents of `among` that match a clause."""
        if not among:
            return among
        match clause:
            case HasTerm():
                return self.with_terms(clause.fields, clause.selectors, among)
            case AllOf():
                return self._all_of(clause, among)
            case AnyOf():
                found = BitMap()
                for each in clause.clauses:
                    found |= self.matches(each, among)
                return found
            case Everything() | Preferred():
                return among
            case Negated():
                return among - self.matches(clause.clause, among)
            case InRange():
                return self.store(clause.field, NumberColumn).between(clause.minimum, clause.maximum, among)
            case InCircle():
                return self.store(clause.field, PlaceColumn).near(clause.center, clause.radius_m, among)
            case InVectorRange():
                return self.store(clause.field, VectorRows).within(clause.vector, clause.radius, among)
            case IsMissing():
                return self.contents.missing[clause.field] & among
            case HasKey():
                number_of = self.contents.number_of
                return set_of(number_of[key] for key in clause.keys if key in number_of) & among
        return BitMap()

    def _all_of(self, clause: AllOf, among: BitMap) -> BitMap:
        for each in sorted(clause.clauses, key=_cost):
            among = self.matches(each, among)
        if clause.slop is None and not clause.in_order:
            return among
        return set_of(
            number
            for number, positions in self.positions(clause.clauses, among)
            if are_close(positions, clause.slop, clause.in_order)
        )

    # -- terms

    def with_terms(self, fields: Iterable[int], selectors: Iterable[TermSelector], among: BitMap) -> BitMap:
        """Return the documents of `among` in which any of the fields has a term of any of the selectors."""
        found = BitMap()
        for field in fields:
            postings = self.store(field, Postings)
            for selector in selectors:
                found |= postings.documents(self.terms(selector, field), among)
        return found

    def terms(self, selector: TermSelector, field: int) -> Iterable[bytes]:
        """Return the terms that a selector stands for in a field."""
        if not isinstance(selector, TermPattern):
            return selector.terms(self.store(field, Postings))
        terms = self._expansions.get((selector, field))
        if terms is None:
            terms = list(selector.terms(self.store(field, Postings)))
            if self._kept_terms < EXPANSIONS_KEPT_MAX:
                self._kept_terms += len(terms) + 20  # an entry takes as much memory as twenty terms
                self._expansions[selector, field] = terms
        return terms

    # -- positions

    def positions(
        self, clauses: Iterable[Clause], among: BitMap
    ) -> Iterator[tuple[int, Iterator[list[int]]]]:
        """Yield (document number, position lists) for each document in `among`, to check phrases and SLOP.

        There is one ascending list for each clause, with the positions of the clause's words in the document.
        For the clauses `red` and `car` and the text `red car red`, the lists are `[0, 2]` and `[1]`. A clause
        has no list if none of its words is in the document, as for a numeric range or an absent optional
        `~word`.
        """
        if among:
            finders = [_WordFinder(self.contents, words) for words in map(_words_in, clauses) if words]
            for number in among:
                yield number, filter(None, (finder.positions(number) for finder in finders))


class _WordFinder:
    """Finds the words of one clause in documents."""

    __slots__ = ("_contents", "_patterns", "_words")

    def __init__(self, contents: IndexContents, clauses: list[HasTerm]) -> None:
        self._contents = contents
        self._words: dict[int, set[bytes]] = {}
        self._patterns: dict[int, list[TermPattern]] = {}
        """By field. A pattern is tried on the words of each document, because it may stand for millions."""
        for clause in clauses:
            for field in clause.fields:
                words = self._words.setdefault(field, set())
                for selector in clause.selectors:
                    if isinstance(selector, TermPattern):
                        self._patterns.setdefault(field, []).append(selector)
                    else:
                        words.update(selector.terms(contents.text_postings[field]))

    def positions(self, number: int) -> list[int]:
        found: list[int] = []
        for field, words in self._words.items():
            postings = self._contents.text_postings[field]
            for pattern in self._patterns.get(field, ()):
                words = words.union(pattern.select(postings.sequence(number)))
            found += postings.positions(number, words, field * _FIELD_GAP)
        found.sort()
        return found


def _cost(clause: Clause) -> int:
    return _COSTS.get(type(clause), _COST_OF_OTHERS)


def _words_in(clause: Clause) -> list[HasTerm]:
    """Return the clauses for words within a clause, except those that are negated."""
    words = []
    pending = [clause]
    while pending:
        each = pending.pop()
        if isinstance(each, AllOf | AnyOf):
            pending += each.clauses
        elif isinstance(each, Preferred):
            pending.append(each.clause)
        elif isinstance(each, HasTerm) and each.is_text:
            words.append(each)
    return words
