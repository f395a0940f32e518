"""FT.AGGREGATE, which passes the matches of a query through a pipeline of steps such as GROUPBY.

Each match becomes a *row* of named values, which are called *properties*. The whole pipeline runs within one
read, even with WITHCURSOR. So all rows reflect the same state of the keys, and a cursor only stores finished
rows (`modules.search.node.cursors`). A pipeline makes no lasting change, so it can be aborted at any point.

Reading order
    values              the types that a property can have
    allowance           limits the memory and CPU time of one pipeline
    expressions         the syntax tree of an expression, which `expression_parser` builds
    functions, times    the functions that expressions can call
    reducers            what REDUCE computes for a group
    execution           the rows, and the context that all steps of a running pipeline share
    steps               LOAD, APPLY, FILTER, GROUPBY, SORTBY and LIMIT
    request             parses the command
    aggregate           runs a request
    pages               builds the reply, as a whole or in pages

This file must import nothing. A node without indexes should not load numpy, but does import `pages`, and most
other files of this package need numpy.
"""
