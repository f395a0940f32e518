"""The queries: FT.SEARCH, FT.AGGREGATE and FT.TAGVALS.

`modules.search.state` runs them, and is imported only once there is an index. `modules.search.node.cursors`
serves FT.CURSOR.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from ironkv.modules.search.commands.definitions import named_prefixes
from ironkv.modules.search.commands.flags import OF_SEARCH
from ironkv.modules.search.commands.views import contents_of, cost_of_view, settings_of, view_of
from ironkv.resp.replies import Reply
from ironkv.state.commands.containers import container
from ironkv.state.commands.costs.model import Cost, Sizes
from ironkv.state.commands.local import declare
from ironkv.state.commands.table import READ, Args, command, cost_of, prefixes_of
from ironkv.state.keyspace.keyspace import Database

QUERY_NS: Final = 300_000
"""Work of a query apart from its length and its documents."""
QUERY_BYTE_NS: Final = 2_000
"""Work for each byte of a query, which is parsed and evaluated in Python."""
SCANNED_NS: Final = 20
"""Work for each document of the index: a few passes over columns."""
TAG_NS: Final = 500
ROW_NS: Final = 5_000
ARGUMENT_NS: Final = 1_000
EXPRESSION_BYTE_NS: Final = 300
"""Work for each row of an aggregation: in any case, for each argument, and for each byte of an expression."""
ASSUMED_ROWS: Final = 100
"""Matches that the estimate of an aggregation assumes, unless its query is `*`."""

_QUERY: Final = f"readonly @read {OF_SEARCH} +uses_index +queries_index"


@command("FT.SEARCH", -3, READ, _QUERY)
def ft_search(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the documents that match a query.

    FT.SEARCH index query [NOCONTENT] [VERBATIM] [NOSTOPWORDS] [WITHSCORES] [WITHSORTKEYS]
    [FILTER field min max] [GEOFILTER field longitude latitude radius unit] [INKEYS count key [key ...]]
    [INFIELDS count field [field ...]] [RETURN count identifier [AS name] ...] [SLOP slop] [INORDER]
    [LANGUAGE language] [SCORER scorer] [SORTBY field [ASC | DESC]] [LIMIT offset count] [TIMEOUT timeout]
    [PARAMS count name value [name value ...]] [DIALECT dialect]
    """
    view = view_of(db, args[1])

    from ironkv.modules.search.state.search import parse_search, search

    return search(view, parse_search(view.definition, args, settings_of(db)))


@command("FT.AGGREGATE", -3, READ, _QUERY)
def ft_aggregate(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the rows that some steps make of the documents that match a query.

    FT.AGGREGATE index query [VERBATIM] [LOAD numfields field [field ...]] [ADDSCORES] [SCORER scorer]
    [APPLY expression AS name] [FILTER expression]
    [GROUPBY numproperties property [property ...]
    [REDUCE reducer numarguments argument [argument ...] [AS name]]]
    [SORTBY numarguments argument [argument ...] [MAX count]] [LIMIT offset count]
    [WITHCURSOR [COUNT count] [MAXIDLE milliseconds]] [TIMEOUT timeout]
    [PARAMS count name value [name value ...]] [DIALECT dialect]

    With a cursor, the result is a `PagedResult`, which `Reads.open_cursor` turns into the reply.
    """
    view = view_of(db, args[1])

    from ironkv.modules.search.state.aggregation.aggregate import aggregate
    from ironkv.modules.search.state.aggregation.request import parse_aggregate

    return aggregate(view, parse_aggregate(view.definition, args, settings_of(db)))


@command("FT.TAGVALS", 3, READ, f"{_QUERY} @slow @dangerous")
def ft_tagvals(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the different values of a TAG field: FT.TAGVALS index field."""
    view = view_of(db, args[1])

    from ironkv.modules.search.state.search import tag_values

    return tag_values(view, args[2])


@cost_of("FT.SEARCH")
def _cost_of_search(sizes: Sizes, args: Args) -> Cost:
    """Estimate what is known before the query runs.

    The number of matches decides the rest, and finding it is the query itself. So a query is not refused for
    its matches, but is ended like any other read when it has used its time.
    """
    contents = contents_of(sizes.db, args[1])
    documents = 0 if contents is None else len(contents)
    work = QUERY_NS + QUERY_BYTE_NS * len(args[2]) + SCANNED_NS * documents
    return cost_of_view(sizes, args[1]) + Cost(work)


@cost_of("FT.AGGREGATE")
def _cost_of_aggregation(sizes: Sizes, args: Args) -> Cost:
    """Estimate the query, and the steps for the matches that are known before it runs."""
    contents = contents_of(sizes.db, args[1])
    rows = 0 if contents is None else len(contents)
    if args[2] != b"*":
        rows = min(rows, ASSUMED_ROWS)
    expression_bytes = sum(
        len(text) for keyword, text in pairwise(args) if keyword[:7].upper() in (b"APPLY", b"FILTER")
    )
    parsing_ns = QUERY_BYTE_NS * (expression_bytes + len(args))
    row_ns = ROW_NS + ARGUMENT_NS * len(args) + EXPRESSION_BYTE_NS * expression_bytes
    return _cost_of_search(sizes, args) + Cost(parsing_ns + rows * row_ns)


@cost_of("FT.TAGVALS")
def _cost_of_tag_values(sizes: Sizes, args: Args) -> Cost:
    contents = contents_of(sizes.db, args[1])
    tags = 0 if contents is None else contents.tag_count(args[2])
    return cost_of_view(sizes, args[1]) + Cost(QUERY_NS + TAG_NS * tags)


# -- cursors of FT.AGGREGATE, which `modules.search.node.cursors` serves

container(
    "FT.CURSOR",
    """
READ <index> <cursor-id> [COUNT <count>]
    Return the next rows of an FT.AGGREGATE WITHCURSOR, and the id for the rows after
    these. The id is 0 at the end.
DEL <index> <cursor-id>
    Close a cursor before its end.
""",
    flags=f"loading stale {OF_SEARCH}",
    traits=OF_SEARCH,
)
_CURSOR: Final = f"readonly @read {OF_SEARCH} +uses_index +uses_cursor +after_pending"
declare("FT.CURSOR|READ", -4, _CURSOR)
declare("FT.CURSOR|DEL", 4, _CURSOR)

prefixes_of("FT.SEARCH", "FT.AGGREGATE", "FT.TAGVALS")(named_prefixes)
prefixes_of("FT.CURSOR|READ", "FT.CURSOR|DEL")(lambda tables, args: named_prefixes(tables, args[1:]))

# -- options, which `modules.search.node.config` serves

container(
    "FT.CONFIG",
    """
GET <option>
    Return the value of an option of search, or of all options for *.
SET <option> <value>
    Change an option on this node.
""",
    flags=f"loading stale {OF_SEARCH}",
    traits=OF_SEARCH,
)
declare("FT.CONFIG|GET", 3, f"admin loading stale @admin {OF_SEARCH}")
declare("FT.CONFIG|SET", 4, f"admin loading stale @admin {OF_SEARCH} +after_pending +audited")
