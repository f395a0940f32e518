"""Expands a word, tag or pattern in a query to the indexed terms that it matches.

For example, the selector for `hel*` may select the terms `hello` and `help`. A pattern is always expanded
completely. Redis stops at 200 terms, and can therefore silently return an incomplete result.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct

from ironkv.modules.search.state.postings import Postings
from ironkv.modules.search.state.text import characters_of

_PATTERN_PIECES: Final = re.compile(rb"\\(.)|(\*+)|(\?)|(.)", re.DOTALL)
_ANY_CHARACTER: Final = rb"[^\x80-\xbf][\x80-\xbf]*+"
"""One character of UTF-8: its first byte, and those that continue it."""


class TermSelector(Struct, frozen=True):
    """A set of terms. All of them together count as one term for the score."""

    def terms(self, postings: Postings) -> Iterable[bytes]:
        """Return the selected terms, each once. The field need not have all of them."""
        raise NotImplementedError


class ExactTerm(TermSelector, frozen=True):
    term: bytes

    def terms(self, postings: Postings) -> Iterable[bytes]:
        return (self.term,)


class StemVariants(TermSelector, frozen=True):
    """The words that have a stem and differ from it."""

    stem: bytes

    def terms(self, postings: Postings) -> Iterable[bytes]:
        return postings.variants(self.stem)


class BareStem(TermSelector, frozen=True):
    """A stem as a word of its own, which lets `running` find `run`."""

    stem: bytes

    def terms(self, postings: Postings) -> Iterable[bytes]:
        return (self.stem,) if postings.is_stemmed else ()


class TermPattern(TermSelector, frozen=True):
    """A selector that must look through the terms of a field."""

    def terms(self, postings: Postings) -> Iterable[bytes]:
        return self.select(postings.terms(self.fixed_prefix()))

    def fixed_prefix(self) -> bytes:
        """Return the bytes with which all selected terms begin."""
        return b""

    def select(self, terms: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the terms that match."""
        raise NotImplementedError


class PrefixPattern(TermPattern, frozen=True):
    prefix: bytes

    def fixed_prefix(self) -> bytes:
        return self.prefix

    def select(self, terms: Iterable[bytes]) -> Iterator[bytes]:
        return (term for term in terms if term.startswith(self.prefix))


class SuffixPattern(TermPattern, frozen=True):
    suffix: bytes

    def select(self, terms: Iterable[bytes]) -> Iterator[bytes]:
        return (term for term in terms if term.endswith(self.suffix))


class InfixPattern(TermPattern, frozen=True):
    infix: bytes

    def select(self, terms: Iterable[bytes]) -> Iterator[bytes]:
        return (term for term in terms if self.infix in term)


class WildcardPattern(TermPattern, frozen=True):
    """A pattern in which `?` is any character, `*` is any text, and a backslash protects a character."""

    pattern: bytes

    def fixed_prefix(self) -> bytes:
        return re.split(rb"[*?\\]", self.pattern, maxsplit=1)[0]

    def select(self, terms: Iterable[bytes]) -> Iterator[bytes]:
        matches = re.compile(self._regex(), re.DOTALL).fullmatch
        return (term for term in terms if matches(term))

    def _regex(self) -> bytes:
        """Translate the wildcard pattern to a regular expression that cannot backtrack exponentially.

        For the text between two stars, the leftmost match is always sufficient, so each such piece becomes an
        atomic group. Without atomic groups, a pattern like `*a*a*a*a*b` would take exponential time in the
        number of stars.
        """
        pieces = [b""]
        for escaped, stars, question_mark, plain in _PATTERN_PIECES.findall(self.pattern):
            if stars:
                pieces.append(b"")
            elif question_mark:
                pieces[-1] += _ANY_CHARACTER
            else:
                pieces[-1] += re.escape(escaped or plain)
        if len(pieces) == 1:
            return pieces[0]
        middle = b"".join(b"(?>.*?%b)" % piece for piece in pieces[1:-1])
        return pieces[0] + middle + b".*" + pieces[-1]


class FuzzyPattern(TermPattern, frozen=True):
    """The words within a Levenshtein distance of a word."""

    word: bytes
    distance: int

    def select(self, terms: Iterable[bytes]) -> Iterator[bytes]:
        word = characters_of(self.word)
        # Each edit spoils at most one of these pieces, so a similar word contains one of them unchanged. That
        # test rules out nearly all words, at a hundredth of the cost of the distance.
        count = self.distance + 1
        pieces = [word[len(word) * at // count : len(word) * (at + 1) // count] for at in range(count)]
        has_a_piece = re.compile("|".join(map(re.escape, pieces))).search
        for term in terms:
            other = characters_of(term)
            is_plausible = abs(len(other) - len(word)) <= self.distance and has_a_piece(other)
            if is_plausible and _is_within(word, other, self.distance):
                yield term


def _is_within(one: str, other: str, edits: int) -> bool:
    """Return whether at most `edits` insertions, deletions and replacements turn one word into the other."""
    if edits == 0 or abs(len(one) - len(other)) > edits:
        return one == other
    common = 0
    for mine, theirs in zip(one, other, strict=False):
        if mine != theirs:
            break
        common += 1
    else:
        return True
    return (
        _is_within(one[common + 1 :], other[common + 1 :], edits - 1)
        or _is_within(one[common + 1 :], other[common:], edits - 1)
        or _is_within(one[common:], other[common + 1 :], edits - 1)
    )
