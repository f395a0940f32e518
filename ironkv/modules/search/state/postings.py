"""The inverted index of one TAG or TEXT field, which maps each term to the documents that contain it.

A *term* is a tag or a word. For each document, the index also stores the sequence of its terms, as references
to shared strings. The sequence is needed to remove a document, because the key's old value is gone by then.
Phrase queries use the sequence too, so the index needs no lists of word positions.
"""

import sys
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate, chain, compress, count
from typing import Final

from pyroaring import BitMap
from sortedcontainers import SortedList

from ironkv.modules.search.state.text import STEMMED_BYTES_MIN, stem_of
from ironkv.state.types.sparse_tables import shrink_if_sparse, table_bytes

VALUE_GAP: Final = 100
"""Positions between two values of a JSON array, so that no phrase spans them (MULTI_TEXT_SLOP in Redis)."""

NEXT_TERMS: Final = 100_000
"""New terms that the next documents may bring. One document has at most so many."""

FEW_VARIANTS: Final = 8
"""Words of one stem up to which they are kept in a tuple."""

_NUMBER_BITS: Final = 32
_NUMBER_MASK: Final = (1 << _NUMBER_BITS) - 1

# Bytes of memory, as measured with CPython 3.11. Each string adds its length.
_TERM_BYTES: Final = 50
_BITMAP_BYTES: Final = 260
_SHARED_TERM_BYTES: Final = 110 + _BITMAP_BYTES
_RECORD_BYTES: Final = 3
_TUPLE_BYTES: Final = 48
_VARIANT_BYTES: Final = 110


class _SharedTerm:
    """Documents of a term that occurs in more than one."""

    __slots__ = ("numbers", "repeats", "term")

    def __init__(self, term: bytes) -> None:
        self.term = term
        """The string to which the sequences of the documents refer."""
        self.numbers = BitMap()
        self.repeats: tuple[BitMap, ...] = ()
        """How often each document repeats the term, in binary: bitmap i holds bit i of all the counts.

        Most words occur only once in a document, and need no memory here. A query can add up the frequencies
        of many documents with a few operations on whole bitmaps.
        """


