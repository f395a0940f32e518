"""FT.SEARCH and FT.TAGVALS: their options and their replies.

https://redis.io/docs/latest/commands/ft.search/
"""

import math
from collections.abc import Iterable, Iterator, Mapping
from heapq import merge
from itertools import groupby
from typing import Final

from msgspec import Struct, field
from pyroaring import BitMap

from ironkv.errors import CommandError
from ironkv.modules.search.state.contents import IndexContents
from ironkv.modules.search.state.indexer import QuerySettings
from ironkv.modules.search.state.indexes import FieldType, IndexDefinition
from ironkv.modules.search.state.literals import (
    circle_radius_m,
    format_number,
    just_above,
    just_below,
    parse_number,
    shown,
)
from ironkv.modules.search.state.loading import LoadedDocument, field_position, identifier_of
from ironkv.modules.search.state.matching import Hit, Matches
from ironkv.modules.search.state.options import (
    Words,
    parse_dialect,
    parse_format,
    parse_language,
    parse_limit,
    parse_params,
    parse_scorer,
    parse_timeout,
    unsupported,
)
from ironkv.modules.search.state.postings import Postings
from ironkv.modules.search.state.query import Clause, HasKey, InCircle, InRange, Nothing, Query
from ironkv.modules.search.state.query_parser import QueryOptions, parse_query
from ironkv.modules.search.state.results import results_map
from ironkv.modules.search.state.scoring import Scorer
from ironkv.modules.search.state.view import IndexView
from ironkv.resp.replies import ByProtocol, Members, Reply

REPLY_BYTES_MAX: Final = 256 << 20
"""Maximum memory of a reply. RETURN can repeat a large value, so the size of the data is no limit for it."""

_RESULT_BYTES: Final = 200
_PAIR_BYTES: Final = 100
"""Memory of a result and of one of its fields in a reply, without the strings."""
_UNSUPPORTED_OPTIONS: Final = frozenset(
    b"HIGHLIGHT SUMMARIZE EXPLAINSCORE EXPANDER PAYLOAD WITHPAYLOADS".split()
)


class SearchRequest(Struct):
    """A parsed FT.SEARCH."""

    query: Query
    options: SearchOptions


class SearchOptions(Struct):
    query: QueryOptions = field(default_factory=QueryOptions)
    filters: list[Clause] = []
    """Conditions of FILTER, GEOFILTER and INKEYS."""
    scorer: Scorer = Scorer.BM25STD
    sort_by: bytes | None = None
    """Name of a field or of a yielded distance."""
    descending: bool = False
    offset: int = 0
    count: int = 10
    results_max: float = math.inf
    """Maximum results, with those that the offset skips."""
    with_content: bool = True
    with_scores: bool = False
    with_sort_keys: bool = False
    returned: dict[bytes, bytes] | None = None
    """What RETURN names, by the name in the reply; None for the whole document."""


def parse_search(
    definition: IndexDefinition, args: list[bytes], settings: QuerySettings | None = None
) -> SearchRequest:
    """Parse `FT.SEARCH index query [option ...]`. Raises CommandError."""
    options = SearchOptions()
    if settings is not None:
        options.query.dialect = settings.default_dialect
        options.results_max = settings.max_search_results
    words = Words(args, 3)
    while words:
        word = words.take("")
        keyword = word[:32].upper()
        if keyword in _UNSUPPORTED_OPTIONS:
            raise unsupported(f"the option {keyword.decode()} of FT.SEARCH")
        if not (
            _parse_reply_option(keyword, words, options)
            or parse_query_option(keyword, words, options.query)
            or _parse_filter(keyword, words, definition, options.filters)
        ):
            raise CommandError(
                f"Unknown argument `{shown(word)}` at position {words.position - 3} for <main>"
            )
    query = parse_query(definition, args[2], options.query, options.filters)
    name = options.sort_by
    if name is not None and name not in query.distances and field_position(definition, name) is None:
        raise CommandError(f"Property `{shown(name)}` not loaded nor in schema")
    return SearchRequest(query, options)


# Each of the next three functions reads the arguments of an option, and returns whether it knows the keyword.


