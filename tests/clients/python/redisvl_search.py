"""redisvl, on which LangGraph, LangChain, LlamaIndex, mem0 and LiteLLM build: indexes and a cache."""

import sys

from redisvl.extensions.cache.llm import SemanticCache
from redisvl.index import SearchIndex
from redisvl.query import (
    AggregateHybridQuery,
    CountQuery,
    FilterQuery,
    TextQuery,
    VectorQuery,
    VectorRangeQuery,
)
from redisvl.query.filter import Num, Tag
from redisvl.redis.utils import array_to_buffer
from redisvl.utils.vectorize import CustomVectorizer

URL = sys.argv[1]
TOPICS = ("cat", "rain", "train")
NOTES = [
    {"name": "pet", "owner": "ann@example.org", "year": 2020, "text": "The cat sleeps"},
    {"name": "wet", "owner": "bob", "year": 2021, "text": "A cat in the rain"},
    {"name": "late", "owner": "ann@example.org", "year": 2022, "text": "Trains are late"},
]
VECTOR = {"algorithm": "hnsw", "dims": len(TOPICS), "distance_metric": "cosine", "datatype": "float32"}
FIELDS = [
    {"name": "name", "type": "tag"},
    {"name": "owner", "type": "tag"},
    {"name": "year", "type": "numeric", "attrs": {"sortable": True}},
    {"name": "text", "type": "text"},
    {"name": "vector", "type": "vector", "attrs": VECTOR},
]


def embed(text: str, **options: object) -> list[float]:
    """Stand in for a model: each topic is one dimension."""
    return [text.lower().count(topic) + 0.01 for topic in TOPICS]


def filled_index(storage: str) -> SearchIndex:
    """Create an index, and return it as a second process would get it: with the schema from FT.INFO."""
    described = {"index": {"name": "notes", "prefix": "note", "storage_type": storage}, "fields": FIELDS}
    created = SearchIndex.from_dict(described, redis_url=URL)
    assert not created.exists()
    created.create()
    for note in NOTES:
        vector = embed(note["text"])
        stored = vector if storage == "json" else array_to_buffer(vector, "float32")
        created.load([note | {"vector": stored}], id_field="name")

    index = SearchIndex.from_existing("notes", redis_url=URL)
    assert index.schema.index.storage_type.value == storage
    assert index.schema.field_names == created.schema.field_names
    assert index.schema.fields["vector"].attrs.dims == len(TOPICS)
    return index


def queries(index: SearchIndex) -> None:
    def names(query: object) -> list[str]:
        return [found["name"] for found in index.query(query)]

    shown = {"return_fields": ["name"]}
    cat = embed("cat")
    of_ann = Tag("owner") == "ann@example.org"
    assert names(VectorQuery(cat, "vector", num_results=2, **shown)) == ["pet", "wet"]
    assert names(VectorQuery(cat, "vector", filter_expression=of_ann, **shown)) == ["pet", "late"]
    assert names(VectorRangeQuery(cat, "vector", distance_threshold=0.1, **shown)) == ["pet"]
    assert names(TextQuery("cats rain", "text", stopwords=None, **shown)) == ["wet", "pet"]
    assert names(AggregateHybridQuery("rain", "text", cat, "vector", stopwords=None, **shown))[0] == "wet"
    assert index.query(CountQuery(of_ann & (Num("year") > 2020))) == 1

    pages = index.paginate(FilterQuery("*", sort_by="year", **shown), page_size=2)
    assert [[found["name"] for found in page] for page in pages] == [["pet", "wet"], ["late"]]


def semantic_cache() -> None:
    options = {"name": "answers", "vectorizer": CustomVectorizer(embed), "ttl": 600, "redis_url": URL}
    SemanticCache(**options).store("Where is my cat?", "On the roof")
    cache = SemanticCache(**options)  # it refuses an existing index if FT.INFO shows another schema
    assert [hit["response"] for hit in cache.check("Has anybody seen the cat?")] == ["On the roof"]
    assert cache.check("Will it rain?") == []
    cache.delete()


for storage in ("hash", "json"):
    index = filled_index(storage)
    queries(index)
    index.delete(drop=True)
semantic_cache()
