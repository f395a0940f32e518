"""The steps of an FT.AGGREGATE pipeline. Each step is a generator that consumes rows and yields rows.

LOAD, APPLY, FILTER and LIMIT without SORTBY process one row at a time. Only GROUPBY and SORTBY accumulate
data, and they charge that memory to the aggregation's budget (`Allowance`). So counting a million documents
by tag needs memory only for the groups, not for the documents.
"""

from collections.abc import Iterable, Iterator
from itertools import product
from typing import Final

from msgspec import Struct

from ironkv.modules.search.state.aggregation.allowance import Allowance
from ironkv.modules.search.state.aggregation.execution import ROW_BYTES, PipelineRow, PipelineRun
from ironkv.modules.search.state.aggregation.expression_parser import ParsedExpression
from ironkv.modules.search.state.aggregation.reducers import Reducer, Reduction
from ironkv.modules.search.state.aggregation.values import (
    VALUE_BYTES,
    FirstNumber,
    FirstString,
    PropertyValue,
    Scalar,
    as_key,
    elements_of,
    size_of,
    sort_key,
)
from ironkv.modules.search.state.indexes import DocumentType, FieldType, IndexField
from ironkv.modules.search.state.literals import parse_number
from ironkv.modules.search.state.loading import ARRAYS_DIALECT, LoadedDocument
from ironkv.modules.search.state.matching import first_in_order

PROPERTY_NS: Final = 1_000
"""Work of loading, grouping, reducing or sorting one property of one row."""
REDUCER_BYTES: Final = 300
"""Memory of a reducer's state before it has kept any value."""
SORTED_BY_DEFAULT: Final = 10
"""Rows that SORTBY returns without MAX or LIMIT, as in Redis."""
SORT_SLACK: Final = 32
"""A sort for the first n rows collects 2n rows plus this many, and then discards all but the first n."""

type Rows = Iterable[PipelineRow]


class PipelineStep(Struct, frozen=True):
    def run(self, rows: Rows, run: PipelineRun) -> Iterator[PipelineRow]:
        """Yield the resulting rows. The step may change those that it takes. Raises CommandError."""
        raise NotImplementedError


# -- LOAD


class LoadedProperty(Struct, frozen=True):
    """A property that comes from the document."""

    name: bytes
    identifier: bytes | None
    """Hash field or JSON path; None for the key."""
    field: IndexField | None = None
    """Field of the index with this identifier, if there is one."""
    as_sorted: bool = False
    """Whether to load the sort value of a SORTABLE field, which is in lower case unless the field has UNF."""


class LoadStep(PipelineStep, frozen=True):
    properties: list[LoadedProperty]

    def run(self, rows: Rows, run: PipelineRun) -> Iterator[PipelineRow]:
        for row in rows:
            assert row.key is not None
            run.allowance.spend(PROPERTY_NS * len(self.properties))
            for wanted in self.properties:
                if wanted.identifier is None:
                    row.properties[wanted.name] = row.key
                    continue
                for value in _load(run.document(row.key), wanted, wanted.identifier, run):
                    run.allowance.make(2 * VALUE_BYTES + size_of(value))
                    row.properties[wanted.name] = value
            yield row


def _load(
    document: LoadedDocument, wanted: LoadedProperty, identifier: bytes, run: PipelineRun
) -> list[Scalar]:
    """Return a list of the property's value, or an empty list if the document has none."""
    field = wanted.field
    if wanted.as_sorted and field is not None:
        sorted_value = document.sort_value(field)
        return [] if sorted_value is None else [sorted_value]
    texts = document.shown(identifier)
    if not texts or texts[0] is None:
        return [*texts]
    text = texts[0]
    if run.dialect == ARRAYS_DIALECT and run.definition.on is DocumentType.JSON:
        first = document.sort_value(IndexField(identifier, b"", field.type if field else FieldType.TAG))
        both = FirstNumber(first) if isinstance(first, float) else FirstString(first or b"")
        both.all_matches = text
        return [both]
    if field is not None and field.type is FieldType.NUMERIC and (number := parse_number(text)) is not None:
        return [number]
    return [text]


class LoadAllStep(PipelineStep, frozen=True):
    """`LOAD *`. A field of the document never replaces a distance or a computed property."""

    def run(self, rows: Rows, run: PipelineRun) -> Iterator[PipelineRow]:
        for row in rows:
            assert row.key is not None
            for name, value in run.document(row.key).all().items():
                run.allowance.make(4 * VALUE_BYTES + len(name) + len(value))
                row.properties.setdefault(name, value)
            yield row


# -- APPLY and FILTER


class ApplyStep(PipelineStep, frozen=True):
    expression: ParsedExpression
    name: bytes

    def run(self, rows: Rows, run: PipelineRun) -> Iterator[PipelineRow]:
        for row in rows:
            run.allowance.spend(self.expression.work_ns)
            row.properties[self.name] = self.expression.root.evaluate(row, run)
            yield row