def _parse_reply_option(keyword: bytes, words: Words, options: SearchOptions) -> bool:
    match keyword:
        case b"LIMIT":
            options.offset, options.count = parse_limit(words, options.results_max)
            if options.offset > options.results_max:
                raise CommandError(f"OFFSET exceeds maximum of {options.results_max}")
        case b"RETURN":
            names = words.counted("RETURN")
            options.returned = _returned(names, options.returned or {})
            options.with_content = options.with_content and bool(names)
        case b"SORTBY":
            if options.sort_by is not None:
                raise CommandError("Multiple SORTBY steps are not allowed")
            options.sort_by = words.take("Bad SORTBY arguments").removeprefix(b"@")
            options.descending = not words.take_if(b"ASC") and words.take_if(b"DESC")
            if words.take_if(b"MAX"):
                raise CommandError("SORTBY MAX is not supported by FT.SEARCH")
        case b"NOCONTENT":
            options.with_content = False
        case b"WITHSCORES":
            options.with_scores = True
        case b"WITHSORTKEYS":
            options.with_sort_keys = True
        case b"SCORER":
            options.scorer = parse_scorer(words)
        case b"TIMEOUT":
            parse_timeout(words)  # it limits the wait for the index, which is over by now
        case b"FORMAT":
            parse_format(words)
        case _:
            return keyword in (b"WITHCOUNT", b"WITHOUTCOUNT")  # the total is always exact
    return True


def parse_query_option(keyword: bytes, words: Words, options: QueryOptions) -> bool:
    match keyword:
        case b"DIALECT":
            options.dialect = parse_dialect(words)
        case b"PARAMS":
            if options.params:
                raise CommandError("Multiple PARAMS are not allowed. Parameters can be defined only once")
            options.params = parse_params(words)
        case b"VERBATIM":
            options.verbatim = True
        case b"NOSTOPWORDS":
            options.keeps_stop_words = True
        case b"LANGUAGE":
            options.language = parse_language(words)
        case b"INFIELDS":
            options.in_fields = frozenset(words.counted("INFIELDS")) or None
        case b"SLOP":
            options.slop = None if words.take_if(b"-1") else words.count("SLOP")
        case b"INORDER":
            options.in_order = True
        case _:
            return False
    return True


def _parse_filter(keyword: bytes, words: Words, definition: IndexDefinition, filters: list[Clause]) -> bool:
    match keyword:
        case b"INKEYS":
            filters.append(HasKey(tuple(words.counted("INKEYS"))))
        case b"FILTER":
            name, lower, upper = (words.take("FILTER requires 3 arguments") for _ in range(3))
            minimum = _filter_number(lower.removeprefix(b"("), "Bad lower range")
            maximum = _filter_number(upper.removeprefix(b"("), "Bad upper range")
            if lower.startswith(b"("):
                minimum = just_above(minimum)
            if upper.startswith(b"("):
                maximum = just_below(maximum)
            position = _filtered_field(definition, name, FieldType.NUMERIC)
            filters.append(Nothing() if position is None else InRange(position, minimum, maximum))
        case b"GEOFILTER":
            name, *numbers, unit = (words.take("GEOFILTER requires 5 arguments") for _ in range(5))
            longitude, latitude, radius = (
                _filter_number(each, "Bad arguments for GEOFILTER") for each in numbers
            )
            center = longitude, latitude
            radius_m = circle_radius_m(center, radius, unit)
            position = _filtered_field(definition, name, FieldType.GEO)
            filters.append(Nothing() if position is None else InCircle(position, center, radius_m))
        case _:
            return False
    return True


def _filter_number(text: bytes, error_text: str) -> float:
    number = parse_number(text)
    if number is None:
        raise CommandError(f"{error_text}: {shown(text)}")
    return number


def _filtered_field(definition: IndexDefinition, name: bytes, expected: FieldType) -> int | None:
    """Return the position of a filter's field, or None if the field has NOINDEX."""
    position = field_position(definition, name)
    if position is None:
        raise CommandError(f"Unknown Field '{shown(name)}'")
    if definition.fields[position].type is not expected:
        raise CommandError(f"Field is not a {expected.lower()} field, field: {shown(name)}")
    return None if definition.fields[position].no_index else position


def _returned(names: list[bytes], returned: dict[bytes, bytes]) -> dict[bytes, bytes]:
    """Add the arguments of RETURN, each `source [AS name]`, to `returned`."""
    words = Words(names, 0)
    while words:
        source = name = words.take("")
        if words.take_if(b"AS"):
            name = words.take("RETURN path AS name - must be accompanied with NAME")
            if name.upper() == b"AS":
                raise CommandError("Alias for RETURN cannot be `AS`")
        returned.setdefault(name, source)
    return returned


# -- replies


def search(view: IndexView, request: SearchRequest) -> Reply:
    """Run FT.SEARCH. Raises CommandError if the reply is too large, and whatever `view.read` raises."""
    options = request.options
    found = Matches(view, request.query, options.scorer)
    end = int(min(options.offset + options.count, options.results_max))
    if options.sort_by is None:
        keys = found.by_score(end)
    elif (position := field_position(view.definition, options.sort_by)) is not None:
        keys = found.by_field(position, end, descending=options.descending)
    else:
        keys = found.by_distance(options.sort_by, end, descending=options.descending)
    reply = _SearchReply(view, request)
    reply.add_all(found.hits_of(keys[options.offset :], options.with_scores))
    return reply.finished(len(found))


