"""The background work of search on a node: keeping indexes up to date, and making clients wait for that.

Guarantees
    Indexing runs a few milliseconds at a time, so the node keeps voting and serving other commands.
    A query waits until its index is built, or fails at its timeout. It never returns a partial result.
    If indexing falls behind, the leader delays writes to indexed keys, so that the backlog stays small.

Reading order
    part       creates the components below when the node starts
    indexing   schedules background indexing, suspends queries, and reports to INFO
    backlog    delays writes while indexing is behind
    cursors    stores the results of FT.AGGREGATE WITHCURSOR for FT.CURSOR READ
    config     FT.CONFIG
    metrics, index_browser   Prometheus metrics, and the web console's page for indexes

`modules.search.state.indexer` records which keys have changed and indexes them, and
`modules.search.commands.views` makes up for the remaining lag when a query runs. DESIGN.md explains the
design.
"""
