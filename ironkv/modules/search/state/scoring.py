"""Computes the relevance scores of a query's matches, with BM25STD or TFIDF.

A document's score is the sum of the contributions of the matching terms, each multiplied by the weights of
its enclosing clauses. As in Redis, a word's frequency is counted over all TEXT fields, even if the query
names only one field. Stemming turns one query word into up to three terms that are scored separately: the
word itself, its stem, and the set of all other forms with that stem. All words that match a pattern such as
`foo*` count as one term.

Frequencies and lengths are integers, and contributions are added in the order of the query. So a score is the
same to the last bit, however the node has numbered its documents, and whichever *layer* holds the document:
the node's index, or the query's temporary index (`view`).
"""

from array import array
from collections import Counter
from collections.abc import Collection, Sequence
from enum import StrEnum
from math import log
from typing import Final

import numpy as np
from pyroaring import BitMap

from ironkv.modules.search.state.contents import frequency_factor
from ironkv.modules.search.state.evaluation import Evaluator
from ironkv.modules.search.state.number_sets import Floats, as_array
from ironkv.modules.search.state.postings import Postings
from ironkv.modules.search.state.proximity import spread
from ironkv.modules.search.state.query import (
    AllOf,
    AnyOf,
    Clause,
    Everything,
    HasTerm,
    InCircle,
    InRange,
    Preferred,
)
from ironkv.modules.search.state.term_selectors import TermSelector
from ironkv.modules.search.state.view import IndexView

K1: Final = 1.2
"""BM25: how slowly further occurrences of a term lose their effect."""
B: Final = 0.75
"""BM25: how much the length of a document counts against it."""

_OCCURRENCES_AT_ONCE: Final = 1 << 16


class Scorer(StrEnum):
    BM25STD = "BM25STD"
    TFIDF = "TFIDF"


