"""Search on a node: the work between entries that keeps indexes current, and the clients that wait for it.

Guarantees
    Indexing runs in short slices, so the node keeps voting and serving other commands.
    A query waits until its index is built, and fails after its timeout. It never returns a part.
    A leader slows the writers of indexed keys before the backlog grows.

Reading order
    part       builds the features
    indexing   the slices, the queries that wait, and the fields of INFO
    backlog    the gate that slows writers
    cursors    the rows that FT.AGGREGATE leaves for FT.CURSOR READ
    config     FT.CONFIG
    metrics, index_browser   for the HTTP port

`modules.search.state.indexer` notes the changed keys and indexes them, and `modules.search.commands.views`
makes a query exact. DESIGN.md has the reasons.
"""
