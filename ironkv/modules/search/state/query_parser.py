"""Parser of the query language, by recursive descent.

    query         = [union] ["=>" "[" "KNN" count FIELD vector {name value} "]" [attributes]]
    union         = intersection {"|" intersection}
    intersection  = unary {unary}
    unary         = ("-" | "~") unary | primary {attributes}
    primary       = "(" union ")" | "*" | WORD | WILDCARD | "%" WORD "%" | "ismissing" "(" FIELD ")"
                  | FIELD {"|" WORD} ":" unary
                  | FIELD ":" "{" tag {"|" tag} "}"
                  | FIELD ":" "[" (bound [bound] | number number number unit) "]"
                  | FIELD ":" "[" "VECTOR_RANGE" number vector "]"
                  | FIELD ("==" | "!=" | "<" | "<=" | ">" | ">=") number
    attributes    = "=>" "{" {"$" name ":" value [";"]} "}"

This is Redis's dialect 2. Dialect 1 differs in three ways:

- `@field:` applies to all the unquoted words that follow it, and not just to the first.
- Naming a field that the index does not have is not an error.
- Only double quotes delimit a phrase, and single quotes do not (`query_scanner`).

Stop words, such as `the`, are ignored, so the methods return None for a clause that has only stop words.
"""

from collections.abc import Iterable, Mapping
from math import inf, isfinite
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from ironkv.errors import CommandError
from ironkv.modules.search.state.indexes import FieldType, IndexDefinition
from ironkv.modules.search.state.literals import (
    circle_radius_m,
    just_above,
    just_below,
    parse_count,
    parse_number,
    shown,
)
from ironkv.modules.search.state.loading import field_position
from ironkv.modules.search.state.options import unsupported
from ironkv.modules.search.state.query import (
    AllOf,
    AnyOf,
    Clause,
    Everything,
    HasTerm,
    InCircle,
    InRange,
    InVectorRange,
    IsMissing,
    NearestNeighbors,
    Negated,
    Nothing,
    Preferred,
    Query,
    YieldedDistance,
)
from ironkv.modules.search.state.query_scanner import QueryScanner, TokenKind, error_at
from ironkv.modules.search.state.term_selectors import (
    BareStem,
    ExactTerm,
    FuzzyPattern,
    InfixPattern,
    PrefixPattern,
    StemVariants,
    SuffixPattern,
    TermSelector,
    WildcardPattern,
)
from ironkv.modules.search.state.text import fold, split_words, stem_of, stop_words_of, unescape
from ironkv.modules.search.state.vectors import Vector, blob_size, vector_from_blob

QUERY_BYTES_MAX: Final = 1 << 20
"""Maximum bytes of a query, in which each use of a parameter counts with the bytes of its value."""
NESTING_MAX: Final = 128
"""Maximum depth of brackets, fields and signs. Each level takes up to four frames of Python's stack."""
PATTERN_BYTES_MAX: Final = 256
"""Maximum bytes of a wildcard pattern or a fuzzy word, each of which becomes a regular expression."""
AFFIX_BYTES_MIN: Final = 2
"""Minimum bytes of a prefix, suffix or infix. As in Redis, a shorter one matches nothing."""
FUZZY_DISTANCE_MAX: Final = 3

_TUNING_OPTIONS: Final = frozenset(
    b"ef_runtime epsilon hybrid_policy batch_size shard_k_ratio search_window_size use_search_history "
    b"search_buffer_capacity rerank".split()
)
"""Options of an approximate search. They are accepted, and an exact search has no use for them."""
_ENDS_OF_INTERSECTION: Final = frozenset((b"", b"|", b")", b"=>"))
_QUOTES: Final = (b'"', b"'")
_EMPTY_IS_NOT_INDEXED: Final = (
    "Use `INDEXEMPTY` in field creation in order to index and query for empty strings"
)


class QueryOptions(Struct):
    """Options of FT.SEARCH and FT.AGGREGATE that decide what a query means."""

    params: Mapping[bytes, bytes] = {}
    dialect: int = 1
    verbatim: bool = False
    """Whether words are searched without their stems."""
    keeps_stop_words: bool = False
    language: str | None = None
    """Language of the query's stems; None for that of the index."""
    in_fields: frozenset[bytes] | None = None
    """Names of the TEXT fields to which words are limited; None for all."""
    slop: int | None = None
    in_order: bool = False


