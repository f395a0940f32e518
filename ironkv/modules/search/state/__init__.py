"""Search: the contents of indexes, and the queries on them.

The contents are not part of the replicated state: each node derives them from its keys. But the result of a
query depends only on the keys and the definition. It does not depend on the order in which a node has indexed
the documents, or on whether some of them come from a draft. A query changes nothing that lasts, so it may be
interrupted at any point (`ironkv.interruption`).

Reading order
    indexes          the table of definitions and aliases, which alone is replicated
    indexer          keeps the contents in step with the keys
    contents         the documents of an index, each with a number, and a store for each field:
                     `postings` for tags and words, `columns` for numbers and places, and `vectors`
    extraction       what an index takes from a document, by `loading`, `text` and `literals`.
                     `extraction_timer` aborts one that takes too long
    view             an index as one query sees it
    query            the tree of clauses, which `query_parser` builds from the tokens of `query_scanner`
    evaluation       the documents that match a clause, by `term_selectors` and `proximity`
    scoring          BM25STD and TFIDF
    matching         KNN, and the orders of a result
    search           the options and the reply of FT.SEARCH, with `options` and `results`
    aggregation      FT.AGGREGATE

This file imports nothing, because most modules here need numpy, and a node without indexes must not load it.
"""
