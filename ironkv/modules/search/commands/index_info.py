"""FT.INFO, FT._LIST and FT.ALIASLIST.

Libraries rebuild their schema from FT.INFO, and read its RESP2 form by position. So the order of the fields
is that of Redis. https://redis.io/docs/latest/commands/ft.info/
"""

from __future__ import annotations

import contextlib
from itertools import chain
from typing import Final

from ironkv.modules.search.commands import views
from ironkv.modules.search.commands.definitions import named_prefixes
from ironkv.modules.search.commands.views import (
    IndexBroken,
    NotBuilt,
    catalog_of,
    definition_of,
    local_index,
    no_such_index,
)
from ironkv.modules.search.state.indexes import INDEXES, FieldType, IndexDefinition, IndexField
from ironkv.resp.replies import ByProtocol, Members, Reply
from ironkv.state.commands.costs.model import Cost, Sizes
from ironkv.state.commands.table import READ, Args, command, cost_of, prefixes_of
from ironkv.state.keyspace.keyspace import Database

MEGABYTE: Final = 1 << 20
COUNTED_APART_MAX: Final = 20
"""Maximum documents that FT.INFO indexes by itself. Clients repeat it often while an index is being built."""


@command("FT._LIST", 1, READ, "readonly noscript @admin @slow @search")
def ft_list(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the names of all indexes."""
    return Members(catalog_of(db).definitions)


@command("FT.ALIASLIST", 2, READ, "readonly noscript @search +uses_index")
def ft_aliaslist(db: Database, args: Args, now_ms: int) -> Reply:
    """Return the aliases of an index: FT.ALIASLIST index."""
    catalog = catalog_of(db)
    if args[1] not in catalog.definitions:
        raise no_such_index(args[1])
    return Members(alias for alias, name in catalog.aliases.items() if name == args[1])


@command("FT.INFO", 2, READ, "readonly noscript @search +uses_index +queries_index +shows_progress")
def ft_info(db: Database, args: Args, now_ms: int) -> Reply:
    """Describe an index, and its contents on this node: FT.INFO index."""
    definition = definition_of(db, args[1])
    reply: dict[bytes, Reply] = {
        b"index_name": definition.name,
        b"index_options": [option.encode() for option in definition.options],
        b"index_definition": _described_rule(definition),
        b"attributes": [_described_field(each) for each in definition.fields],
        **_statistics(db, definition),
    }
    if definition.stopwords is not None:
        reply[b"stopwords_list"] = list(definition.stopwords)
    return reply


def _described_rule(definition: IndexDefinition) -> dict[bytes, Reply]:
    described: dict[bytes, Reply] = {
        b"key_type": definition.on.encode(),
        b"prefixes": list(definition.prefixes),
    }
    if definition.language != "english":
        described[b"default_language"] = definition.language.encode()
    described[b"default_score"] = definition.score
    return described


def _described_field(field: IndexField) -> ByProtocol:
    """Return a field as pairs and flags. In RESP2 the flags follow the pairs without a name."""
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


def _statistics(db: Database, definition: IndexDefinition) -> dict[bytes, Reply]:
    """Return the figures of an index. Unlike a query, this never waits for the index to be built.

    While `indexing` is 0, `num_docs` is exactly the number that a query for all documents would find. So
    `indexing` is 1 for a broken index, whose key and reason are shown as the last error.
    """
    index = local_index(db.keyspace, definition)
    view = None
    with contextlib.suppress(NotBuilt, IndexBroken):
        view = views.view_of(db, definition.name, apart_max=COUNTED_APART_MAX)
    if view is not None:
        layers = view.layers
        documents = len(view)
        share = 1.0
    else:
        layers = [] if index is None or index.contents is None else [index.contents]
        documents = sum(map(len, layers))
        share = 0.0 if index is None else index.scanned_share
    failures = sum(each.failure_count for each in layers)
    last_key, last_reason = next(
        (each.last_failure for each in reversed(layers) if each.last_failure), (b"N/A", "N/A")
    )
    if index is not None and index.breakage is not None:
        failures = 1
        last_key = index.breakage.key
        last_reason = index.breakage.explained(definition.name)
    return {
        b"num_docs": documents,
        b"max_doc_id": documents,
        b"num_terms": sum(each.term_count for each in layers),
        b"num_records": sum(each.record_count for each in layers),
        b"vector_index_sz_mb": sum(each.vector_bytes for each in layers) / MEGABYTE,
        b"total_index_memory_sz_mb": sum(each.size_bytes for each in layers) / MEGABYTE,
        b"hash_indexing_failures": failures,
        b"indexing": int(view is None),
        b"percent_indexed": share,
        b"Index Errors": {
            b"indexing failures": failures,
            b"last indexing error": last_reason.encode("utf-8", "replace"),
            b"last indexing error key": last_key,
        },
    }


@cost_of("FT._LIST", "FT.ALIASLIST")
def _cost_of_list(sizes: Sizes, args: Args) -> Cost:
    catalog = INDEXES.of(sizes.db.keyspace)
    return Cost(300 * (len(catalog.definitions) + len(catalog.aliases)))


@cost_of("FT.INFO")
def _cost_of_info(sizes: Sizes, args: Args) -> Cost:
    definition = definition_of(sizes.db, args[1])
    words = len(definition.prefixes) + len(definition.stopwords or ())
    return views.cost_of_view(sizes, args[1]) + Cost(100_000 + 20_000 * len(definition.fields) + 300 * words)


prefixes_of("FT.INFO", "FT.ALIASLIST")(named_prefixes)
