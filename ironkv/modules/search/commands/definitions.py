"""Write commands that define search indexes: FT.CREATE, FT.ALTER and the alias commands.

These commands do not index any document. They only update the *catalog*, which is the replicated list of
index definitions and aliases (`modules.search.state.indexes`). Each node notices the change, and builds or
drops its own copy of the index in the background.

Client libraries match on the error texts, so keep those unchanged.
"""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, islice
from typing import Final

from msgspec.structs import replace

from ironkv.errors import CommandError, LimitExceeded
from ironkv.modules.search.commands.flags import OF_SEARCH
from ironkv.modules.search.commands.schema import (
    ELEMENT_BYTES,
    LongPaths,
    checked_word,
    parse_alter,
    parse_create,
)
from ironkv.modules.search.commands.views import catalog_of, definition_of, engine_problem_of, no_such_index
from ironkv.modules.search.state.indexer import document_at
from ironkv.modules.search.state.indexes import (
    INDEXED_DATABASE,
    INDEXES,
    FieldType,
    IndexCatalog,
    IndexDefinition,
    IndexField,
)
from ironkv.resp.replies import OK, Reply
from ironkv.state.commands.costs.model import Cost
from ironkv.state.commands.table import (
    WRITE,
    Args,
    allocation_of,
    command,
    cost_of_arguments,
    prefixes_of,
)
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.keyspace.size_count import idle_bytes
from ironkv.state.tables import users
from ironkv.state.tables.registry import Tables
from ironkv.state.tables.size_limits import INDEXES_BYTES, check_total

SAMPLED_KEYS: Final = 256
"""Keys from which the memory of a new index is estimated."""
OUTLIERS: Final = 3
"""Number of the largest sampled documents that are treated as outliers, and are not extrapolated."""
DOCUMENT_BYTES: Final = 250
"""Memory of a document in an index, without its fields."""
FIELD_BYTES: Final = 50
"""Memory of one field of a document, without its text or vector."""
PREFIXES_MAX: Final = 50_000
"""Maximum number of key prefixes in all indexes together.

Each prefix needs 220 bytes in `CoveredKeys`, and the memory limit of a write does not count those bytes.
"""

_WRITE: Final = f"write {OF_SEARCH} +uses_index"


def _store(db: Database, definitions: dict[bytes, IndexDefinition], aliases: dict[bytes, bytes]) -> None:
    """Replace the catalog. Raises CommandError if it would be too large."""
    tables = db.keyspace.tables
    catalog = IndexCatalog(definitions, aliases)
    if (size := catalog.size) > INDEXES_BYTES:
        check_total(
            "the definitions of indexes", tables.contents(INDEXES).size, size, INDEXES_BYTES, "drop some"
        )
    tables.replace(INDEXES, catalog)
    db.keyspace.counters.changes += 1


# -- indexes


def _preview(args: Args) -> IndexDefinition:
    """Parse FT.CREATE quickly, for checks that run without a time limit. Raises CommandError."""
    return parse_create(args, LongPaths.SKIP)


def _long_paths(db: Database) -> LongPaths:
    return LongPaths.COMPILE if db.keyspace.limits is None else LongPaths.REFUSE


def _check_engine(args: Args, keyspace: Keyspace) -> None:
    """Reject a new index that this node could not build. An index that is in the log is always applied."""
    if problem := engine_problem_of(keyspace):
        raise CommandError(f"ERR this node cannot create an index, because {problem}")


@command("FT.CREATE", -2, WRITE, f"{_WRITE} denyoom", check=_preview, leader_check=_check_engine)
def ft_create(db: Database, args: Args, now_ms: int) -> Reply:
    """Create an index.

    FT.CREATE index [ON (HASH | JSON)] [PREFIX numprefixes prefix [prefix ...]] [LANGUAGE language]
    [SCORE score] [STOPWORDS numwords stopword [stopword ...]] [SKIPINITIALSCAN] SCHEMA field [AS name]
    (TEXT | TAG | NUMERIC | GEO | VECTOR algorithm count attribute [attribute ...]) [SORTABLE] [field ...]
    """
    definition = parse_create(args, _long_paths(db))
    catalog = catalog_of(db)
    if db.index != INDEXED_DATABASE:
        raise CommandError("Cannot create index on db != 0")
    if catalog.get(definition.name) is not None:
        raise CommandError("Index already exists")
    definitions = catalog.definitions | {definition.name: definition}
    if db.keyspace.limits is not None:  # an old log may have more
        prefixes = sum(len(each.prefixes) for each in definitions.values())
        if prefixes > PREFIXES_MAX:
            raise LimitExceeded(
                f"ERR indexes would have {prefixes} prefixes, above the limit of {PREFIXES_MAX}: drop some"
            )
    _store(db, definitions, catalog.aliases)
    return OK


@command("FT.ALTER", -5, WRITE, f"{_WRITE} denyoom")
def ft_alter(db: Database, args: Args, now_ms: int) -> Reply:
    """Add fields to an index. Each node then builds the whole index again.

    FT.ALTER index [SKIPINITIALSCAN] SCHEMA ADD field [AS name]
    (TEXT | TAG | NUMERIC | GEO | VECTOR algorithm count attribute [attribute ...]) [SORTABLE] [field ...]
    """
    catalog = catalog_of(db)
    before = definition_of(db, args[1])
    after = replace(before, fields=parse_alter(args, before.on, before.fields, _long_paths(db)))
    _store(db, catalog.definitions | {after.name: after}, catalog.aliases)
    return OK


