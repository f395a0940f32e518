"""Gives a query an exact view of an index, although indexing runs in the background and lags behind.

A query must see precisely the keys of the state on which it runs. A node's index can differ from that state
in three ways, and `view_of` corrects each of them:

- *Dirty keys* were written, but are not indexed yet. They are indexed now, one at a time.
- Expired keys stay in the index until they are purged. So the index stores each document's expiry time, and
  the view reads the document again once that time has passed. As for a GET, a key may be reported as expired
  only after a log entry's timestamp has reached that time. Until then the query raises ExpiryNotLogged, and
  is retried.
- A query may run on a *draft*, the leader's private view of the keyspace with uncommitted writes. Those
  writes must not enter the index, because they may never be committed. The view hides the old versions of the
  keys, and puts the new versions in a temporary index for this one query.

A query normally waits until its index is built (`modules.search.node.indexing`). It cannot wait in two cases:
if its own transaction has created the index, or if the query is already scheduled to run with a log entry
when the index is replaced. The view then puts all documents into the temporary index if they are few. If
there are many, the query fails. A query never returns a partial result.

A long transaction may run its queries outside the event loop, in the thread that also runs scripts. In that
time the event loop neither applies entries nor indexes keys, so only one thread uses an index at a time.
"""

from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from ironkv.errors import CommandError
from ironkv.modules.search.state.indexer import (
    Breakage,
    DraftChanges,
    Indexer,
    LocalIndex,
    QuerySettings,
    document_at,
    indexer_of,
    new_contents,
)
from ironkv.modules.search.state.indexes import (
    INDEXED_DATABASE,
    INDEXES,
    DocumentType,
    IndexCatalog,
    IndexDefinition,
)
from ironkv.resp.quoting import c_text
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.slots import slot_of
from ironkv.state.types.packing import PackedValue
from ironkv.state.types.values import Value

# Lazy, because it needs numpy. Use it only once there are contents, see `import_engine`.
lazy from ironkv.modules.search.state.view import IndexView

if TYPE_CHECKING:
    from ironkv.modules.search.state.contents import IndexContents

APART_MAX: Final = 2_000
"""Maximum documents that a query puts in a temporary index if the real index is not built."""
SEARCHED_KEYS_MAX: Final = 200_000
"""Maximum size of a database, in keys, that a query scans to fill a temporary index."""
DOCUMENT_NS: Final = 100_000
"""Estimated work for indexing one document."""


class NotBuilt(CommandError):
    """A query was not run, because its index is still being built."""

    def __init__(self, name: bytes) -> None:
        super().__init__(
            f"Timeout limit was reached: the index {c_text(name)} is still being built. "
            "FT.INFO shows the progress"
        )


class IndexBroken(CommandError):
    """A query was not run, because its index is broken on this node."""


def no_such_index(name: bytes) -> CommandError:
    """Return the error for an unknown index. LangGraph for JavaScript needs the words in lower case."""
    return CommandError(f"{c_text(name[:128])}: no such index")


def catalog_of(db: Database) -> IndexCatalog:
    """Return all index definitions and aliases.

    Raises CommandError in a cluster with shards. A shard has only some of the keys, so a query there would
    return a partial result.
    """
    if db.keyspace.slot_ownership is not None:
        raise CommandError("ERR IronKV does not support search indexes (FT.*) in a cluster with shards")
    return INDEXES.of(db.keyspace)


def definition_of(db: Database, name: bytes) -> IndexDefinition:
    """Return the index that has this name or alias. Raises CommandError."""
    definition = catalog_of(db).get(name)
    if definition is None:
        raise no_such_index(name)
    return definition


def local_index(keyspace: Keyspace, definition: IndexDefinition) -> LocalIndex | None:
    """Return this node's index for a definition, or None if that index does not apply to `keyspace`.

    It does not apply if `keyspace` is a draft whose uncommitted writes have created or altered the index, or
    have replaced all keys, as FLUSHALL does.
    """
    if isinstance(keyspace, Draft):
        changes = keyspace.observers.find(DraftChanges)
        if changes is None or changes.is_replaced:
            return None
        keyspace = keyspace.below
    index = indexer_of(keyspace).indexes.get(definition.name)
    if index is None or index.definition is not definition:
        return None
    return index