class Postings:
    """Terms of one field. This class serves a TAG field, and `TextPostings` extends it."""

    def __init__(self) -> None:
        self._by_term: dict[bytes, _SharedTerm | int] = {}
        """Documents of each term.

        Many terms, such as identifiers, occur in one document only, and a bitmap would triple their size.
        They have an integer: the document's number, with the count of repetitions above `_NUMBER_BITS`.
        """
        self._sorted_terms = SortedList()
        self._sequences: list[tuple[bytes, ...] | bytes] = []
        """Terms of each document, by number. A single term is stored without a tuple."""
        self._counted_bytes = 0
        self.record_count = 0
        """Number of pairs of a term and a document."""

    def __len__(self) -> int:
        return len(self._by_term)

    @property
    def size_bytes(self) -> int:
        containers = table_bytes(self._by_term) + sys.getsizeof(self._sequences)
        return containers + self._counted_bytes + _RECORD_BYTES * self.record_count

    @property
    def growth_bytes(self) -> int:
        """Bytes that resizing the dict of terms will allocate, or 0 if no resize is near.

        A resize is near if `NEXT_TERMS` more terms would trigger it. The capacity of a CPython dict is a
        power of two, and doubles when the dict is two thirds full.
        """
        places_now = 3 * len(self) // 2
        places_soon = 3 * (len(self) + NEXT_TERMS) // 2
        if places_soon.bit_length() == places_now.bit_length():
            return 0
        return 2 * sys.getsizeof(self._by_term)

    # -- reading

    def terms(self, prefix: bytes = b"") -> Iterator[bytes]:
        """Yield the terms that begin with `prefix`, in ascending order."""
        for term in self._sorted_terms.irange(prefix):
            if not term.startswith(prefix):
                return
            yield term

    def variants(self, stem: bytes) -> Collection[bytes]:
        """Return the words that have this stem and differ from it. Tags have no stems."""
        return ()

    @property
    def is_stemmed(self) -> bool:
        return False

    def documents(self, terms: Iterable[bytes], among: BitMap) -> BitMap:
        """Return the documents of `among` that have any of the terms."""
        found = BitMap()
        for term in terms:
            posting = self._by_term.get(term)
            if isinstance(posting, _SharedTerm):
                found |= posting.numbers & among
            elif posting is not None and posting & _NUMBER_MASK in among:
                found.add(posting & _NUMBER_MASK)
        return found

    def occurrences(self, terms: Iterable[bytes], among: BitMap) -> Iterator[tuple[Sequence[int], int]]:
        """Yield pairs (document numbers, count) that add up to how often `terms` occur in each document.

        Only the documents in `among` are included. For example, `([4, 7], 1)` and `([7], 2)` mean that the
        terms occur once in document 4, and three times in document 7.
        """
        for term in terms:
            posting = self._by_term.get(term)
            if isinstance(posting, _SharedTerm):
                yield (posting.numbers & among).to_array(), 1
                for bit, numbers in enumerate(posting.repeats):
                    yield (numbers & among).to_array(), 1 << bit
            elif posting is not None and posting & _NUMBER_MASK in among:
                yield (posting & _NUMBER_MASK,), 1 + (posting >> _NUMBER_BITS)

    def sequence(self, number: int) -> tuple[bytes, ...]:
        """Return the terms of a document in their order."""
        stored = self._sequences[number]
        if isinstance(stored, bytes):
            return (stored,)
        return stored

    def described(self, number: int) -> object:
        """Return a document's terms with the frequencies that the inverted index has for them."""
        only = BitMap((number,))
        return [
            (term, sum(len(numbers) * amount for numbers, amount in self.occurrences((term,), only)))
            for term in self.sequence(number)
        ]

    # -- writing

    def grow(self, capacity: int) -> None:
        self._sequences = self._sequences + [()] * (capacity - len(self._sequences))

    def add(self, number: int, terms: list[bytes]) -> None:
        """Add a document that the field does not have yet."""
        if len(terms) == 1:
            self._sequences[number] = self._add_record(terms[0], number, 0)
            self.record_count += 1
        elif terms:
            stored = {}
            for term, frequency in Counter(terms).items():
                posting = self._by_term.get(term)
                if frequency == 1 and type(posting) is _SharedTerm:  # true for most words of a text
                    posting.numbers.add(number)
                    stored[term] = posting.term
                else:
                    stored[term] = self._add_record(term, number, frequency - 1)
            self._sequences[number] = tuple(map(stored.__getitem__, terms))
            self._counted_bytes += _TUPLE_BYTES + 8 * len(terms)
            self.record_count += len(stored)

    def remove(self, number: int) -> None:
        terms = self.sequence(number)
        if len(terms) > 1:
            self._counted_bytes -= _TUPLE_BYTES + 8 * len(terms)
        for term in dict.fromkeys(terms):
            self._remove_record(term, number)
        self._sequences[number] = ()

    def _add_record(self, term: bytes, number: int, repeats: int) -> bytes:
        """Record that a document has a term, and return the string that its sequence should refer to."""
        posting = self._by_term.get(term)
        if posting is None:
            # Without repetitions, this shares the integer that the contents have for the key.
            self._by_term[term] = number | repeats << _NUMBER_BITS if repeats else number
            self._on_new_term(term)
            return term
        if isinstance(posting, int):
            posting = self._share(term, posting)
        posting.numbers.add(number)
        if repeats:
            self._add_repeats(posting, number, repeats)
        return posting.term

    def _share(self, term: bytes, single: int) -> _SharedTerm:
        posting = self._by_term[term] = _SharedTerm(term)
        posting.numbers.add(single & _NUMBER_MASK)
        self._add_repeats(posting, single & _NUMBER_MASK, single >> _NUMBER_BITS)
        self._counted_bytes += _SHARED_TERM_BYTES + len(term)
        return posting

    def _unshare(self, term: bytes, posting: _SharedTerm) -> None:
        """Store the last document of a term as an integer again, so that overwrites take no memory."""
        number = posting.numbers.min()
        repeats = sum(1 << bit for bit, numbers in enumerate(posting.repeats) if numbers)
        self._by_term[term] = number | repeats << _NUMBER_BITS
        self._counted_bytes -= _SHARED_TERM_BYTES + len(term) + _BITMAP_BYTES * len(posting.repeats)

    def _add_repeats(self, posting: _SharedTerm, number: int, repeats: int) -> None:
        while repeats >> len(posting.repeats):
            posting.repeats += (BitMap(),)
            self._counted_bytes += _BITMAP_BYTES
        for numbers in posting.repeats:
            if repeats & 1:
                numbers.add(number)
            repeats >>= 1

    def _remove_record(self, term: bytes, number: int) -> None:
        self.record_count -= 1
        posting = self._by_term[term]
        if isinstance(posting, _SharedTerm):
            posting.numbers.remove(number)
            for numbers in posting.repeats:
                numbers.discard(number)
            if len(posting.numbers) == 1:
                self._unshare(term, posting)
            return
        del self._by_term[term]
        shrink_if_sparse(self._by_term)
        self._on_term_gone(term)

    def _on_new_term(self, term: bytes) -> None:
        self._sorted_terms.add(term)
        self._counted_bytes += _TERM_BYTES + len(term)

    def _on_term_gone(self, term: bytes) -> None:
        self._sorted_terms.remove(term)
        self._counted_bytes -= _TERM_BYTES + len(term)


