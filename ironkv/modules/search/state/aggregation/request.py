"""Parser that turns the arguments of FT.AGGREGATE into a query and a list of pipeline steps.

It works in two passes. The first pass reads the options, and the steps such as APPLY and GROUPBY. The second
pass checks each `@name` that a step uses, and inserts a LOAD step if the value must be read from the
document. Two passes are needed because the query can define names too, as in `KNN 5 @v $q AS distance`, and
the query cannot be parsed before PARAMS, which may be the last argument.

https://redis.io/docs/latest/commands/ft.aggregate/
"""

import math
from collections.abc import Iterable
from typing import Final

from msgspec import Struct, field
from msgspec.structs import replace

from ironkv.errors import CommandError
from ironkv.modules.search.state.aggregation.expression_parser import ParsedExpression, parse_expression
from ironkv.modules.search.state.aggregation.pages import CursorOptions
from ironkv.modules.search.state.aggregation.reducers import parse_reduction
from ironkv.modules.search.state.aggregation.steps import (
    ApplyStep,
    ArrangeStep,
    FilterStep,
    GroupStep,
    LoadAllStep,
    LoadedProperty,
    LoadStep,
    PipelineStep,
    SortField,
)
from ironkv.modules.search.state.indexer import QuerySettings
from ironkv.modules.search.state.indexes import DocumentType, IndexDefinition
from ironkv.modules.search.state.literals import shown
from ironkv.modules.search.state.loading import identifier_of
from ironkv.modules.search.state.options import Words, parse_format, parse_limit, parse_scorer, parse_timeout
from ironkv.modules.search.state.query import Query
from ironkv.modules.search.state.query_parser import QueryOptions, parse_query
from ironkv.modules.search.state.scoring import Scorer
from ironkv.modules.search.state.search import parse_query_option

STEPS_MAX: Final = 128
"""Maximum steps of a request. Each step, and each implicit LOAD before it, uses a frame of Python's stack."""
EXPRESSION_BYTES_MAX: Final = 256 << 10
"""Maximum bytes of all expressions of a request."""
SORT_FIELDS_MAX: Final = 8
"""Maximum properties of SORTBY, as in Redis."""
KEY: Final = b"__key"
SCORE: Final = b"__score"

_SELECTS_NOTHING: Final = b"$[0:0]"
"""Path for a name that is neither a field nor a path. As in Redis, such a property exists without values."""


class AggregateOptions(Struct):
    query: QueryOptions = field(default_factory=QueryOptions)
    scorer: Scorer = Scorer.BM25STD
    adds_scores: bool = False
    cursor: CursorOptions | None = None


class AggregateRequest(Struct):
    """A parsed FT.AGGREGATE."""

    query: Query
    steps: list[PipelineStep]
    options: AggregateOptions


def parse_aggregate(
    definition: IndexDefinition, args: list[bytes], settings: QuerySettings | None = None
) -> AggregateRequest:
    """Parse `FT.AGGREGATE index query [option | step ...]`. Raises CommandError."""
    options = AggregateOptions()
    rows_max = math.inf
    if settings is not None:
        options.query.dialect = settings.default_dialect
        rows_max = settings.max_aggregate_results
    words = Words(args, 3)
    reader = _StepReader(definition, words, rows_max)
    while words:
        word = words.take("")
        keyword = word[:32].upper()
        if not (
            reader.read(keyword)
            or _parse_option(keyword, words, options)
            or parse_query_option(keyword, words, options.query)
        ):
            raise CommandError(
                f"Unknown argument `{shown(word)}` at position {words.position - 3} for <main>"
            )
    query = parse_query(definition, args[2], options.query)
    planner = _StepPlanner(definition, [*query.distances, SCORE] if options.adds_scores else query.distances)
    for step in reader.steps:
        planner.add(step)
    return AggregateRequest(query, planner.steps, options)


