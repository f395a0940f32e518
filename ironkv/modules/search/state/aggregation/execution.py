"""The rows that pass through an FT.AGGREGATE pipeline, and the context that all its steps share."""

from collections.abc import Iterator
from typing import Final

from msgspec import Struct
from pyroaring import BitMap

from ironkv.modules.json.state.document import JsonDocument
from ironkv.modules.json.state.effort import Effort
from ironkv.modules.search.state.aggregation.allowance import Allowance
from ironkv.modules.search.state.aggregation.values import VALUE_BYTES, PropertyValue, size_of
from ironkv.modules.search.state.evaluation import Evaluator
from ironkv.modules.search.state.loading import LoadedDocument
from ironkv.modules.search.state.postings import Postings
from ironkv.modules.search.state.query import AllOf, AnyOf, Clause, HasTerm, Preferred
from ironkv.modules.search.state.view import IndexView

ROW_BYTES: Final = 400
"""Memory of a row without its properties, with its entries in the lists of a sort."""
DOCUMENT_NS: Final = 3_000
DECODED_BYTE_NS: Final = 10
"""Work of reading a document, and of each byte of a JSON document."""
TERM_NS: Final = 1_000
"""Work of looking for one term in one document."""


class PipelineRow(Struct, gc=False):
    """One row: a document, or a group once it has passed GROUPBY."""

    key: bytes | None
    """Key of the document; None for a group."""
    properties: dict[bytes, PropertyValue]
    """In the order of the reply. A property that the document lacks is missing, which differs from null."""

    def size(self) -> int:
        """Return the bytes that a step holds if it keeps the row."""
        names = sum(map(len, self.properties)) + 2 * VALUE_BYTES * len(self.properties)
        return ROW_BYTES + names + sum(map(size_of, self.properties.values()))


class PipelineRun:
    """One execution of a pipeline. It is valid as long as its view is."""

    def __init__(self, view: IndexView, root: Clause, dialect: int, match_count: int) -> None:
        self.definition = view.definition
        self.dialect = dialect
        self.match_count = match_count
        self.allowance = Allowance(view.check_room)
        self._view = view
        self._root = root
        self._total: int | None = None
        self._document: tuple[bytes, LoadedDocument, Effort] | None = None
        """The last document with its key. The steps for one row follow each other, and decode it once."""
        self._terms: dict[int, dict[tuple[int, bytes], None]] = {}
        """The query's terms with their fields, by the position of the layer."""

    def note_total(self, total: int | None) -> None:
        """Note the number of rows before SORTBY or LIMIT, or None if GROUPBY has made new rows since."""
        self._total = total

    def total(self, returned: int) -> int:
        """Return the number at the head of a reply with so many rows."""
        return returned if self._total is None else self._total

    def document(self, key: bytes) -> LoadedDocument:
        """Return the document of a row. Raises what `IndexView.read` raises."""
        if self._document is not None:
            last_key, document, effort = self._document
            if last_key is key:
                return document
            self.allowance.spend(effort.work_ns)  # each document has its own limit for paths
        value = self._view.read(key)
        size = value.size if isinstance(value, JsonDocument) else 0
        self.allowance.spend(DOCUMENT_NS + DECODED_BYTE_NS * size)
        effort = Effort.limited(size)
        document = LoadedDocument(self.definition, value, self.dialect, effort)
        self._document = key, document, effort
        return document

    def matched_terms(self, key: bytes, maximum: int) -> tuple[bytes, ...]:
        """Implement `matched_terms()`: return the query's words and tags that occur in one document.

        The result has at most `maximum` terms, in the order of the query.
        """
        view = self._view
        found: dict[bytes, None] = {}
        for layer, (contents, visible) in enumerate(zip(view.layers, view.visible, strict=True)):
            number = contents.number_of.get(key)
            if number is None or number not in visible:
                continue
            document = BitMap((number,))
            evaluator = Evaluator(contents, visible)
            for field, term in self._terms_of(layer, evaluator):
                self.allowance.spend(TERM_NS)
                if len(found) < maximum and evaluator.store(field, Postings).documents((term,), document):
                    found[term] = None
        self.allowance.make(VALUE_BYTES * len(found))
        return tuple(found)

    def _terms_of(self, layer: int, evaluator: Evaluator) -> dict[tuple[int, bytes], None]:
        if layer not in self._terms:
            terms: dict[tuple[int, bytes], None] = {}
            for clause in _wanted_terms(self._root):
                for selector in clause.selectors:
                    for field in clause.fields:
                        for term in evaluator.terms(selector, field):
                            self.allowance.spend(TERM_NS)
                            self.allowance.retain(3 * VALUE_BYTES)
                            terms[field, term] = None
            self._terms[layer] = terms
        return self._terms[layer]


def _wanted_terms(root: Clause) -> Iterator[HasTerm]:
    """Yield the clauses with words or tags, except for negated ones."""
    left = [root]
    while left:
        match clause := left.pop():
            case HasTerm():
                yield clause
            case AllOf() | AnyOf():
                left += reversed(clause.clauses)
            case Preferred():
                left.append(clause.clause)
