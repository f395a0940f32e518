"""FT.INFO, FT._LIST and FT.ALIASLIST, which describe the search indexes.

Client libraries reconstruct an index's schema from FT.INFO, and read the RESP2 reply by position. For
example, node-redis 4 fails unless the reply has 50 elements. So the reply has all of Redis's fields in
Redis's order, and reports 0 for statistics that IronKV does not collect.

https://redis.io/docs/latest/commands/ft.info/
"""

import contextlib
from itertools import chain
from typing import TYPE_CHECKING, Final

from ironkv.modules.search.commands import views
from ironkv.modules.search.commands.definitions import named_prefixes
from ironkv.modules.search.commands.flags import OF_SEARCH
from ironkv.modules.search.commands.views import (
    IndexBroken,
    NotBuilt,
    catalog_of,
    definition_of,
    local_index,
    no_such_index,
)
from ironkv.modules.search.state.indexer import LocalIndex
from ironkv.modules.search.state.indexes import FieldType, IndexDefinition, IndexField
from ironkv.resp.replies import ByProtocol, Members, Reply
from ironkv.state.commands.table import READ, Args, command, prefixes_of
from ironkv.state.keyspace.keyspace import Database

if TYPE_CHECKING:
    from ironkv.modules.search.state.contents import IndexContents

MEGABYTE: Final = 1 << 20
COUNTED_APART_MAX: Final = 20
"""Maximum documents that FT.INFO indexes on the spot in order to count them, if the index is not built.

The limit is low, because clients poll FT.INFO while they wait for an index.
"""

_GC_STATS: Final = (
    b"bytes_collected total_ms_run total_cycles average_cycle_time_ms last_run_time_ms "
    b"gc_numeric_trees_missed gc_blocks_denied"
).split()
_CURSOR_STATS: Final = b"global_idle global_total index_capacity index_total".split()
_DIALECT_STATS: Final = b"dialect_1 dialect_2 dialect_3 dialect_4".split()


