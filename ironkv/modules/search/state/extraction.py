"""Reads the values to be indexed from a hash or a JSON document, and converts them to the field types.

All values of a document are extracted before the index is modified. So if one value is invalid, the whole key
stays out of the index, as in Redis, and nothing has to be rolled back. The error messages are those of Redis,
and FT.INFO shows them.
"""

from collections.abc import Callable
from functools import partial
from itertools import chain
from typing import Any, Final

from ironkv.modules.search.state.indexes import (
    DocumentType,
    FieldType,
    IndexDefinition,
    IndexField,
    VectorOptions,
)
from ironkv.modules.search.state.literals import is_on_earth, parse_number, shown
from ironkv.modules.search.state.loading import LoadedDocument
from ironkv.modules.search.state.text import fold, split_words, stop_words_of
from ironkv.modules.search.state.vectors import Vector, blob_size, vector_from_blob, vector_from_numbers
from ironkv.state.types.geohash import Place

# Indexing one document is one step, which every node takes, and takes again after each restart. These two
# limits keep that step below about a second.
INDEXED_BYTES_MAX: Final = 2 << 20
"""Maximum bytes of all indexed values of one document."""
TERMS_MAX: Final = 100_000
"""Maximum number of different words and tags, and of elements of arrays, in one document."""

type FieldValues = list[Any]
"""What a field's store takes: tags, lists of words, numbers, places or vectors."""

_NUMBER_TYPES: Final = frozenset((int, float))
_TEXT_TYPES: Final = frozenset((FieldType.TAG, FieldType.TEXT, FieldType.GEO))
_VECTOR_TERMS: Final = 5
"""Terms that take as long to index as one vector."""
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

    position: int | None = None
    """Position of its field in the schema; None if no single field is at fault."""


class Extractor:
    """Extracts the fields of one definition from documents."""

    def __init__(self, definition: IndexDefinition) -> None:
        stop_words = stop_words_of(definition)
        self._is_json = definition.on is DocumentType.JSON
        self._fields = definition.fields
        self._identifiers = [field.identifier for field in definition.fields]
        self._converters = [_converter(field, stop_words) for field in definition.fields]

    def extract(self, document: LoadedDocument) -> list[FieldValues | None]:
        """Return one list of values for each field of the schema, in the order of the schema.

        A field that the document does not have gives None. A JSON null gives an empty list, so the field does
        not count as missing. Raises BadValue, or CommandError if a JSON path is too expensive to evaluate.
        """
        size = 0
        if not self._is_json:
            texts = document.hash_values(self._identifiers)
            size = sum(map(len, filter(None, texts)))
            _check_size(size)
        extracted: list[FieldValues | None] = []
        try:
            if self._is_json:
                size = self._add_from_json(document, extracted)
            else:
                for convert, text in zip(self._converters, texts, strict=True):
                    extracted.append(None if text is None else convert(text))
        except BadValue as error:
            error.position = len(extracted)
            raise
        # Each term takes a byte or more, so small documents need not be counted.
        if size > TERMS_MAX and sum(map(_term_count, self._fields, extracted)) > TERMS_MAX:
            raise BadValue(_TOO_MANY_TERMS)
        return extracted

    def _add_from_json(self, document: LoadedDocument, extracted: list[FieldValues | None]) -> int:
        """Append the values of each field to `extracted`, and return their bytes."""
        size = 0
        elements = 0
        for field, convert in zip(self._fields, self._converters, strict=True):
            found = document.select(field.identifier)
            if not found:
                extracted.append(None)
                continue
            if type(found[0]) is list and len(found) == 1 and not _is_one_vector(field, found[0]):
                found = found[0]
            elements += len(found) if field.vector is None else _VECTOR_TERMS * len(found)
            if elements > TERMS_MAX:
                raise BadValue(_TOO_MANY_TERMS)
            values: FieldValues = []
            for value in found:
                if type(value) is str and field.type in _TEXT_TYPES:
                    value = value.encode()
                    size += len(value)
                elif type(value) is bool and field.type is FieldType.TAG:
                    value = b"true" if value else b"false"
                elif type(value) is list and field.vector is not None:
                    size += 4 * len(value)
                elif value is None:
                    continue
                elif type(value) not in _NUMBER_TYPES or field.type is not FieldType.NUMERIC:
                    raise BadValue(_WRONG_JSON_TYPE[type(value)])
                _check_size(size)
                values += convert(value)
            extracted.append(values)
        return size


