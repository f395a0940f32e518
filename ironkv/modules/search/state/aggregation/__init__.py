"""FT.AGGREGATE: a pipeline of steps that turns the matches of a query into rows.

A pipeline runs to its end within one read, also with a cursor. So its result belongs to one state of the
keys, and a cursor only keeps finished rows (`modules.search.node.cursors`). Like a query, a pipeline changes
nothing that lasts, and may be interrupted at any point.

Reading order
    values              what a property of a row can be
    allowance           the limits on the memory and the work of one pipeline
    expressions         the tree of an expression, which `expression_parser` builds
    functions, times    the functions that expressions can call
    reducers            what REDUCE computes for a group
    execution           the rows, and what all steps of a running pipeline share
    steps               LOAD, APPLY, FILTER, GROUPBY, SORTBY and LIMIT
    request             the parser of the command
    aggregate           runs a request
    pages               the reply, as a whole or in pages

This file imports nothing, because every node imports `pages`, and the other modules need numpy.
"""
