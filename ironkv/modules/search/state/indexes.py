"""Definitions and aliases of search indexes, as set by FT.CREATE, FT.ALTER and the alias commands.

The definitions are replicated state. The indexed data is not: each node builds it from its own keys, at its
own pace (`modules.search.node`). So no write, snapshot or checksum of the state may depend on the indexed
data.

All objects here are immutable. So the leader's private copy of the keyspace (a draft) can share them, and a
node can detect an altered index by comparing the old and the new definition.
"""

from collections.abc import Container, Iterable, Iterator
from enum import StrEnum
from typing import Final

from msgspec import Struct, field

from ironkv.message_pack import Mismatch, pack_fast, unpacker_of
from ironkv.resp.quoting import quoted
from ironkv.state.tables.table import Table, TableFields

INDEXED_DATABASE: Final = 0
"""The only database that can have indexes, as in Redis."""


class DocumentType(StrEnum):
    """Type of the keys that an index covers."""

    HASH = "HASH"
    JSON = "JSON"


class FieldType(StrEnum):
    TAG = "TAG"
    NUMERIC = "NUMERIC"
    TEXT = "TEXT"
    GEO = "GEO"
    VECTOR = "VECTOR"


class VectorOptions(Struct, frozen=True, forbid_unknown_fields=True):
    """Options of a VECTOR field. The names are in upper case, as FT.INFO shows them."""

    algorithm: str
    """FLAT or HNSW. Both are answered exactly."""
    data_type: str
    """FLOAT32, FLOAT64, FLOAT16, BFLOAT16, INT8 or UINT8."""
    dimensions: int
    metric: str
    """COSINE, L2 or IP."""
    m: int = 16
    """Option M of HNSW. It has no effect, but libraries read it back from FT.INFO."""
    ef_construction: int = 200
    """Option EF_CONSTRUCTION of HNSW, likewise."""


class IndexField(Struct, frozen=True, forbid_unknown_fields=True):
    """One field of an index's schema."""

    identifier: bytes
    """Where the value is: the name of a hash field, or a JSON path."""
    name: bytes
    """What queries call the field: the name after AS, or else the identifier."""
    type: FieldType
    separator: bytes = b""
    """TAG: the byte at which a value is split, or empty if values are not split."""
    case_sensitive: bool = False
    """TAG: whether tags keep their case."""
    weight: float = 1.0
    """TEXT: the factor for the frequencies of its words."""
    no_stem: bool = False
    vector: VectorOptions | None = None
    sortable: bool = False
    unnormalized: bool = False
    """Whether the value for sorting keeps its case (UNF)."""
    no_index: bool = False
    index_missing: bool = False
    index_empty: bool = False
    with_suffix_trie: bool = False

    @property
    def flags(self) -> list[bytes]:
        """The options without a value that are set, in the order of FT.INFO."""
        return [word for word, attribute in FIELD_FLAGS.items() if getattr(self, attribute)]


FIELD_FLAGS: Final = {
    b"CASESENSITIVE": "case_sensitive",
    b"SORTABLE": "sortable",
    b"UNF": "unnormalized",
    b"NOSTEM": "no_stem",
    b"NOINDEX": "no_index",
    b"WITHSUFFIXTRIE": "with_suffix_trie",
    b"INDEXEMPTY": "index_empty",
    b"INDEXMISSING": "index_missing",
}
"""Option without a value -> the attribute of `IndexField` that it sets."""


class IndexDefinition(Struct, frozen=True, forbid_unknown_fields=True):
    """An index as FT.CREATE and FT.ALTER have described it."""

    name: bytes
    on: DocumentType
    prefixes: tuple[bytes, ...]
    """Beginnings of the keys that it covers. There is at least one, and the empty prefix covers all keys."""
    fields: tuple[IndexField, ...]
    language: str = "english"
    """Language of the stems, in lower case."""
    score: float = 1.0
    """Score of each document, from 0 to 1."""
    stopwords: tuple[bytes, ...] | None = None
    """Words that are not indexed, in lower case; None for Redis's default list."""
    options: tuple[str, ...] = ()
    """Options such as NOOFFSETS, which only save memory in Redis. FT.INFO shows them, and they do nothing."""

    def covers(self, key: bytes) -> bool:
        """Return whether a key begins with one of the index's prefixes, whatever the type of its value."""
        return key.startswith(self.prefixes)