def _check_size(size: int) -> None:
    if size > INDEXED_BYTES_MAX:
        raise BadValue(_TOO_MANY_BYTES)


def _is_one_vector(field: IndexField, array: list[Any]) -> bool:
    """Return whether a JSON array is a field's value, and not a list of values."""
    return field.vector is not None and not (array and type(array[0]) is list)


def _term_count(field: IndexField, values: FieldValues | None) -> int:
    if values and field.type is FieldType.TEXT:
        return len(set(chain.from_iterable(values)))
    return len(values or ())


# -- converters. Each takes one value of a document, and returns what it adds to the field's values.


def _converter(field: IndexField, stop_words: frozenset[bytes]) -> Callable[[Any], FieldValues]:
    if field.vector is not None:
        return partial(_vectors, field.vector)
    if field.type is FieldType.TAG:
        return partial(_tags, field)
    if field.type is FieldType.TEXT:
        return partial(_words, field, stop_words)
    if field.type is FieldType.GEO:
        return _places
    return _numbers


def _tags(field: IndexField, text: bytes) -> list[bytes]:
    if not field.separator:
        tag = text  # as in Redis, a JSON string that is not split is not trimmed either
    elif field.separator[0] not in text:
        tag = text.strip()
    else:
        parts = text.split(field.separator, TERMS_MAX)
        if len(parts) > TERMS_MAX:
            raise BadValue(_TOO_MANY_TERMS)
        return [tag for part in parts for tag in _tags(field, part)]
    if not tag and not field.index_empty:
        return []
    if field.case_sensitive:
        return [tag]
    return [tag.lower() if tag.isascii() else fold(tag)]  # saves a call for nearly all tags


def _words(field: IndexField, stop_words: frozenset[bytes], text: bytes) -> list[list[bytes]]:
    if text:
        return [split_words(text, stop_words)]
    return [[b""]] if field.index_empty else []


def _numbers(value: bytes | float) -> list[float]:
    if not isinstance(value, bytes):
        return [float(value)]
    number = parse_number(value)
    if number is None:
        raise BadValue(f"Invalid numeric value: '{shown(value)}'")
    return [number]


def _places(text: bytes) -> list[Place]:
    numbers = [parse_number(part) for part in text.replace(b",", b" ", 1).split(maxsplit=2)]
    if len(numbers) != 2 or numbers[0] is None or numbers[1] is None:
        raise BadValue(f"Invalid geo string: '{shown(text)}'")
    place = numbers[0], numbers[1]
    if not is_on_earth(place):
        raise BadValue(f"Invalid geo coordinates: {place[0]:g}, {place[1]:g}")
    return [place]


def _vectors(options: VectorOptions, value: bytes | list[Any]) -> list[Vector]:
    if isinstance(value, bytes):
        expected = blob_size(options)
        if len(value) != expected:
            raise BadValue(f"Could not add vector with blob size {len(value)} (expected size {expected})")
        vector = vector_from_blob(value, options)
    else:
        if len(value) != options.dimensions:
            raise BadValue(f"Invalid vector length. Expected {options.dimensions}, got {len(value)}")
        if not _NUMBER_TYPES.issuperset(map(type, value)):
            raise BadValue("Invalid vector element: not a number")
        vector = vector_from_numbers(value, options)
    if vector is None:
        raise BadValue(f"Invalid vector element: not a finite {options.data_type}, or too large")
    return [vector]
