"""Syntax tree of a parsed search query: a tree of clauses, and an optional KNN search among their matches.

A clause refers to a field by its position in `IndexDefinition.fields`. References such as `$name` have
already been replaced by their values from PARAMS.
"""

from msgspec import Struct

from ironkv.modules.search.state.term_selectors import TermSelector
from ironkv.modules.search.state.vectors import Vector
from ironkv.state.types.geohash import Place


class Clause(Struct, frozen=True, kw_only=True):
    """A condition on documents."""

    weight: float = 1.0
    """Factor for the clause's part of the score."""


class Everything(Clause, frozen=True):
    """The clause `*`."""


class Nothing(Clause, frozen=True):
    """A clause without matches, such as one on a NOINDEX field."""


class HasTerm(Clause, frozen=True):
    """A word or a list of tags: one of the fields has a term of one of the selectors."""

    fields: tuple[int, ...]
    selectors: tuple[TermSelector, ...]
    is_text: bool


class InRange(Clause, frozen=True):
    """The clause `@field:[minimum maximum]`. An exclusive bound is replaced by the next double inside."""

    field: int
    minimum: float
    maximum: float


class InCircle(Clause, frozen=True):
    """The clause `@field:[longitude latitude radius unit]`."""

    field: int
    center: Place
    radius_m: float


class InVectorRange(Clause, frozen=True):
    """The clause `@field:[VECTOR_RANGE radius $vector]`."""

    field: int
    vector: Vector
    radius: float


class IsMissing(Clause, frozen=True):
    """The clause `ismissing(@field)`."""

    field: int


class HasKey(Clause, frozen=True):
    """The option INKEYS."""

    keys: tuple[bytes, ...]


class AllOf(Clause, frozen=True):
    """The clause `a b`. A phrase is such a clause with a slop of 0 and in order."""

    clauses: tuple[Clause, ...]
    slop: int | None = None
    """Maximum number of other words between the words of the clauses; None for any number."""
    in_order: bool = False


class AnyOf(Clause, frozen=True):
    """The clause `a | b`."""

    clauses: tuple[Clause, ...]


class Negated(Clause, frozen=True):
    """The clause `-a`."""

    clause: Clause


class Preferred(Clause, frozen=True):
    """The clause `~a`. Every document matches, and those that match the inner clause get its score."""

    clause: Clause


class YieldedDistance(Struct, frozen=True):
    """A distance that the results carry like a field."""

    field: int
    vector: Vector
    radius: float | None
    """Radius of a range, beyond which a document has no such distance; None for KNN."""


class NearestNeighbors(Struct, frozen=True):
    """The suffix `=>[KNN count @field $vector AS name]`."""

    count: int
    name: bytes
    """Name of the distance in `Query.distances`."""


class Query(Struct, frozen=True):
    root: Clause
    nearest: NearestNeighbors | None
    distances: dict[bytes, YieldedDistance]
    """By the name that AS or $YIELD_DISTANCE_AS gives."""