def view_of(db: Database, name: bytes, *, apart_max: int | None = None) -> IndexView:
    """Return an up-to-date view of the index with this name or alias, for one query on `db`.

    If the node has not built the index yet, all its documents go into the query's temporary index.
    `apart_max` is the most documents for which this is done (default: `APART_MAX`), and NotBuilt is raised if
    there are more. Also raises IndexBroken after an indexing error, CommandError for an unknown index, and
    ExpiryNotLogged.
    """
    definition = definition_of(db, name)
    keyspace = db.keyspace
    if problem := engine_problem_of(keyspace):
        raise IndexBroken(f"ERR {Breakage(None, problem).explained(definition.name)}")
    indexed = keyspace.database(INDEXED_DATABASE)
    index = local_index(keyspace, definition)
    if index is not None and not index.is_building:
        _catch_up(index, _indexer(keyspace))
    if index is None or not index.is_built:
        changed = _few_covered_keys(indexed, definition, APART_MAX if apart_max is None else apart_max)
        contents = new_contents(definition)
    else:
        contents = index.ensure_contents()
        changed = [*dict.fromkeys([*contents.due(keyspace.now_ms), *_keys_of_draft(keyspace, definition)])]

    read = partial(_load, indexed, definition.on)
    return IndexView(contents, read, changed, _indexer(keyspace).free_bytes)


def _load(db: Database, on: DocumentType, key: bytes) -> Value | None:
    """Return a document for a query, and unpack it so that the next query need not decompress it again.

    A query may load every document. If it filled the budget for unpacked values, it would push out the keys
    that clients keep using, and the documents that it has just unpacked. So it stops unpacking at half of it.
    """
    value = document_at(db, on, key)
    if type(value) is not PackedValue or not value.is_compressed or db.is_draft:
        return value
    if db.keyspace.unpacked_bytes() >= db.keyspace.unpacked_budget // 2:
        return value
    return db.unpack_key(slot_of(key), key, value)


def _catch_up(index: LocalIndex, indexer: Indexer) -> None:
    """Index all dirty keys of an index. Raises IndexBroken."""
    # These loops may be interrupted, but no single call in them.
    while indexer.shared.backlog_before(index):
        indexer.shared.step()
    while index.has_dirty_key():
        index.index_dirty_key()
    if index.breakage is not None:
        raise IndexBroken(f"ERR {index.breakage.explained(index.definition.name)}")


def settings_of(db: Database) -> QuerySettings | None:
    """Return this node's settings for queries; None outside of a node."""
    return _indexer(db.keyspace).settings


def engine_problem_of(keyspace: Keyspace) -> str:
    """Return why this node cannot build or query indexes, or "" if it can."""
    return _indexer(keyspace).engine_problem


def _indexer(keyspace: Keyspace) -> Indexer:
    return indexer_of(keyspace.below if isinstance(keyspace, Draft) else keyspace)


def _keys_of_draft(keyspace: Keyspace, definition: IndexDefinition) -> list[bytes]:
    """Return the keys of an index that a draft has changed; none if the keyspace is no draft."""
    changes = keyspace.observers.find(DraftChanges) if isinstance(keyspace, Draft) else None
    if changes is None:
        return []
    return [key for key in changes.keys if key.startswith(definition.prefixes)]


def _few_covered_keys(db: Database, definition: IndexDefinition, maximum: int) -> list[bytes]:
    """Return all keys with the prefixes of an index. Raises NotBuilt if they are more than `maximum`."""
    if len(db) > SEARCHED_KEYS_MAX:
        raise NotBuilt(definition.name)
    covered = (key for key in chain.from_iterable(db.values) if key.startswith(definition.prefixes))
    keys = [*islice(covered, maximum + 1)]
    if len(keys) > maximum:
        raise NotBuilt(definition.name)
    return keys


# -- for size hints, which must change nothing


def contents_of(db: Database, name: bytes) -> IndexContents | None:
    """Return the contents of an index as they are, which may be behind, or None if there are none."""
    definition = INDEXES.of(db.keyspace).get(name)
    index = None if definition is None else local_index(db.keyspace, definition)
    return None if index is None else index.contents