class IndexCatalog(Struct, frozen=True, forbid_unknown_fields=True):
    """All definitions and aliases. A change makes a new catalog, so nobody may change the two dicts."""

    definitions: dict[bytes, IndexDefinition] = field(default_factory=dict)
    """By name, in the order of their creation."""
    aliases: dict[bytes, bytes] = field(default_factory=dict)
    """Name of the index, by alias. No alias is also the name of an index."""

    def get(self, name: bytes) -> IndexDefinition | None:
        """Return the index that has this name or alias, or None."""
        return self.definitions.get(self.aliases.get(name, name))

    @property
    def size(self) -> int:
        """Bytes that count against `size_limits.INDEXES_BYTES`."""
        return len(pack_fast(self))


_decode_catalog: Final = unpacker_of(IndexCatalog)


class IndexesTable(Table[IndexCatalog]):
    """The definitions of search indexes, and their aliases."""

    blocks_migration = "it has search indexes. See FT._LIST and FT.DROPINDEX"

    def empty(self) -> IndexCatalog:
        return IndexCatalog()

    def to_fields(self, contents: IndexCatalog) -> TableFields:
        return {b"indexes": pack_fast(contents)} if contents.definitions else {}

    def from_fields(self, fields: TableFields) -> IndexCatalog:
        if b"indexes" not in fields:
            return IndexCatalog()
        try:
            return _decode_catalog(fields.pop(b"indexes"))
        except Mismatch as error:
            raise ValueError(f"the definitions of indexes are not valid: {error}") from error

    def copy(self, contents: IndexCatalog) -> IndexCatalog:
        return IndexCatalog(dict(contents.definitions), dict(contents.aliases))

    def after_flush(self, contents: IndexCatalog, databases: Container[int]) -> IndexCatalog:
        """Drop all indexes when database 0 is flushed, as Redis does. Users' test suites rely on that."""
        if contents.definitions and INDEXED_DATABASE in databases:
            return IndexCatalog()
        return contents

    def as_commands(self, contents: IndexCatalog) -> Iterable[list[bytes]]:
        if contents.definitions:
            yield [b"SELECT", b"%d" % INDEXED_DATABASE]
        for definition in contents.definitions.values():
            yield create_command(definition)
        for alias, name in contents.aliases.items():
            yield [b"FT.ALIASUPDATE", alias, name]

    def obstacle_to_sharding(self, contents: IndexCatalog) -> str:
        if not contents.definitions:
            return ""
        return (
            "shards do not support search indexes, and this cluster has some: see FT._LIST and FT.DROPINDEX"
        )

    def missing_in_rdb(self, contents: IndexCatalog) -> str:
        names = ", ".join(map(quoted, contents.definitions))
        return f"the search indexes {names}" if names else ""


INDEXES: Final = IndexesTable(10, "indexes")


def create_command(definition: IndexDefinition) -> list[bytes]:
    """Return the FT.CREATE that gives this definition."""
    words = [b"FT.CREATE", definition.name, b"ON", definition.on.encode()]
    words += b"PREFIX", b"%d" % len(definition.prefixes), *definition.prefixes
    words += b"LANGUAGE", definition.language.encode()
    words += b"SCORE", b"%r" % definition.score
    words += map(str.encode, definition.options)
    if definition.stopwords is not None:
        words += b"STOPWORDS", b"%d" % len(definition.stopwords), *definition.stopwords
    words.append(b"SCHEMA")
    for each in definition.fields:
        words += each.identifier, b"AS", each.name, each.type.encode()
        words += _options_with_values(each)
        words += each.flags
    return words


def _options_with_values(described: IndexField) -> Iterator[bytes]:
    if described.separator:
        yield from (b"SEPARATOR", described.separator)
    if described.type is FieldType.TEXT:
        yield from (b"WEIGHT", b"%r" % described.weight)
    if (vector := described.vector) is not None:
        options = f"TYPE {vector.data_type} DIM {vector.dimensions} DISTANCE_METRIC {vector.metric}"
        if vector.algorithm == "HNSW":
            options += f" M {vector.m} EF_CONSTRUCTION {vector.ef_construction}"
        words = options.encode().split()
        yield from (vector.algorithm.encode(), b"%d" % len(words), *words)