class FilterStep(PipelineStep, frozen=True):
    expression: ParsedExpression

    def run(self, rows: Rows, run: PipelineRun) -> Iterator[PipelineRow]:
        for row in rows:
            run.allowance.spend(self.expression.work_ns)
            if self.expression.root.evaluate(row, run):
                yield row


# -- GROUPBY


class GroupStep(PipelineStep, frozen=True):
    """GROUPBY. The groups are in the order of their first rows."""

    names: list[bytes]
    reductions: list[Reduction]

    def run(self, rows: Rows, run: PipelineRun) -> Iterator[PipelineRow]:
        allowance = run.allowance
        visit_ns = PROPERTY_NS * (1 + len(self.names) + len(self.reductions))
        groups: dict[tuple[Scalar, ...], list[Reducer]] = {}
        for row in rows:
            for values in self._groups_of(row, allowance):
                size = size_of(values)
                allowance.spend(visit_ns + size)
                reducers = groups.get(values)
                if reducers is None:
                    allowance.retain(ROW_BYTES + size + REDUCER_BYTES * len(self.reductions))
                    reducers = groups[values] = [each.begin() for each in self.reductions]
                for reducer in reducers:
                    reducer.add(row.properties, allowance)
        run.note_total(None)
        for values, reducers in groups.items():
            allowance.begin_row()
            properties: dict[bytes, PropertyValue] = dict(zip(self.names, values, strict=True))
            for reduction, reducer in zip(self.reductions, reducers, strict=True):
                properties[reduction.name] = reducer.result()
            yield PipelineRow(None, properties)

    def _groups_of(self, row: PipelineRow, allowance: Allowance) -> Iterable[tuple[Scalar, ...]]:
        """Return the GROUPBY values of each group to which a row belongs.

        A row normally belongs to one group. If a grouped property is a list, such as `[a, b]`, the row
        belongs both to the group `a` and to the group `b`.
        """
        choices = []
        for name in self.names:
            elements = elements_of(row.properties.get(name)) or (None,)
            if len(elements) > 1:
                allowance.make(VALUE_BYTES * len(elements))
            choices.append(map(as_key, elements))
        return product(*choices)


# -- SORTBY and LIMIT


class SortField(Struct, frozen=True):
    name: bytes
    descending: bool = False


class ArrangeStep(PipelineStep, frozen=True):
    """SORTBY, LIMIT, or both. As in Redis, they are one step unless a GROUPBY is between them."""

    sort_by: list[SortField] | None = None
    offset: int = 0
    count: int | None = None
    """None if neither MAX nor LIMIT has given one."""
    takes_all_matches: bool = False
    """Whether no earlier step drops or groups rows, so that their number is known without counting."""

    def run(self, rows: Rows, run: PipelineRun) -> Iterator[PipelineRow]:
        if self.count is None:
            end = SORTED_BY_DEFAULT
        else:
            end = self.offset + self.count
        if self.sort_by and end:
            first = self._first_rows(self.sort_by, rows, end, run)
            first.reverse()
            for position in range(len(first)):
                row, size = first.pop()
                run.allowance.release(size)
                run.allowance.begin_row()
                if position >= self.offset:
                    yield row
            return
        total = 0
        for total, row in enumerate(rows, 1):
            if self.offset < total <= end:
                yield row
            if total >= end and self.takes_all_matches:
                break
        run.note_total(run.match_count if self.takes_all_matches else total)

    def _first_rows(
        self, sort_by: list[SortField], rows: Rows, count: int, run: PipelineRun
    ) -> list[tuple[PipelineRow, int]]:
        """Return the first rows in order, each with the bytes that the allowance holds for it."""
        allowance = run.allowance
        kept: list[tuple[PipelineRow, int]] = []

        def drop_others() -> None:
            kept[:] = _sorted(kept, sort_by)
            allowance.release(sum(size for _, size in kept[count:]))
            del kept[count:]

        total = 0
        for row in rows:
            total += 1
            size = row.size()
            allowance.spend(size + 2 * PROPERTY_NS * len(sort_by))
            allowance.retain(size)
            kept.append((row, size))
            if len(kept) >= 2 * count + SORT_SLACK:
                drop_others()
        drop_others()
        run.note_total(total)
        return kept


def _sorted(
    entries: list[tuple[PipelineRow, int]], sort_by: list[SortField]
) -> list[tuple[PipelineRow, int]]:
    """Sort by each field in turn, beginning with the last. Rows that tie keep their order."""
    for field in reversed(sort_by):
        direction = -1 if field.descending else 1
        keyed = (
            (*sort_key(row.properties.get(field.name), descending=field.descending), direction * position)
            for position, (row, _) in enumerate(entries)
        )
        ordered = first_in_order(keyed, len(entries), descending=field.descending)
        entries = [entries[direction * key[-1]] for key in ordered]
    return entries
