"""Handlers of the FT.* commands, such as FT.CREATE and FT.SEARCH.

The query engine that they call is in `modules.search.state`, and background indexing is in
`modules.search.node`.

Reading order
    flags         the command flags that all FT.* commands share
    schema        parses the arguments of FT.CREATE and FT.ALTER
    definitions   FT.CREATE, FT.ALTER and the alias commands
    views         brings an index up to date for one query, also inside a transaction
    queries       FT.SEARCH, FT.AGGREGATE and FT.TAGVALS
    drop          FT.DROPINDEX and FT.DROP, and how the leader decides which documents they delete
    index_info    FT.INFO, FT._LIST and FT.ALIASLIST
    unsupported   error messages for the FT.* commands that IronKV does not have
"""
