"""Splits text into words and finds their stems, in the same way for documents and for queries.

Words are lower-case UTF-8 bytes. Bytes that are not valid UTF-8 are kept unchanged.
"""

import re
import string
from collections.abc import Callable
from functools import cache
from typing import Final

import Stemmer

from ironkv.modules.search.state.indexes import IndexDefinition

DEFAULT_STOP_WORDS: Final = frozenset(
    b"a an and are as at be but by for if in into is it no not of on or such that the their then there these "
    b"they this to was will with".split()
)
"""Words that are not indexed unless FT.CREATE has STOPWORDS. The list is that of Redis."""

STEMMED_BYTES_MIN: Final = 4
"""Minimum length of a document's word for which a stem is recorded (MINSTEMLEN in Redis)."""
STEMMED_BYTES_MAX: Final = 128
"""Maximum length of a word that has a stem. Anything longer is not a word of a language."""

# Redis deletes line breaks and other control characters, and so joins the last word of a line to the first
# word of the next line. Here they separate words.
_SEPARATORS: Final = bytes(range(0x21)) + b"\x7f" + string.punctuation.encode().translate(None, b"_\\")
_SEPARATORS_TO_BLANKS: Final = bytes.maketrans(_SEPARATORS, b" " * len(_SEPARATORS))
_WORD_END: Final = b"A"
"""Stands for the separators in a text in which a blank may be part of a word. A folded text has no `A`."""
_SEPARATORS_TO_WORD_ENDS: Final = bytes.maketrans(_SEPARATORS + b"\\", _WORD_END * (len(_SEPARATORS) + 1))
_ESCAPE_IN_TEXT: Final = re.compile(rb"\\(.)", re.DOTALL)
_ESCAPE_IN_QUERY: Final = re.compile(rb"\\([\s!-/:-@\[-`{-~])")
_CAPITAL_SIGMA: Final = "\N{GREEK CAPITAL LETTER SIGMA}"
_SMALL_SIGMA: Final = "\N{GREEK SMALL LETTER SIGMA}"


def characters_of(text: bytes) -> str:
    """Decode a text so that each invalid byte becomes one character."""
    return text.decode("utf-8", "surrogateescape")


def fold(text: bytes) -> bytes:
    """Return a text in lower case."""
    if text.isascii():
        return text.lower()
    # Python chooses the form of a sigma by its position. A prefix would then differ from its word.
    lower = characters_of(text).replace(_CAPITAL_SIGMA, _SMALL_SIGMA).lower()
    return lower.encode("utf-8", "surrogateescape")


def unescape(text: bytes) -> bytes:
    """Remove each backslash that protects punctuation or white space in a query."""
    if b"\\" not in text:
        return text
    return b"".join(_ESCAPE_IN_QUERY.split(text))


def split_words(text: bytes, stop_words: frozenset[bytes]) -> list[bytes]:
    """Return the words of a text in their order, without the stop words.

    Words end at white space and at ASCII punctuation other than `_`. A backslash makes the next character
    part of the word.
    """
    text = fold(text)
    if b"\\" in text:
        words = _split_with_escapes(text)
    else:
        words = text.translate(_SEPARATORS_TO_BLANKS).split()
    return [word for word in words if word not in stop_words]


def _split_with_escapes(folded: bytes) -> list[bytes]:
    """Return the words of a folded text that has backslashes. A backslash at the very end is dropped."""
    marked = bytearray()
    start = 0
    for escape in _ESCAPE_IN_TEXT.finditer(folded):
        marked += folded[start : escape.start()].translate(_SEPARATORS_TO_WORD_ENDS)
        marked += escape[1]
        start = escape.end()
    marked += folded[start:].translate(_SEPARATORS_TO_WORD_ENDS)
    return [word for word in bytes(marked).split(_WORD_END) if word]


def stop_words_of(definition: IndexDefinition) -> frozenset[bytes]:
    if definition.stopwords is None:
        return DEFAULT_STOP_WORDS
    return frozenset(map(fold, definition.stopwords))


def has_stems(language: str) -> bool:
    """Return whether Snowball knows a language, whose name is in lower case."""
    return language in Stemmer.algorithms()


def stem_of(word: bytes, language: str) -> bytes:
    """Return the Snowball stem of a word, or the word itself if it has none."""
    if len(word) > STEMMED_BYTES_MAX:
        return word
    try:
        characters = word.decode()
    except UnicodeDecodeError:
        return word
    return _stemmer(language)(characters).encode() or word


@cache
def _stemmer(language: str) -> Callable[[str], str]:
    # The stemmer's own cache is turned off, because an index stems each word only once.
    stem_word: Callable[[str], str] = Stemmer.Stemmer(language, 0).stemWord
    return stem_word