def _parse_option(keyword: bytes, words: Words, options: AggregateOptions) -> bool:
    """Read the arguments of an option, and return whether the keyword is known."""
    match keyword:
        case b"ADDSCORES":
            options.adds_scores = True
        case b"SCORER":
            options.scorer = parse_scorer(words)
        case b"WITHCURSOR":
            options.cursor = _parse_cursor_options(words)
        case b"TIMEOUT":
            parse_timeout(words)  # it limits the wait for the index, which is over now
        case b"FORMAT":
            parse_format(words)
        case b"RETURN" | b"HIGHLIGHT" | b"SUMMARIZE":
            raise CommandError(f"{keyword.decode()} is not supported on FT.AGGREGATE")
        case _:
            return keyword in (b"WITHCOUNT", b"WITHOUTCOUNT")  # the total is always exact
    return True


def _parse_cursor_options(words: Words) -> CursorOptions:
    def positive(option: str) -> int:
        number = words.count(option)
        if not number:
            raise CommandError(f"Bad arguments for {option}: Value is outside acceptable bounds")
        return number

    options = CursorOptions()
    while True:
        if words.take_if(b"COUNT"):
            options = replace(options, count=positive("COUNT"))
        elif words.take_if(b"MAXIDLE"):
            options = replace(options, max_idle_ms=positive("MAXIDLE"))
        else:
            return options


class _StepReader:
    """First pass: the steps as the request names them."""

    def __init__(self, definition: IndexDefinition, words: Words, rows_max: float) -> None:
        self._rows_max = rows_max
        self.steps: list[PipelineStep] = []
        self._definition = definition
        self._fields = {each.name: each for each in definition.fields}
        self._words = words
        self._expression_bytes = 0
        self._arranged_at: int | None = None
        """Position of the step for SORTBY and LIMIT since the last GROUPBY."""

    def read(self, keyword: bytes) -> bool:
        """Read the arguments of a step, and return whether the keyword begins one."""
        words = self._words
        match keyword:
            case b"LOAD":
                self.steps.append(LoadAllStep() if words.take_if(b"*") else self._load())
            case b"APPLY":
                text = words.value("APPLY/FILTER")
                name = words.take("AS needs argument") if words.take_if(b"AS") else text
                self.steps.append(ApplyStep(self._expression(text), name))
            case b"FILTER":
                self.steps.append(FilterStep(self._expression(words.value("APPLY/FILTER"))))
            case b"GROUPBY":
                self.steps.append(self._group())
                self._arranged_at = None
            case b"SORTBY":
                self._sort()
            case b"LIMIT":
                offset, count = parse_limit(words, self._rows_max)
                at, step = self._arrange_step()
                self.steps[at] = replace(step, offset=offset, count=count)
            case _:
                return False
        if len(self.steps) > STEPS_MAX:
            raise CommandError(f"ERR an aggregation may have at most {STEPS_MAX} steps")
        return True

    def _expression(self, text: bytes) -> ParsedExpression:
        self._expression_bytes += len(text)
        if self._expression_bytes > EXPRESSION_BYTES_MAX:
            raise CommandError(
                f"ERR the expressions of an aggregation may have at most {EXPRESSION_BYTES_MAX} bytes"
            )
        return parse_expression(text)

    def _load(self) -> LoadStep:
        words = Words(self._words.counted("LOAD"), 0)
        properties = []
        while words:
            source = name = words.take("").removeprefix(b"@")
            if words.take_if(b"AS"):
                name = words.take("LOAD path AS name - must be accompanied with NAME")
                if name.upper() == b"AS":
                    raise CommandError("Alias for LOAD cannot be `AS`")
            if source == KEY:
                properties.append(LoadedProperty(name, None))
            else:
                identifier = identifier_of(self._definition, source)
                if identifier is None:
                    identifier = _SELECTS_NOTHING
                properties.append(LoadedProperty(name, identifier, self._fields.get(source)))
        return LoadStep(properties)

    def _group(self) -> GroupStep:
        names = self._words.counted("GROUPBY")
        for name in names:
            if not name.startswith(b"@"):
                raise CommandError(
                    f"Bad arguments for GROUPBY: Unknown property `{shown(name)}`. "
                    f"Did you mean `@{shown(name)}`?"
                )
        reductions = []
        while self._words.take_if(b"REDUCE"):
            reductions.append(parse_reduction(self._words))
        return GroupStep([name[1:] for name in names], reductions)

    def _sort(self) -> None:
        at, step = self._arrange_step()
        if step.sort_by is not None:
            raise CommandError("Multiple SORTBY steps are not allowed. Sort multiple fields in a single step")
        fields: list[SortField] = []
        for word in self._words.counted("SORTBY"):
            if word.startswith(b"@"):
                if len(fields) == SORT_FIELDS_MAX:
                    raise CommandError(f"Cannot sort by more than {SORT_FIELDS_MAX} fields")
                fields.append(SortField(word[1:]))
            elif fields and word.upper() in (b"ASC", b"DESC"):
                fields[-1] = SortField(fields[-1].name, word.upper() == b"DESC")
            else:
                raise CommandError(f"MISSING ASC or DESC after sort field ({shown(word)})")
        maximum = self._words.count("MAX") if self._words.take_if(b"MAX") else 0
        self.steps[at] = replace(step, sort_by=fields, count=maximum or step.count)

    def _arrange_step(self) -> tuple[int, ArrangeStep]:
        """Return the position and the step that SORTBY and LIMIT share. Add the step if it is missing."""
        if self._arranged_at is None:
            self._arranged_at = len(self.steps)
            self.steps.append(ArrangeStep())
        step = self.steps[self._arranged_at]
        assert isinstance(step, ArrangeStep)
        return self._arranged_at, step


