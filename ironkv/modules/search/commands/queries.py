"""Handlers of the query commands FT.SEARCH, FT.AGGREGATE and FT.TAGVALS.

The handlers call the query engine in `modules.search.state`. They import the engine inside the function, so
that a node without indexes never loads numpy. FT.CURSOR and FT.CONFIG are only declared here, and are
implemented in `modules.search.node`.
"""

from typing import Final

from ironkv.modules.search.commands.definitions import named_prefixes
from ironkv.modules.search.commands.flags import OF_SEARCH
from ironkv.modules.search.commands.views import contents_of, settings_of, view_of
from ironkv.resp.replies import Reply
from ironkv.state.commands.containers import container
from ironkv.state.commands.costs.model import SEARCHED_ELEMENTS
from ironkv.state.commands.local import declare
from ironkv.state.commands.table import READ, Args, command, prefixes_of, size_hint_of
from ironkv.state.keyspace.keyspace import Database

# Lazy, because these need numpy. Use them only after `view_of`, see `import_engine`.
lazy from ironkv.modules.search.state.aggregation.aggregate import aggregate
lazy from ironkv.modules.search.state.aggregation.request import parse_aggregate
lazy from ironkv.modules.search.state.search import parse_search, search, tag_values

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

    return search(view, parse_search(view.definition, args, settings_of(db)))


@command("FT.AGGREGATE", -3, READ, _QUERY)
def ft_aggregate(db: Database, args: Args, now_ms: int) -> Reply:
    """Run a query, and transform its matches with a pipeline of steps such as GROUPBY and SORTBY.

    FT.AGGREGATE index query [VERBATIM] [LOAD numfields field [field ...]] [ADDSCORES] [SCORER scorer] [APPLY
    expression AS name] [FILTER expression] [GROUPBY numproperties property [property ...] [REDUCE reducer
    numarguments argument [argument ...] [AS name]]] [SORTBY numarguments argument [argument ...] [MAX count]]
    [LIMIT offset count] [WITHCURSOR [COUNT count] [MAXIDLE milliseconds]] [TIMEOUT timeout] [PARAMS count
    name value [name value ...]] [DIALECT dialect]

    With WITHCURSOR, the handler returns all rows as a `PagedResult`, which is not sent as it is. The server
    stores it in a new cursor, and replies with the first page (`Reads.open_cursor`).
    """
    view = view_of(db, args[1])

    return aggregate(view, parse_aggregate(view.definition, args, settings_of(db)))


@command("FT.TAGVALS", 3, READ, f"{_QUERY} @slow @dangerous")
def ft_tagvals(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the different values of a TAG field: FT.TAGVALS index field."""
    view = view_of(db, args[1])

    return tag_values(view, args[2])


@size_hint_of("FT.SEARCH", "FT.AGGREGATE", "FT.TAGVALS")
def _documents(db: Database, args: Args) -> int:
    contents = contents_of(db, args[1])
    return len(contents) if contents is not None and args[2] == b"*" else SEARCHED_ELEMENTS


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
    Change an option on all nodes.
""",
    flags=f"loading stale {OF_SEARCH}",
    traits=OF_SEARCH,
)
declare("FT.CONFIG|GET", 3, f"admin loading stale @admin {OF_SEARCH}")
declare("FT.CONFIG|SET", 4, f"admin loading stale @admin {OF_SEARCH} +after_pending +audited")
