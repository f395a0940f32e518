"""Planted bugs that the tests of this folder must catch (`tools/mutate`)."""

from tests.mutation.plant import WHOLE, Plant

DROPS = ("tests/modules/search/node/test_drop.py",)
BROKEN_INDEXES = ("tests/modules/search/node/test_broken_indexes.py",)
QUERIES = ("tests/modules/search/node/test_queries.py", WHOLE)

PLANTS = (
    Plant(
        "a query on a draft misses the draft's changes",
        "modules/search/commands/views.py",
        "    return [key for key in changes.keys if key.startswith(definition.prefixes)]",
        "    return []",
        QUERIES,
    ),
    Plant(
        "a query on a draft uses the index of a database that the draft has swapped",
        "modules/search/commands/views.py",
        "if changes is None or changes.is_replaced:",
        "if changes is None:",
        QUERIES,
    ),
    Plant(
        "a query leaves the dirty keys to the next slice",
        "modules/search/commands/views.py",
        "while index.has_dirty_key():",
        "while False:",
        QUERIES,
    ),
    Plant(
        "a query misses the changed keys that many indexes share",
        "modules/search/commands/views.py",
        "while indexer.shared.backlog_before(index):",
        "while False:",
        QUERIES,
    ),
    Plant(
        "a query uses an index that is half built",
        "modules/search/commands/views.py",
        "    if index is None or not index.is_built:\n        changed",
        "    if index is None:\n        changed",
        ("tests/modules/search/node/test_indexing.py", WHOLE),
    ),
    Plant(
        "a query finds a key whose expiry is not logged yet",
        "modules/search/commands/views.py",
        "contents.due(keyspace.now_ms)",
        "contents.due(0)",
        QUERIES,
    ),
    Plant(
        "EXPIRE makes an index forget that a field has expired",
        "modules/search/state/indexer.py",
        "elif has_new_value or contents.deadline(key) <= database.keyspace.stamp_ms:",
        "elif has_new_value:",
        QUERIES,
    ),
    Plant(
        "an index survives SWAPDB",
        "modules/search/state/indexer.py",
        "                index.free_later()\n                index.restart()",
        "                pass",
        QUERIES,
    ),
    Plant(
        "an index misses a document that RENAME or COPY has created",
        "modules/search/state/indexer.py",
        'frozenset({b"expire", b"persist"})',
        'frozenset({b"expire", b"persist", b"rename_to", b"copy_to", b"new"})',
        QUERIES,
    ),
    Plant(
        "an index keeps a document that was overwritten by another type",
        "modules/search/state/indexer.py",
        "contents.remove(key)",
        "database.look_at(key, as_logged=True) or contents.remove(key)",
        QUERIES,
    ),
    Plant(
        "a repeated FT.CURSOR READ skips a page",
        "modules/search/node/cursors.py",
        "if cursor is None or (id_ != cursor.id and cursor.reader is not client):",
        "if cursor is None:",
        ("tests/modules/search/node/test_cursors.py",),
    ),
    Plant(
        "a user reads the cursor of another user",
        "modules/search/node/cursors.py",
        "cursor is None or cursor.user != client.user or",
        "cursor is None or",
        ("tests/modules/search/node/test_cursors.py",),
    ),
    Plant(
        "a user deletes through an index what the user may only read",
        "features/scripts/runner.py",
        "if command.uses_index and context.env is not None:",
        "if False:",
        ("tests/modules/search/node/test_access.py",),
    ),
    Plant(
        "a query runs on an index that is broken",
        "modules/search/commands/views.py",
        "    if index.breakage is not None:",
        "    if False:",
        BROKEN_INDEXES,
    ),
    Plant(
        "the log gets FT.DROPINDEX DD without the leader's decision",
        "modules/search/commands/drop.py",
        '@leader_handler_of("FT.DROPINDEX")\n',
        "",
        DROPS,
    ),
    Plant(
        "a drop deletes a document that an earlier write of its batch has spoiled",
        "modules/search/state/view.py",
        "zip(self.layers, self.visible, strict=True)",
        "[(contents, contents.numbers) for contents in self.layers]",
        DROPS,
    ),
    Plant(
        "the timer of an extraction counts the time of earlier documents",
        "modules/search/state/extraction_timer.py",
        "        self._first_seen_s = None\n",
        "",
        BROKEN_INDEXES,
    ),
)
