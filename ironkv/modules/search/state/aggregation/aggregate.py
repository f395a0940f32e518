"""FT.AGGREGATE: runs the steps of a request on the matches of its query."""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Final

from ironkv.modules.search.state.aggregation.execution import PipelineRow, PipelineRun
from ironkv.modules.search.state.aggregation.pages import (
    REPLY_ROW_BYTES,
    FinishedRow,
    PagedResult,
    finished_size,
    rows_reply,
)
from ironkv.modules.search.state.aggregation.request import SCORE, AggregateRequest
from ironkv.modules.search.state.aggregation.values import PropertyValue, in_reply, size_of
from ironkv.modules.search.state.matching import Matches
from ironkv.modules.search.state.view import IndexView
from ironkv.resp.replies import Reply

ROW_NS: Final = 2_000
"""Work of one match, and of one row of the result."""


def aggregate(view: IndexView, request: AggregateRequest) -> Reply:
    """Return the reply, or a `PagedResult` for WITHCURSOR.

    Raises CommandError, and whatever `view.read` raises.
    """
    options = request.options
    found = Matches(view, request.query, options.scorer)
    run = PipelineRun(view, request.query.root, options.query.dialect, len(found))
    rows: Iterable[PipelineRow] = _first_rows(found, options.adds_scores, run)
    for step in request.steps:
        rows = step.run(rows, run)
    finished: deque[FinishedRow] = deque()
    size_bytes = 0
    for row in rows:
        words: list[object] = []
        for name, value in row.properties.items():
            # A row may have the same long list under many names, and the reply has a copy for each.
            if isinstance(value, tuple):
                run.allowance.make(size_of(value))
            words += name, in_reply(value)
        finished.append(tuple(words))
        size = finished_size(finished[-1])
        size_bytes += size
        run.allowance.retain(size if options.cursor else size + REPLY_ROW_BYTES)
        run.allowance.spend(ROW_NS + size)
    if options.cursor is None:
        return rows_reply(run.total(len(finished)), finished)
    return PagedResult(view.definition, options.cursor, finished, size_bytes)


def _first_rows(found: Matches, with_scores: bool, run: PipelineRun) -> Iterator[PipelineRow]:
    for hit in found.hits(with_scores):
        run.allowance.begin_row()
        run.allowance.spend(ROW_NS * (1 + len(hit.distances)))
        properties: dict[bytes, PropertyValue] = {**hit.distances}
        if with_scores:
            properties[SCORE] = hit.score
        yield PipelineRow(hit.key, properties)
