"""The search engine: index data structures, the query parser, and query execution.

Only the definitions of indexes are replicated. Each node builds the *contents* of an index, such as its
inverted lists and vectors, from its own keys. All nodes still give the same answer, because a result depends
only on the keys and the definition. It does not depend on the order in which the documents were indexed, or
on whether some of them are uncommitted. A query makes no lasting change, so it can be aborted at any point
(`ironkv.interruption`).

Reading order
    indexes          the replicated table of definitions and aliases
    indexer          updates the contents when keys change
    requirements     tells whether this machine can load the modules below
    contents         numbers the documents of an index, and has a data structure for each field:
                     `postings` for tags and words, `columns` for numbers and coordinates, and `vectors`
    extraction       reads the indexed values from a document, using `loading`, `text` and `literals`.
                     `extraction_timer` aborts this if it takes too long
    view             an index with the corrections that one query needs
    query            the syntax tree of a query, which `query_parser` and `query_scanner` build
    evaluation       finds the documents that match a clause, using `term_selectors` and `proximity`
    scoring          BM25STD and TFIDF
    matching         KNN, and the sorting of results
    search           the options and the reply of FT.SEARCH, with `options` and `results`
    aggregation      FT.AGGREGATE

This file imports nothing, because most modules here need numpy, and a node without indexes must not load
numpy.
"""