class Scoring:
    """Scores for one query. It knows all layers, because the rarity of a term depends on all of them."""

    def __init__(
        self, view: IndexView, evaluators: Sequence[Evaluator], root: Clause, scorer: Scorer
    ) -> None:
        self.view = view
        self.root = root
        self.scorer = scorer
        self._evaluators = evaluators
        self._rarities: dict[tuple[TermSelector, int | None], float] = {}

    @property
    def are_all_zero(self) -> bool:
        """Whether the index has no words at all. Redis then gives scores of 0 or NaN, and IronKV 0."""
        return not self.view.total_length

    def scores(self, evaluator: Evaluator, matches: BitMap) -> Floats:
        """Return the scores of some matches of the query, in the order of their numbers."""
        if self.are_all_zero or not matches:
            return np.zeros(len(matches))
        with np.errstate(all="ignore"):  # weights can be large enough to overflow
            return _ScoreSheet(self, evaluator, matches).scores()

    def rarity(self, clause: HasTerm, selector: TermSelector) -> float:
        """Return the inverse document frequency of a term that at least one document has."""
        term = selector, None if clause.is_text else clause.fields[0]
        if term not in self._rarities:
            having = 0
            for each in self._evaluators:
                having += len(each.with_terms(_counted_fields(each, clause), (selector,), each.visible))
            documents = len(self.view)
            if self.scorer is Scorer.BM25STD:
                self._rarities[term] = log(1 + (documents - having + 0.5) / (having + 0.5))
            else:  # the binary logarithm, rounded down
                self._rarities[term] = (1 + (documents + 1) // having).bit_length() - 1
        return self._rarities[term]


def _counted_fields(evaluator: Evaluator, clause: HasTerm) -> Collection[int]:
    return evaluator.contents.text_postings.keys() if clause.is_text else clause.fields


class _ScoreSheet:
    """Sums for some documents of one layer."""

    def __init__(self, scoring: Scoring, evaluator: Evaluator, documents: BitMap) -> None:
        self._scoring = scoring
        self._evaluator = evaluator
        self._documents = documents
        self._numbers = as_array(documents)
        self._sums = np.zeros(len(documents))

    def scores(self) -> Floats:
        scoring = self._scoring
        self._add(scoring.root, self._documents, 1.0, all_match=True)
        scores = self._sums * scoring.view.definition.score
        if scoring.scorer is Scorer.TFIDF:
            scores /= self._tfidf_divisors()
        scores[scores != scores] = 0.0
        return scores

    def _add(self, clause: Clause, among: BitMap, weight: float, *, all_match: bool) -> None:
        """Add a clause's score to each document in `among` that matches the clause.

        `all_match` is True if the caller already knows that all of them match.
        """
        weight *= clause.weight
        if not weight or not among:
            return
        match clause:
            case HasTerm():
                for selector in clause.selectors:
                    self._add_term(clause, selector, among, weight)
            case AllOf():
                matching = among if all_match else self._evaluator.matches(clause, among)
                for each in clause.clauses:
                    self._add(each, matching, weight, all_match=True)
            case AnyOf():
                for each in clause.clauses:
                    self._add(each, among, weight, all_match=False)
            case Preferred():
                self._add(clause.clause, among, weight, all_match=False)
            case Everything():
                self._contribute(among, 1.0, weight)
            case InRange() | InCircle() if self._scoring.scorer is Scorer.TFIDF:
                self._contribute(self._evaluator.matches(clause, among), 1.0, weight)

    def _add_term(self, clause: HasTerm, selector: TermSelector, among: BitMap, weight: float) -> None:
        having = self._evaluator.with_terms(clause.fields, (selector,), among)
        if having:
            frequencies = self._frequencies(selector, having) if clause.is_text else 1.0
            self._contribute(having, frequencies, weight * self._scoring.rarity(clause, selector))

    def _contribute(self, documents: BitMap, frequencies: Floats | float, factor: float) -> None:
        numbers = as_array(documents)
        if self._scoring.scorer is Scorer.BM25STD:
            view = self._scoring.view
            lengths = self._evaluator.contents.lengths.take(numbers)
            damping = lengths * (K1 * B * len(view) / view.total_length) + K1 * (1 - B)
            contributions: Floats | float = factor * (K1 + 1) * frequencies / (frequencies + damping)
        else:
            contributions = factor * frequencies
        if len(numbers) == len(self._numbers):
            self._sums += contributions
        else:
            self._sums[self._numbers.searchsorted(numbers)] += contributions

    def _frequencies(self, selector: TermSelector, documents: BitMap) -> Floats:
        """Return the weighted number of a selector's words in each document."""
        evaluator = self._evaluator
        numbers = as_array(documents)
        frequencies = np.zeros(len(numbers))
        # A pattern may stand for a million words. A call into numpy for each of them would take seconds.
        found = array("I")
        amounts = array("d")

        def add_found() -> None:
            np.add.at(frequencies, numbers.searchsorted(np.array(found, np.uint32)), np.array(amounts))
            del found[:]
            del amounts[:]

        for field in evaluator.contents.text_postings:
            factor = frequency_factor(evaluator.contents.definition.fields[field])
            postings = evaluator.store(field, Postings)
            for some, amount in postings.occurrences(evaluator.terms(selector, field), documents):
                found.extend(some)
                amounts.extend(array("d", (factor * amount,)) * len(some))
                if len(found) >= _OCCURRENCES_AT_ONCE:
                    add_found()
        add_found()
        return frequencies

    def _tfidf_divisors(self) -> Floats:
        """Return for each document the frequency of its most frequent term, times the spread of the words."""
        root = self._scoring.root
        clauses = root.clauses if isinstance(root, AllOf | AnyOf) else ()
        divisors = [
            self._highest_frequency(number) * spread(positions)
            for number, positions in self._evaluator.positions(clauses, self._documents)
        ]
        return np.array([divisor or np.inf for divisor in divisors], np.float64)

    def _highest_frequency(self, number: int) -> int:
        contents = self._evaluator.contents
        frequencies: Counter[bytes] = Counter()
        for field, postings in contents.text_postings.items():
            factor = frequency_factor(contents.definition.fields[field])
            if factor == 1:
                frequencies.update(postings.sequence(number))
            else:
                for word, count in Counter(postings.sequence(number)).items():
                    frequencies[word] += factor * count
        return max(frequencies.values(), default=0)
