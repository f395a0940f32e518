"""Search: the contents of indexes, and the queries on them.

The contents are not part of the replicated state: each node derives them from its keys (`indexer`).
This file imports nothing, because most modules here need numpy, and a node without indexes must not load it.
"""