class _FieldName(Struct):
    """A field as the query names it."""

    name: bytes
    offset: int


def parse_query(
    definition: IndexDefinition, text: bytes, options: QueryOptions, filters: Iterable[Clause] = ()
) -> Query:
    """Parse a query string for an index. Raises CommandError if the query is invalid.

    `filters` are additional conditions from options such as FILTER and INKEYS. They are combined with the
    query by AND, and apply before KNN selects the nearest documents.
    """
    query = _QueryParser(definition, text, options).parse()
    clauses = (query.root, *filters)
    return query if len(clauses) == 1 else replace(query, root=AllOf(clauses))


class _QueryParser:
    def __init__(self, definition: IndexDefinition, text: bytes, options: QueryOptions) -> None:
        self._definition = definition
        self._options = options
        self._stop_words = frozenset() if options.keeps_stop_words else stop_words_of(definition)
        self._distances: dict[bytes, YieldedDistance] = {}
        self._depth = 0
        self._bytes_left = QUERY_BYTES_MAX
        self._charge(text)
        self._scanner = QueryScanner(text, options.dialect)

    def parse(self) -> Query:
        scanner = self._scanner
        root = None
        if scanner.kind is not TokenKind.END:
            root = self._union(self._searchable(range(len(self._definition.fields))))
        nearest = None
        if scanner.take_if(b"=>"):
            nearest = self._nearest_neighbors()
            if root is None or isinstance(root, Everything):
                root = Everything(weight=0.0)  # the star of KNN is no part of the score
        if scanner.text:
            raise scanner.error()
        return Query(root or Nothing(), nearest, self._distances)

    # -- operators. `fields` are the TEXT fields in which words are searched.

    def _union(self, fields: tuple[int, ...]) -> Clause | None:
        clauses = [self._intersection(fields)]
        while self._scanner.take_if(b"|"):
            clauses.append(self._intersection(fields))
        return _any_of(clauses)

    def _intersection(self, fields: tuple[int, ...]) -> Clause | None:
        clauses = [self._unary(fields)]
        while self._scanner.text not in _ENDS_OF_INTERSECTION:
            clauses.append(self._unary(fields))
        return self._all_of(clauses)

    def _all_of(self, clauses: list[Clause | None]) -> Clause | None:
        if len(clauses) == 1:
            return clauses[0]
        slop = self._options.slop
        in_order = self._options.in_order
        flat: list[Clause] = []
        for clause in clauses:
            if isinstance(clause, AllOf) and (clause.weight, clause.slop, clause.in_order) == (
                1,
                slop,
                in_order,
            ):
                flat += clause.clauses
            elif clause is not None:
                flat.append(clause)
        if len(flat) > 1:
            return AllOf(tuple(flat), slop, in_order)
        return flat[0] if flat else None

    def _unary(self, fields: tuple[int, ...]) -> Clause | None:
        scanner = self._scanner
        self._depth += 1
        if self._depth > NESTING_MAX:
            raise scanner.error(f"Syntax error: the query is nested more than {NESTING_MAX} levels deep")
        if scanner.text in (b"-", b"~"):
            operator = Negated if scanner.take() == b"-" else Preferred
            clause = self._unary(fields)
            if clause is not None:
                clause = operator(clause)
        else:
            clause = self._primary(fields)
            while scanner.text == b"=>" and scanner.peek()[1] == b"{":
                scanner.take()
                for name, value in self._attributes():
                    if clause is not None:
                        clause = self._with_attribute(clause, name, value)
        self._depth -= 1
        return clause

    def _primary(self, fields: tuple[int, ...]) -> Clause | None:
        scanner = self._scanner
        if scanner.kind is TokenKind.FIELD:
            return self._field_clause()
        if scanner.kind is TokenKind.WORD:
            if scanner.text.lower() == b"ismissing" and scanner.peek()[1] == b"(":
                return self._is_missing()
            return self._word(fields)
        if scanner.kind is TokenKind.WILDCARD:
            return HasTerm(fields, (self._wildcard(folds=True),), is_text=True)
        if scanner.text == b"%":
            return HasTerm(fields, (self._fuzzy(),), is_text=True)
        if scanner.take_if(b"*"):
            return Everything()
        scanner.expect(b"(")
        clause = self._union(fields)
        scanner.expect(b")")
        return clause

    # -- text

    def _word(self, fields: tuple[int, ...]) -> Clause | None:
        token = self._scanner.take()
        if _is_affix(token):
            return HasTerm(fields, self._affix(token, folds=True), is_text=True)
        word = fold(self._term(token))
        if not word:
            self._require_empty(fields)
            return HasTerm(fields, (ExactTerm(b""),), is_text=True)
        if token.startswith(_QUOTES):
            return self._phrase(token[1:-1], fields)
        if word in self._stop_words and not token.startswith(b"$"):
            return None
        selectors: list[TermSelector] = [ExactTerm(word)]
        if not self._options.verbatim:
            stem = stem_of(word, self._options.language or self._definition.language)
            selectors.append(StemVariants(stem))
            if stem != word:
                selectors.append(BareStem(stem))
        return HasTerm(fields, tuple(selectors), is_text=True)

    def _phrase(self, text: bytes, fields: tuple[int, ...]) -> Clause:
        """Return the clause for a quoted text. Its stop words are skipped, as they are in documents."""
        words = split_words(text, self._stop_words)
        clauses = tuple(HasTerm(fields, (ExactTerm(word),), is_text=True) for word in words)
        if len(clauses) > 1:
            return AllOf(clauses, slop=0, in_order=True)
        return clauses[0] if clauses else Nothing()

    def _affix(self, token: bytes, *, folds: bool) -> tuple[TermSelector, ...]:
        has_last_star = _ends_with_star(token)
        body = token[:-1] if has_last_star else token
        text = self._term(body.removeprefix(b"*"))
        if folds:
            text = fold(text)
        if len(text) < AFFIX_BYTES_MIN:
            return ()
        if not token.startswith(b"*"):
            return (PrefixPattern(text),)
        return (InfixPattern(text) if has_last_star else SuffixPattern(text),)

    def _wildcard(self, *, folds: bool) -> TermSelector:
        pattern = self._scanner.take()[2:-1]
        if pattern.startswith(b"$"):
            pattern = self._parameter(pattern)
        _check_pattern(pattern)
        return WildcardPattern(fold(pattern) if folds else pattern)

    def _fuzzy(self) -> TermSelector:
        distance = 0
        while distance < FUZZY_DISTANCE_MAX and self._scanner.take_if(b"%"):
            distance += 1
        word = self._value()
        _check_pattern(word)
        for _ in range(distance):
            self._scanner.expect(b"%")
        return FuzzyPattern(fold(word), distance)

    def _searchable(self, positions: Iterable[int]) -> tuple[int, ...]:
        """Return those of some fields in which this query can find words."""
        in_fields = self._options.in_fields
        found = []
        for position in positions:
            field = self._definition.fields[position]
            has_words = field.type is FieldType.TEXT and not field.no_index
            if has_words and (in_fields is None or field.name in in_fields):
                found.append(position)
        return tuple(found)

    def _require_empty(self, fields: tuple[int, ...]) -> None:
        if fields and not any(self._definition.fields[position].index_empty for position in fields):
            raise CommandError(_EMPTY_IS_NOT_INDEXED)

    # -- fields

    def _field_clause(self) -> Clause | None:
        scanner = self._scanner
        names = [self._field_name()]
        comparison = scanner.take_field()
        if comparison is not None:
            return self._comparison(names[0], comparison)
        while scanner.take_if(b"|"):
            offset = scanner.offset
            names.append(_FieldName(self._value(), offset))
        scanner.expect(b":")
        if len(names) == 1 and scanner.take_if(b"{"):
            return self._tags(names[0])
        if len(names) == 1 and scanner.take_if(b"["):
            clause = self._bracketed(names[0])
            scanner.expect(b"]")
            return clause
        positions = {self._position(name, FieldType.TEXT) for name in names}
        fields = self._searchable(sorted(position for position in positions if position is not None))
        if self._options.dialect == 1:
            return self._following_words(fields)
        return self._unary(fields)

    def _following_words(self, fields: tuple[int, ...]) -> Clause | None:
        """Parse the words after `@field:` in dialect 1, where the field applies to more than one word.

        For example, `@f:a b|c` means `@f:(a (b|c))`. But after a quoted phrase, the field does not extend to
        the next word: `@f:"a b" c` searches all fields for `c`.
        """
        scanner = self._scanner
        is_list = not scanner.text.startswith(_QUOTES)
        unions = [[self._unary(fields)]]
        while True:
            is_word = scanner.kind is TokenKind.WORD and not scanner.text.startswith(_QUOTES)
            if is_list and (is_word or scanner.text == b"%"):
                unions.append([self._unary(fields)])
            elif scanner.text == b"|" and scanner.peek()[0] is TokenKind.WORD:
                scanner.take()
                unions[-1].append(self._unary(fields))
            else:
                return self._all_of([_any_of(union) for union in unions])

    def _field_name(self) -> _FieldName:
        """Return the name in the current token without taking the token."""
        if self._scanner.kind is not TokenKind.FIELD:
            raise self._scanner.error()
        return _FieldName(unescape(self._scanner.text[1:]), self._scanner.offset)

    def _position(self, name: _FieldName, expected: FieldType) -> int | None:
        """Return the position of a field, or None if nothing can be found in it. Raises CommandError."""
        if self._options.dialect == 1:
            position = field_position(self._definition, name.name)
            if position is None or self._definition.fields[position].type is not expected:
                return None
        else:
            position = self._known_position(name)
        field = self._definition.fields[position]
        if field.type is not expected:
            raise error_at(f"Expected a {expected} field", name.offset, name.name)
        return None if field.no_index else position

    def _known_position(self, name: _FieldName) -> int:
        position = field_position(self._definition, name.name)
        if position is None:
            raise error_at("Unknown field", name.offset, name.name)
        return position

    def _is_missing(self) -> Clause:
        scanner = self._scanner
        scanner.take()
        scanner.expect(b"(")
        name = self._field_name()
        position = self._known_position(name)
        if not self._definition.fields[position].index_missing:
            error_text = "'ismissing' requires defining the field with 'INDEXMISSING'"
            raise error_at(error_text, name.offset, name.name)
        scanner.take()
        scanner.expect(b")")
        return IsMissing(position)

    def _tags(self, name: _FieldName) -> Clause:
        scanner = self._scanner
        position = self._position(name, FieldType.TAG)
        folds = position is not None and not self._definition.fields[position].case_sensitive
        selectors = dict.fromkeys(self._tag(folds=folds))
        while scanner.take_if(b"|"):
            selectors.update(dict.fromkeys(self._tag(folds=folds)))
        scanner.expect(b"}")
        if position is None:
            return Nothing()
        if ExactTerm(b"") in selectors:
            self._require_empty((position,))
        return HasTerm((position,), tuple(selectors), is_text=False)

    def _tag(self, *, folds: bool) -> tuple[TermSelector, ...]:
        scanner = self._scanner
        if scanner.kind is TokenKind.WILDCARD:
            return (self._wildcard(folds=folds),)
        if scanner.kind is TokenKind.WORD and _is_affix(scanner.text):
            return self._affix(scanner.take(), folds=folds)
        words = [self._value()]
        while scanner.kind is TokenKind.WORD:
            words.append(self._value())
        tag = b" ".join(words)
        return (ExactTerm(fold(tag) if folds else tag),)

    # -- numbers and places

    def _comparison(self, name: _FieldName, operator: bytes) -> Clause:
        number = self._number()
        minimum = maximum = number
        if operator.startswith(b">"):
            maximum = inf
        if operator.startswith(b"<"):
            minimum = -inf
        if operator == b">":
            minimum = just_above(number)
        if operator == b"<":
            maximum = just_below(number)
        clause = self._in_range(name, minimum, maximum)
        return Negated(clause) if operator == b"!=" else clause

    def _bracketed(self, name: _FieldName) -> Clause:
        """Parse what is between `@field:[` and `]`."""
        scanner = self._scanner
        word = scanner.text.upper()
        if word == b"VECTOR_RANGE":
            return self._vector_range(name)
        if word in (b"WITHIN", b"CONTAINS", b"INTERSECTS", b"DISJOINT"):
            raise unsupported("queries on GEOSHAPE fields")
        first, excludes_first = self._bound()
        if scanner.text == b"]" and not excludes_first:
            return self._in_range(name, first, first)
        second, excludes_second = self._bound()
        if scanner.text == b"]" or excludes_first or excludes_second:
            minimum = just_above(first) if excludes_first else first
            maximum = just_below(second) if excludes_second else second
            return self._in_range(name, minimum, maximum)
        radius = self._number()
        radius_m = circle_radius_m((first, second), radius, self._value())
        position = self._position(name, FieldType.GEO)
        return Nothing() if position is None else InCircle(position, (first, second), radius_m)

    def _in_range(self, name: _FieldName, minimum: float, maximum: float) -> Clause:
        position = self._position(name, FieldType.NUMERIC)
        return Nothing() if position is None else InRange(position, minimum, maximum)

    def _bound(self) -> tuple[float, bool]:
        """Parse one bound of a numeric range, and return its value and whether it is exclusive.

        The `(` that makes a bound exclusive may be in the query, or in the value of a `$parameter`.
        """
        scanner = self._scanner
        if scanner.text.startswith(b"$") and self._options.params.get(scanner.text[1:], b"").startswith(b"("):
            token = scanner.take()
            return _numeric_parameter(token, self._parameter(token)[1:]), True
        is_exclusive = scanner.take_if(b"(")
        return self._number(), is_exclusive

    def _number(self) -> float:
        scanner = self._scanner
        sign = 1
        while scanner.take_if(b"-"):
            sign = -sign
        if scanner.text.startswith(b"$"):
            token = scanner.take()
            return sign * _numeric_parameter(token, self._parameter(token))
        number = parse_number(scanner.text)
        if number is None:
            raise scanner.error()
        scanner.take()
        return sign * number

    # -- vectors

    def _nearest_neighbors(self) -> NearestNeighbors:
        scanner = self._scanner
        scanner.expect(b"[")
        if scanner.text.upper() != b"KNN":
            raise scanner.error("Syntax error: Expecting Vector Similarity command")
        scanner.take()
        count = self._neighbor_count()
        field_name = self._field_name()
        scanner.take()
        position, vector = self._vector(field_name)
        options: list[tuple[bytes, bytes]] = []
        while scanner.kind is TokenKind.WORD:
            options.append((self._value().lower(), self._value()))
        scanner.expect(b"]")
        if scanner.take_if(b"=>"):
            options += self._attributes()
        names = []
        for option, value in options:
            if option in (b"as", b"yield_distance_as"):
                names.append(value)
            elif option not in _TUNING_OPTIONS and option != b"weight":
                raise CommandError("Error parsing vector similarity parameters: Invalid option")
        if len(names) > 1:
            raise CommandError(
                "Distance field was specified twice for vector query: "
                f"{shown(names[0])} and {shown(names[1])}"
            )
        name = names[0] if names else b"__%b_score" % field_name.name
        self._yield_distance(name, YieldedDistance(position, vector, None))
        return NearestNeighbors(count, name)

    def _neighbor_count(self) -> int:
        scanner = self._scanner
        token = scanner.text
        is_parameter = token.startswith(b"$")
        text = self._parameter(token) if is_parameter else token
        count = parse_count(text)
        if count is None:
            raise _invalid_parameter(token, text) if is_parameter else scanner.error()
        scanner.take()
        return count

    def _vector_range(self, name: _FieldName) -> Clause:
        self._scanner.take()
        radius = self._number()
        position, vector = self._vector(name)
        if radius < 0:
            raise CommandError(
                f"Error parsing vector similarity query: negative radius ({radius:g}) given in a range query"
            )
        return InVectorRange(position, vector, radius)

    def _vector(self, name: _FieldName) -> tuple[int, Vector]:
        """Parse the parameter that holds a vector for a field, and return the field's position, too."""
        position = self._known_position(name)
        options = self._definition.fields[position].vector
        if options is None:
            raise error_at("Expected a VECTOR field", name.offset, name.name)
        if not self._scanner.text.startswith(b"$"):
            raise self._scanner.error()
        blob = self._parameter(self._scanner.take())
        if len(blob) != blob_size(options):
            raise CommandError(
                f"Error parsing vector similarity query: query vector blob size ({len(blob)}) "
                f"does not match index's expected size ({blob_size(options)})."
            )
        vector = vector_from_blob(blob, options)
        if vector is None:
            raise CommandError("Error parsing vector similarity query: the query vector is not finite")
        return position, vector

    def _yield_distance(self, name: bytes, distance: YieldedDistance) -> None:
        if field_position(self._definition, name) is not None:
            raise CommandError(f"Property `{shown(name)}` already exists in schema")
        if name in self._distances:
            raise CommandError(f"Property `{shown(name)}` specified more than once")
        self._distances[name] = distance

    # -- attributes

    def _attributes(self) -> list[tuple[bytes, bytes]]:
        """Parse `{$name: value; ...}`, and return the names in lower case with their values."""
        scanner = self._scanner
        scanner.expect(b"{")
        attributes = []
        while scanner.text.startswith(b"$"):
            name = scanner.take()[1:].lower()
            scanner.expect(b":")
            attributes.append((name, self._value()))
            if not scanner.take_if(b";"):
                break
        scanner.expect(b"}")
        return attributes

    def _with_attribute(self, clause: Clause, name: bytes, value: bytes) -> Clause:
        invalid = CommandError(f"Invalid value ({shown(value)}) for `{shown(name)}`")
        if name == b"weight":
            weight = parse_number(value)
            if weight is None or weight < 0 or not isfinite(weight):
                raise invalid
            return replace(clause, weight=clause.weight * weight)
        if name == b"slop":
            slop = parse_count(value)
            if slop is None and value != b"-1":
                raise invalid
            return replace(clause, slop=slop) if isinstance(clause, AllOf) else clause
        if name in (b"inorder", b"phonetic"):
            if value.lower() not in (b"true", b"1", b"false", b"0"):
                raise invalid
            is_on = value.lower() in (b"true", b"1")
            if name == b"phonetic" and is_on:
                raise unsupported("the attribute $phonetic")
            if name == b"inorder" and isinstance(clause, AllOf):
                return replace(clause, in_order=is_on)
            return clause
        if isinstance(clause, InVectorRange) and name == b"yield_distance_as":
            self._yield_distance(value, YieldedDistance(clause.field, clause.vector, clause.radius))
        elif not isinstance(clause, InVectorRange) or name not in _TUNING_OPTIONS:
            raise CommandError(f"Invalid attribute {shown(name)}")
        return clause

    # -- values

    def _value(self) -> bytes:
        """Parse a word without stars, and return what it stands for."""
        scanner = self._scanner
        if scanner.kind is not TokenKind.WORD or _is_affix(scanner.text):
            raise scanner.error()
        return self._term(scanner.take())

    def _term(self, token: bytes) -> bytes:
        """Return what a word, a quoted text or a parameter stands for."""
        if token.startswith(b"$"):
            return unescape(self._parameter(token))
        if token.startswith(_QUOTES):
            return unescape(token[1:-1])
        return unescape(token)

    def _parameter(self, token: bytes) -> bytes:
        value = self._options.params.get(token[1:])
        if value is None:
            raise CommandError(f"No such parameter `{shown(token[1:])}`")
        self._charge(value)
        return value

    def _charge(self, text: bytes) -> None:
        self._bytes_left -= len(text)
        if self._bytes_left < 0:
            raise CommandError(f"ERR the query with its parameters is longer than {QUERY_BYTES_MAX} bytes")


def _any_of(clauses: list[Clause | None]) -> Clause | None:
    present = [clause for clause in clauses if clause is not None]
    if len(present) > 1:
        return AnyOf(tuple(present))
    return present[0] if present else None


def _is_affix(token: bytes) -> bool:
    return token.startswith(b"*") or _ends_with_star(token)


def _ends_with_star(token: bytes) -> bool:
    """Return whether a word ends with a star that no backslash protects."""
    if not token.endswith(b"*"):
        return False
    backslashes = len(token) - 1 - len(token[:-1].rstrip(b"\\"))
    return backslashes % 2 == 0


def _check_pattern(pattern: bytes) -> None:
    if len(pattern) > PATTERN_BYTES_MAX:
        raise CommandError(f"ERR a wildcard pattern or fuzzy word is longer than {PATTERN_BYTES_MAX} bytes")


def _numeric_parameter(token: bytes, value: bytes) -> float:
    number = parse_number(value)
    if number is None:
        raise _invalid_parameter(token, value)
    return number


def _invalid_parameter(token: bytes, value: bytes) -> CommandError:
    return CommandError(f"Invalid numeric value ({shown(value)}) for parameter `{shown(token[1:])}`")