@command("FT._LIST", 1, READ, f"readonly @admin @slow {OF_SEARCH}")
def ft_list(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the names of all indexes."""
    return Members(catalog_of(db).definitions)


@command("FT.ALIASLIST", 2, READ, f"readonly {OF_SEARCH} +uses_index")
def ft_aliaslist(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the aliases of an index: FT.ALIASLIST index."""
    catalog = catalog_of(db)
    if args[1] not in catalog.definitions:
        raise no_such_index(args[1])
    return Members(alias for alias, name in catalog.aliases.items() if name == args[1])


@command("FT.INFO", 2, READ, f"readonly {OF_SEARCH} +uses_index +queries_index +shows_progress")
def ft_info(db: Database, args: Args, now_ms: int) -> Reply:
    """Describe an index, and its contents on this node: FT.INFO index.

    Unlike a query, this never waits for the index to be built.
    """
    definition = definition_of(db, args[1])
    index = local_index(db.keyspace, definition)
    view = None
    with contextlib.suppress(NotBuilt, IndexBroken):
        view = views.view_of(db, definition.name, apart_max=COUNTED_APART_MAX)
    # While `indexing` is 0, `num_docs` is exactly the number that a query for all documents would find. So
    # `indexing` is 1 for a broken index, too.
    if view is not None:
        layers = view.layers
        documents = len(view)
        share = 1.0
    else:
        layers = [] if index is None or index.contents is None else [index.contents]
        documents = sum(map(len, layers))
        share = 0.0 if index is None else index.scanned_share
    errors = _errors_of_index(index, layers)
    stopwords = {} if definition.stopwords is None else {b"stopwords_list": list(definition.stopwords)}
    return {
        b"index_name": definition.name,
        b"index_options": [option.encode() for option in definition.options],
        b"index_definition": _described_rule(definition),
        b"attributes": [_described_field(each) for each in definition.fields],
        **_sizes(layers, documents),
        b"hash_indexing_failures": errors[b"indexing failures"],
        b"total_indexing_time": 0.0,
        b"indexing": int(view is None),
        b"percent_indexed": share,
        b"number_of_uses": 0,
        b"cleaning": 0,
        b"gc_stats": dict.fromkeys(_GC_STATS, 0.0),
        b"cursor_stats": dict.fromkeys(_CURSOR_STATS, 0),
        **stopwords,
        b"dialect_stats": dict.fromkeys(_DIALECT_STATS, 0),
        b"Index Errors": errors | {b"background indexing status": b"OK"},
        b"field statistics": [_field_statistics(layers, *each) for each in enumerate(definition.fields)],
    }


def _described_rule(definition: IndexDefinition) -> dict[bytes, Reply]:
    described: dict[bytes, Reply] = {
        b"key_type": definition.on.encode(),
        b"prefixes": list(definition.prefixes),
    }
    if definition.language != "english":
        described[b"default_language"] = definition.language.encode()
    described[b"default_score"] = definition.score
    described[b"indexes_all"] = b"false"
    return described


def _described_field(field: IndexField) -> ByProtocol:
    """Return FT.INFO's description of one field of the schema.

    The description consists of name-value pairs, and of flags such as SORTABLE. RESP3 lists the flags under
    the name `flags`, while RESP2 appends them to the pairs.
    """
    pairs: dict[bytes, Reply] = {
        b"identifier": field.identifier,
        b"attribute": field.name,
        b"type": field.type.encode(),
    }
    if field.type is FieldType.TEXT:
        pairs[b"WEIGHT"] = field.weight
    elif field.type is FieldType.TAG:
        pairs[b"SEPARATOR"] = field.separator
    elif (vector := field.vector) is not None:
        pairs[b"algorithm"] = vector.algorithm.encode()
        pairs[b"data_type"] = vector.data_type.encode()
        pairs[b"dim"] = vector.dimensions
        pairs[b"distance_metric"] = vector.metric.encode()
        if vector.algorithm == "HNSW":
            pairs[b"M"] = vector.m
            pairs[b"ef_construction"] = vector.ef_construction
    return ByProtocol([*chain.from_iterable(pairs.items()), *field.flags], pairs | {b"flags": field.flags})


def _sizes(layers: list[IndexContents], documents: int) -> dict[bytes, Reply]:
    records = sum(each.record_count for each in layers)
    postings_bytes = sum(each.postings_bytes for each in layers)
    return {
        b"num_docs": documents,
        b"max_doc_id": documents,
        b"num_terms": sum(each.term_count for each in layers),
        b"num_records": records,
        b"inverted_sz_mb": postings_bytes / MEGABYTE,
        b"vector_index_sz_mb": sum(each.vector_bytes for each in layers) / MEGABYTE,
        b"total_inverted_index_blocks": 0,
        b"offset_vectors_sz_mb": 0.0,
        b"doc_table_size_mb": 0.0,
        b"sortable_values_size_mb": sum(each.sort_text_bytes for each in layers) / MEGABYTE,
        b"key_table_size_mb": sum(each.key_table_bytes for each in layers) / MEGABYTE,
        b"tag_overhead_sz_mb": 0.0,
        b"text_overhead_sz_mb": 0.0,
        b"total_index_memory_sz_mb": sum(each.size_bytes for each in layers) / MEGABYTE,
        b"geoshapes_sz_mb": 0.0,
        b"records_per_doc_avg": records / documents if documents else 0.0,
        b"bytes_per_record_avg": postings_bytes / records if records else 0.0,
        b"offsets_per_term_avg": 0.0,
        b"offset_bits_per_record_avg": 0.0,
    }


def _field_statistics(layers: list[IndexContents], position: int, field: IndexField) -> dict[bytes, Reply]:
    statistics: dict[bytes, Reply] = {
        b"identifier": field.identifier,
        b"attribute": field.name,
        b"Index Errors": _errors_of_field(layers, position),
    }
    if field.vector is not None:
        stores = [each.stores.get(position) for each in layers]
        statistics[b"memory"] = sum(store.size_bytes for store in stores if store is not None)
        statistics[b"marked_deleted"] = 0
    return statistics


def _errors_of_index(index: LocalIndex | None, layers: list[IndexContents]) -> dict[bytes, Reply]:
    """Return the failures of an index. For a broken index, that is the key which has broken it."""
    if index is None or index.breakage is None:
        return _errors_of_field(layers, None)
    key = b"N/A" if index.breakage.key is None else index.breakage.key
    return _errors(1, key, index.breakage.explained(index.definition.name))


def _errors_of_field(layers: list[IndexContents], position: int | None) -> dict[bytes, Reply]:
    """Return the failures of the field at a position, or those of all fields for None."""
    histories = [each.failure_history[position] for each in layers if position in each.failure_history]
    if not histories:
        return _errors(0, b"N/A", "N/A")
    return _errors(sum(each.times for each in histories), histories[-1].key, histories[-1].reason)


def _errors(count: int, last_key: bytes, last_reason: str) -> dict[bytes, Reply]:
    return {
        b"indexing failures": count,
        b"last indexing error": last_reason.encode("utf-8", "replace"),
        b"last indexing error key": last_key,
    }


prefixes_of("FT.INFO", "FT.ALIASLIST")(named_prefixes)
