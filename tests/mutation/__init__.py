"""Mutation tests: known bugs are planted one by one in a copy of the tree, and a test suite must fail.

    plant      what a bug consists of, and the search for the files `plants*.py`, which lie beside the tests
    __main__   copies the tree, plants the bugs, runs the suites, and reports

A bug whose source text is not found exactly once is stale. This is an error: update the bug.
"""
