"""Extraction: what an index takes from a hash or a JSON document.

All values of a document are extracted before the index changes. So one bad value leaves the whole key out, as
in Redis, and nothing has to be undone. The reasons are Redis's texts, which FT.INFO shows.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeAlias

from ironkv.state.search.literals import is_on_earth, parse_number, shown
from ironkv.state.search.loading import LoadedDocument
from ironkv.state.search.text import fold, split_words
from ironkv.state.search.vectors import Vector, blob_size, vector_from_blob, vector_from_numbers
from ironkv.state.tables.indexes import FieldType, IndexField, VectorOptions
from ironkv.state.types.geohash import Place

# Indexing one document is one step, which every node takes, and takes again after each restart. These two
# limits keep that step below about half a second.
INDEXED_BYTES_MAX: Final = 2 << 20
"""Maximum bytes of all indexed values of one document."""
TERMS_MAX: Final = 100_000
"""Maximum number of different words and tags, and of elements of arrays, in one document."""

FieldValues: TypeAlias = list[Any]
"""What a field's store takes: tags, lists of words, numbers, places or vectors."""

_NUMBER_TYPES: Final = frozenset((int, float))
_TOO_MANY_BYTES: Final = f"The indexed values have more than {INDEXED_BYTES_MAX} bytes"
_TOO_MANY_TERMS: Final = f"The indexed values have more than {TERMS_MAX} different words, tags and elements"
_WRONG_JSON_TYPE: Final[dict[type, str]] = {
    str: "Invalid JSON type: String type can represent only TEXT, TAG, GEO or GEOMETRY field",
    int: "Invalid JSON type: Numeric type can represent only NUMERIC field",
    float: "Invalid JSON type: Numeric type can represent only NUMERIC field",
    bool: "Invalid JSON type: Boolean type can be represent only TAG field",
    dict: "Invalid JSON type: Object type can represent only GEOMETRY fields",
    list: "Invalid JSON type: an array within an array can represent only VECTOR field",
}


class BadValue(Exception):
    """A value cannot be indexed. The message says why."""


class Extraction:
    """Extracts the fields of one document, and adds up their sizes."""

    __slots__ = ("_bytes_left", "_document", "_stop_words", "_terms_left")

    def __init__(self, document: LoadedDocument, stop_words: frozenset[bytes]) -> None:
        self._document = document
        self._stop_words = stop_words
        self._bytes_left = INDEXED_BYTES_MAX
        self._terms_left = TERMS_MAX

    def values(self, field: IndexField) -> FieldValues | None:
        """Return the values of a field, or None if the document lacks the field. Raises BadValue.

        A JSON null is no value, but the field is not missing then.
        """
        found = self._document.select(field.identifier)
        if not found:
            return None
        if field.vector is not None:
            return self._vectors(field.vector, found)
        if type(found[0]) is list and len(found) == 1:
            found = found[0]
        if len(found) > 1:
            self._charge_terms(len(found))
        return _EXTRACTORS[field.type](self, field, found)

    def _tags(self, field: IndexField, found: list[Any]) -> list[bytes]:
        tags: list[bytes] = []
        for text in self._texts(found, takes_booleans=True):
            if not field.separator:
                tags.append(text)
            elif text.count(field.separator) < self._terms_left:
                tags += map(bytes.strip, text.split(field.separator))
            else:
                raise BadValue(_TOO_MANY_TERMS)
        if not field.case_sensitive:
            tags = list(map(fold, tags))
        if len(tags) > 1:
            tags = list(dict.fromkeys(tags))
            self._charge_terms(len(tags))
        if not field.index_empty and b"" in tags:
            tags.remove(b"")
        return tags

    def _words(self, field: IndexField, found: list[Any]) -> list[list[bytes]]:
        values = []
        for text in self._texts(found):
            if text:
                words = split_words(text, self._stop_words)
                self._charge_terms(len(set(words)))
                values.append(words)
            elif field.index_empty:
                values.append([b""])
        return values

    def _numbers(self, field: IndexField, found: list[Any]) -> list[float]:
        numbers = []
        for value in found:
            if type(value) is bytes:
                number = parse_number(value)
                if number is None:
                    raise BadValue(f"Invalid numeric value: '{shown(value)}'")
                numbers.append(number)
            elif type(value) in _NUMBER_TYPES:
                numbers.append(float(value))
            elif value is not None:
                raise BadValue(_WRONG_JSON_TYPE[type(value)])
        return numbers

    def _places(self, field: IndexField, found: list[Any]) -> list[Place]:
        places = []
        for text in self._texts(found):
            numbers = [parse_number(part) for part in text.replace(b",", b" ", 1).split(maxsplit=2)]
            if len(numbers) != 2 or numbers[0] is None or numbers[1] is None:
                raise BadValue(f"Invalid geo string: '{shown(text)}'")
            place = numbers[0], numbers[1]
            if not is_on_earth(place):
                raise BadValue(f"Invalid geo coordinates: {place[0]:g}, {place[1]:g}")
            places.append(place)
        return places

    def _vectors(self, options: VectorOptions, found: list[Any]) -> list[Vector]:
        first = found[0]
        if len(found) == 1 and type(first) is list and first and type(first[0]) is list:
            found = first
        self._charge_terms(5 * len(found))  # a vector takes as long as several words
        vectors = []
        for value in found:
            if value is not None:
                self._charge_bytes(4 * options.dimensions)
                vectors.append(_vector(value, options))
        return vectors

    def _texts(self, found: list[Any], *, takes_booleans: bool = False) -> list[bytes]:
        texts = []
        for value in found:
            if type(value) is str:
                value = value[: INDEXED_BYTES_MAX + 1].encode()
            elif type(value) is bool and takes_booleans:
                value = b"true" if value else b"false"
            elif value is None:
                continue
            elif type(value) is not bytes:
                raise BadValue(_WRONG_JSON_TYPE[type(value)])
            self._charge_bytes(len(value))
            texts.append(value)
        return texts

    def _charge_bytes(self, size: int) -> None:
        self._bytes_left -= size
        if self._bytes_left < 0:
            raise BadValue(_TOO_MANY_BYTES)

    def _charge_terms(self, count: int) -> None:
        self._terms_left -= count
        if self._terms_left < 0:
            raise BadValue(_TOO_MANY_TERMS)


_EXTRACTORS: Final[dict[FieldType, Callable[[Extraction, IndexField, list[Any]], FieldValues]]] = {
    FieldType.TAG: Extraction._tags,
    FieldType.TEXT: Extraction._words,
    FieldType.NUMERIC: Extraction._numbers,
    FieldType.GEO: Extraction._places,
}


def _vector(value: object, options: VectorOptions) -> Vector:
    if type(value) is bytes:
        if len(value) != blob_size(options):
            raise BadValue(
                f"Could not add vector with blob size {len(value)} (expected size {blob_size(options)})"
            )
        vector = vector_from_blob(value, options)
    elif type(value) is list:
        if len(value) != options.dimensions:
            raise BadValue(f"Invalid vector length. Expected {options.dimensions}, got {len(value)}")
        if not _NUMBER_TYPES.issuperset(map(type, value)):
            raise BadValue("Invalid vector element: not a number")
        vector = vector_from_numbers(value, options)
    else:
        raise BadValue(_WRONG_JSON_TYPE[type(value)])
    if vector is None:
        raise BadValue(f"Invalid vector element: not a finite {options.data_type}, or too large")
    return vector