def remove_index(db: Database, dropped: IndexDefinition) -> None:
    """Remove an index and its aliases from the catalog."""
    catalog = catalog_of(db)
    definitions = {name: each for name, each in catalog.definitions.items() if each is not dropped}
    aliases = {alias: name for alias, name in catalog.aliases.items() if name != dropped.name}
    # The catalog only shrinks. `_store` would encode all of it to learn its size, which takes milliseconds.
    db.keyspace.tables.replace(INDEXES, IndexCatalog(definitions, aliases))
    db.keyspace.counters.changes += 1


# -- aliases


@command("FT.ALIASADD", 3, WRITE, f"{_WRITE} denyoom")
def ft_aliasadd(db: Database, args: Args, now_ms: int) -> Reply:
    """Give an index a further name: FT.ALIASADD alias index."""
    if args[1] in catalog_of(db).aliases:
        raise CommandError("Alias already exists")
    return ft_aliasupdate(db, args, now_ms)


@command("FT.ALIASUPDATE", 3, WRITE, f"{_WRITE} denyoom")
def ft_aliasupdate(db: Database, args: Args, now_ms: int) -> Reply:
    """Add an alias, or move it to another index: FT.ALIASUPDATE alias index."""
    catalog = catalog_of(db)
    alias = checked_word(args[1], "the alias")
    name = args[2]
    if name not in catalog.definitions:  # an alias cannot stand for another alias
        raise no_such_index(name)
    if alias in catalog.definitions:
        raise CommandError("Alias conflicts with an existing index name")
    _store(db, catalog.definitions, catalog.aliases | {alias: name})
    return OK


@command("FT.ALIASDEL", 2, WRITE, _WRITE)
def ft_aliasdel(db: Database, args: Args, now_ms: int) -> Reply:
    """Remove an alias: FT.ALIASDEL alias."""
    catalog = catalog_of(db)
    if args[1] not in catalog.aliases:
        raise CommandError("Alias does not exist")
    aliases = {alias: name for alias, name in catalog.aliases.items() if alias != args[1]}
    _store(db, catalog.definitions, aliases)
    return OK


# -- the keys to which a user needs access


@prefixes_of("FT.CREATE")
def _created_prefixes(tables: Tables, args: Args) -> tuple[Sequence[bytes], int]:
    return _preview(args).prefixes, users.READ


@prefixes_of("FT.ALIASADD", "FT.ALIASUPDATE")
def _aliased_prefixes(tables: Tables, args: Args) -> tuple[Sequence[bytes], int]:
    """Return the key prefixes to which the user needs read access in order to set an alias.

    These are the prefixes of the index that gets the alias, and of the index that had the alias before.
    """
    return _prefixes_of_names(tables, args[1:]), users.READ


@prefixes_of("FT.ALTER", "FT.ALIASDEL")
def named_prefixes(tables: Tables, args: Args) -> tuple[Sequence[bytes], int]:
    """Return the prefixes of the index in the first argument."""
    return _prefixes_of_names(tables, args[1:2]), users.READ


def _prefixes_of_names(tables: Tables, names: Sequence[bytes]) -> list[bytes]:
    catalog = tables.contents(INDEXES)
    return [prefix for definition in map(catalog.get, names) if definition for prefix in definition.prefixes]


# -- estimates

cost_of_arguments(5_000, "FT.CREATE", "FT.ALTER")


@allocation_of("FT.CREATE")
def _cost_of_create(db: Database, args: Args) -> Cost:
    definition = _preview(args)
    if INDEXES.of(db.keyspace).get(definition.name) is not None:
        return Cost()
    return _cost_of_contents(db, definition, definition.fields)


@allocation_of("FT.ALTER")
def _cost_of_alter(db: Database, args: Args) -> Cost:
    definition = definition_of(db, args[1])
    return _cost_of_contents(db, definition, parse_alter(args, definition.on, (), LongPaths.SKIP))


def _cost_of_contents(db: Database, definition: IndexDefinition, fields: Sequence[IndexField]) -> Cost:
    """Estimate how much memory it takes to index `fields` for the keys that already exist.

    The estimate is extrapolated from a sample of the keys. It includes no CPU time, because the keys are
    indexed later, in the background.
    """
    indexed = db.keyspace.database(INDEXED_DATABASE)
    slots = [*filter(None, indexed.values)]
    ends = [*accumulate(map(len, slots), initial=0)]
    stride = ends[-1] // SAMPLED_KEYS + 1
    has_text = any(each.type is FieldType.TEXT for each in fields)
    vectors = [each.vector for each in fields if each.vector is not None]
    vector_bytes = sum(max(ELEMENT_BYTES[each.data_type], 4) * each.dimensions for each in vectors)
    sizes = []
    for position in range(0, ends[-1], stride):
        number = bisect_right(ends, position) - 1
        # One slot may hold most keys, if they have a hash tag. Only its first keys are cheap to reach.
        key = next(islice(slots[number], (position - ends[number]) % SAMPLED_KEYS, None))
        value = document_at(indexed, definition.on, key, as_logged=True) if definition.covers(key) else None
        if value is not None:
            stored = idle_bytes(slots[number][key])
            contents = min(vector_bytes, 4 * stored) + has_text * stored
            sizes.append(DOCUMENT_BYTES + FIELD_BYTES * len(fields) + contents)
    # If one huge document stood for thousands, keys would be evicted for an index that fits easily.
    usual_max = sorted(sizes)[-1 - OUTLIERS] if len(sizes) > OUTLIERS else 0
    return Cost(0, sum(size + (stride - 1) * min(size, usual_max) for size in sizes))