class _StepPlanner:
    """Second pass: checks the names of properties, and loads the fields of the index that steps use."""

    def __init__(self, definition: IndexDefinition, yielded: Iterable[bytes]) -> None:
        self.steps: list[PipelineStep] = []
        self._is_on_hashes = definition.on is DocumentType.HASH
        self._fields = {each.name: each for each in definition.fields}
        self._known = set(yielded)
        """Names of the properties that the rows may have at this point."""
        self._implicit: set[bytes] = set()
        """The known properties that were loaded implicitly. A later LOAD or APPLY may replace them."""
        self._has_loaded_all = False
        self._is_grouped = False
        self._has_all_matches = True

    def add(self, step: PipelineStep) -> None:
        match step:
            case LoadStep() | LoadAllStep() if self._is_grouped:
                raise CommandError("LOAD cannot be applied after projectors or reducers")
            case LoadStep():
                step = LoadStep([each for each in step.properties if self._declare(each.name)])
            case LoadAllStep():
                self._has_loaded_all = True
            case ApplyStep():
                self._provide(step.expression.properties, "Property `{}` not loaded nor in pipeline")
                self._declare(step.name)
            case FilterStep():
                self._provide(step.expression.properties, "Property `{}` not loaded nor in pipeline")
                self._has_all_matches = False
            case GroupStep():
                self._group(step)
            case ArrangeStep():
                names = [each.name for each in step.sort_by or ()]
                self._provide(names, "Property `{}` not loaded nor in schema")
                step = replace(step, takes_all_matches=self._has_all_matches)
        self.steps.append(step)

    def _declare(self, name: bytes) -> bool:
        """Note that a step sets a property, and return whether no earlier step has asked for it."""
        is_new = name not in self._known or name in self._implicit
        self._known.add(name)
        self._implicit.discard(name)
        return is_new

    def _group(self, step: GroupStep) -> None:
        sources = [name for each in step.reductions for name in each.sources]
        self._provide([*step.names, *sources], "No such property `{}`")
        self._known = set()
        self._implicit = set()
        for name in (*step.names, *(each.name for each in step.reductions)):
            if not self._declare(name):
                raise CommandError(f"Property `{shown(name)}` specified more than once")
        self._is_grouped = True
        self._has_all_matches = False

    def _provide(self, names: Iterable[bytes], error_text: str) -> None:
        """Add an implicit LOAD step for any of `names` that the rows do not have yet. Raises CommandError."""
        loaded = []
        for name in names:
            if name in self._known:
                continue
            described = self._fields.get(name)
            if self._is_grouped:
                raise CommandError(error_text.format(shown(name)))
            if described is not None:
                as_sorted = described.sortable and not self._has_loaded_all
                loaded.append(LoadedProperty(name, described.identifier, described, as_sorted))
            elif name == KEY:
                loaded.append(LoadedProperty(name, None))
            elif not (self._has_loaded_all and (self._is_on_hashes or name == b"$")):
                raise CommandError(error_text.format(shown(name)))
            self._known.add(name)
            self._implicit.add(name)
        if loaded:
            self.steps.append(LoadStep(loaded))