class _SearchReply:
    """Builds the reply for both protocols, which share the fields of each result."""

    def __init__(self, view: IndexView, request: SearchRequest) -> None:
        definition = view.definition
        self._view = view
        self._options = request.options
        position = None
        if self._options.sort_by is not None:
            position = field_position(definition, self._options.sort_by)
        self._sort_field = None if position is None else definition.fields[position]
        self._returned_distances: dict[bytes, bytes] = {}
        """Name of a yielded distance, by its name in the reply."""
        self._returned_values: dict[bytes, bytes] = {}
        """Hash field or JSON path, by its name in the reply."""
        if self._options.returned is None:
            self._returned_distances = {name: name for name in request.query.distances}
            if self._sort_field is not None:
                self._returned_values[self._sort_field.name] = self._sort_field.identifier
        else:
            for name, source in self._options.returned.items():
                if source in request.query.distances:
                    self._returned_distances[name] = source
                elif (identifier := identifier_of(definition, source)) is not None:
                    self._returned_values[name] = identifier
        self._flat: list[Reply] = [0]
        self._maps: list[dict[bytes, Reply]] = []
        self._size = 0

    def add_all(self, hits: Iterable[Hit]) -> None:
        options = self._options
        for hit in hits:
            result: dict[bytes, Reply] = {b"id": hit.key}
            if options.with_scores:
                result[b"score"] = hit.score
            if options.with_sort_keys:
                result[b"sortkey"] = self._sort_key(hit)
            if options.with_content:
                result[b"extra_attributes"] = self._content(hit)
            self._flat += result.values()
            result[b"values"] = ()
            self._maps.append(result)
            self._charge(_RESULT_BYTES + len(hit.key))

    def finished(self, total: int) -> Reply:
        self._flat[0] = total
        return ByProtocol(self._flat, results_map(total, self._maps))

    def _document(self, key: bytes) -> LoadedDocument:
        return LoadedDocument(self._view.definition, self._view.read(key), self._options.query.dialect)

    def _content(self, hit: Hit) -> Mapping[bytes, bytes | None]:
        if self._options.returned is not None:
            return self._named_content(hit, self._document(hit.key) if self._returned_values else None)
        document = self._document(hit.key)
        whole = document.all()
        self._charge(_PAIR_BYTES * len(whole) + document.size_bytes())
        if not self._returned_distances and not self._returned_values:
            return whole
        named = self._named_content(hit, document)
        # The named values come first, and a hash field with the name of a distance must not replace it.
        return {**named, **whole, **named}

    def _named_content(self, hit: Hit, document: LoadedDocument | None) -> dict[bytes, bytes | None]:
        content: dict[bytes, bytes | None] = {}
        for name, source in self._returned_distances.items():
            if source in hit.distances:
                content[name] = format_number(hit.distances[source])
                self._charge(_PAIR_BYTES + len(name))
        if document is not None:
            for name, identifier in self._returned_values.items():
                for value in document.shown(identifier):
                    content[name] = value
                    self._charge(_PAIR_BYTES + len(name) + len(value or b""))
        return content

    def _sort_key(self, hit: Hit) -> bytes | None:
        value: float | bytes | None = None
        if self._sort_field is not None:
            value = self._document(hit.key).sort_value(self._sort_field)
        elif self._options.sort_by is not None:
            value = hit.distances.get(self._options.sort_by)
        if isinstance(value, bytes):
            self._charge(len(value))
            return b"$" + value
        return None if value is None else b"#%.17g" % value

    def _charge(self, size: int) -> None:
        self._size += size
        if self._size > REPLY_BYTES_MAX:
            raise CommandError(
                f"ERR the reply would take more than {REPLY_BYTES_MAX >> 20} MB: "
                "ask for less with LIMIT, RETURN or NOCONTENT"
            )
        self._view.check_room(self._size)


def tag_values(view: IndexView, name: bytes) -> Reply:
    """Return the tags of a field in ascending order, as FT.TAGVALS does. Raises CommandError."""
    position = field_position(view.definition, name)
    if position is None:
        raise CommandError("No such field")
    if view.definition.fields[position].type is not FieldType.TAG:
        raise CommandError("Not a tag field")

    def visible_tags(contents: IndexContents, visible: BitMap) -> Iterator[bytes]:
        postings = contents.stores.get(position)
        if isinstance(postings, Postings):
            for tag in postings.terms():
                if len(visible) == len(contents) or postings.documents((tag,), visible):
                    yield tag

    return Members(tag for tag, _ in groupby(merge(*map(visible_tags, view.layers, view.visible))))