class TextPostings(Postings):
    """The inverted index of one TEXT field, with support for stemming and phrases.

    Redis indexes the stem of each word as an additional term. This class instead maps each stem to its words,
    such as `run` to `running` and `runs`, and a query takes the union of their documents. So a word is
    stemmed only when it first appears in the field, and not again for every document.
    """

    def __init__(self, language: str | None) -> None:
        """Create empty postings. Without a language, words have no stems."""
        super().__init__()
        self._language = language
        self._variants: dict[bytes, tuple[bytes, ...] | dict[bytes, None]] = {}
        """Words by their stem. A tuple is small, but each change copies it, so many words have a dict.

        Several stemmers remove accents, and so one document can have a hundred thousand words with one stem.
        """
        self._value_lengths: dict[int, tuple[int, ...]] = {}
        """Number of words in each value, for the documents that have several values."""

    @property
    def size_bytes(self) -> int:
        return super().size_bytes + table_bytes(self._variants, self._value_lengths)

    @property
    def is_stemmed(self) -> bool:
        return self._language is not None

    def variants(self, stem: bytes) -> Collection[bytes]:
        return self._variants.get(stem, ())

    def recorded_stem(self, word: bytes) -> bytes | None:
        """Return the stem of which a word is a variant, or None."""
        if self._language is None or len(word) < STEMMED_BYTES_MIN:
            return None
        stem = stem_of(word, self._language)
        return None if stem == word else stem

    def positions(self, number: int, words: set[bytes], first: int) -> list[int]:
        """Return the positions at which any of `words` occur in a document, counting from `first`."""
        lengths = self._value_lengths.get(number)
        positions: Iterable[int] = count(first)
        if lengths is not None:
            starts = accumulate((length + VALUE_GAP for length in lengths), initial=first)
            positions = chain.from_iterable(
                range(start, start + length) for start, length in zip(starts, lengths, strict=False)
            )
        return list(compress(positions, map(words.__contains__, self.sequence(number))))

    def described(self, number: int) -> object:
        stems = filter(None, map(self.recorded_stem, self.sequence(number)))
        variants = {stem: sorted(self.variants(stem)) for stem in stems}
        return super().described(number), variants, self._value_lengths.get(number)

    def add_values(self, number: int, values: list[list[bytes]]) -> None:
        """Add a document with the words of each of its values."""
        if len(values) == 1:
            self.add(number, values[0])
        elif values:
            self.add(number, list(chain.from_iterable(values)))
            self._value_lengths[number] = tuple(map(len, values))
            self._counted_bytes += _TUPLE_BYTES + 8 * len(values)

    def remove(self, number: int) -> None:
        super().remove(number)
        lengths = self._value_lengths.pop(number, None)
        if lengths is not None:
            self._counted_bytes -= _TUPLE_BYTES + 8 * len(lengths)

    def _on_new_term(self, term: bytes) -> None:
        super()._on_new_term(term)
        stem = self.recorded_stem(term)
        if stem is None:
            return
        words = self._variants.get(stem, ())
        if isinstance(words, dict):
            words[term] = None
        elif len(words) < FEW_VARIANTS:
            self._variants[stem] = (*words, term)
        else:
            self._variants[stem] = dict.fromkeys((*words, term))
        self._counted_bytes += _VARIANT_BYTES

    def _on_term_gone(self, term: bytes) -> None:
        super()._on_term_gone(term)
        stem = self.recorded_stem(term)
        if stem is None:
            return
        words = self._variants[stem]
        if len(words) == 1:
            del self._variants[stem]
            shrink_if_sparse(self._variants)
        elif isinstance(words, dict):
            del words[term]
        else:
            self._variants[stem] = tuple(word for word in words if word != term)
        self._counted_bytes -= _VARIANT_BYTES
