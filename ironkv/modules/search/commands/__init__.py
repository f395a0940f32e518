"""The FT.* commands. The module's `state` has the query engine, and its `node` the work between entries.

Reading order
    flags         the flags that all these commands share
    schema        parses the definition of an index
    definitions   FT.CREATE, FT.ALTER and the aliases: writes to `modules.search.state.indexes`
    views         what a query sees of an index: on the keyspace, within an entry, or on a draft
    queries       FT.SEARCH and FT.TAGVALS
    drop          FT.DROPINDEX and FT.DROP, and how the leader decides which documents they delete
    index_info    FT.INFO and the lists of indexes and aliases
    unsupported   the commands that IronKV refuses by name
"""
