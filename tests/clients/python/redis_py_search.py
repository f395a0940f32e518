"""redis-py's JSON and search commands. It parses their replies in a different way for each protocol."""

import struct
import sys

import redis
from redis.commands.search import reducers
from redis.commands.search.aggregation import AggregateRequest
from redis.commands.search.field import GeoField, NumericField, TagField, TextField, VectorField
from redis.commands.search.index_definition import IndexDefinition, IndexType
from redis.commands.search.query import Query

SHOPS = {
    "shop:1": {"sells": "Fresh loaves", "tags": ["food"], "staff": 3, "at": "13.40,52.52", "vector": [1, 0]},
    "shop:2": {"sells": "Used books", "tags": ["old"], "staff": 1, "at": "13.41,52.52", "vector": [0, 1]},
    "shop:3": {"sells": "A book a day", "tags": ["new"], "staff": 8, "at": "2.35,48.86", "vector": [0, 3]},
}


def documents(r: redis.Redis) -> None:
    r.json().mset([(key, "$", shop) for key, shop in SHOPS.items()])
    assert r.json().get("shop:1") == SHOPS["shop:1"]
    assert r.json().arrappend("shop:1", "$.tags", "open") == [2]
    assert r.json().numincrby("shop:2", "$.staff", 1) == [2]
    assert r.json().mget(["shop:2", "shop:9"], "$.staff") == [[2], None]


def definition(r: redis.Redis) -> None:
    vector = {"TYPE": "FLOAT32", "DIM": 2, "DISTANCE_METRIC": "L2"}
    fields = [
        TextField("$.sells", as_name="sells"),
        TagField("$.tags[*]", as_name="tags"),
        NumericField("$.staff", as_name="staff", sortable=True),
        GeoField("$.at", as_name="at"),
        VectorField("$.vector", "HNSW", vector, as_name="vector"),
    ]
    r.ft("shops").create_index(fields, definition=IndexDefinition(["shop:"], index_type=IndexType.JSON))


def queries(r: redis.Redis) -> None:
    def keys(text: str) -> list[str]:
        return [found.id for found in r.ft("shops").search(Query(text).sort_by("staff")).docs]

    assert keys("book") == ["shop:2", "shop:3"]
    assert keys("@tags:{open | new} -@staff:[8 +inf]") == ["shop:1"]
    assert keys("@at:[13.40 52.52 5 km]") == ["shop:2", "shop:1"]

    nearest = Query("*=>[KNN 2 @vector $point AS distance]").sort_by("distance").return_fields("distance")
    result = r.ft("shops").search(nearest, {"point": struct.pack("<2f", 0, 4)})
    assert [(found.id, found.distance) for found in result.docs] == [("shop:3", "1"), ("shop:2", "9")], result
    assert int(r.ft("shops").info()["num_docs"]) == 3


def aggregations(r: redis.Redis) -> None:
    request = AggregateRequest("*").apply(large="@staff > 2")
    request.group_by("@large", reducers.sum("@staff").alias("total")).sort_by("@large").cursor(count=1)
    page = r.ft("shops").aggregate(request)
    rows = list(page.rows)
    while page.cursor.cid:
        page = r.ft("shops").aggregate(page.cursor)
        rows += page.rows
    assert rows == [["large", "0", "total", "2"], ["large", "1", "total", "11"]], rows


for protocol in (3, 2):
    # With `legacy_responses`, the results of search would have a different shape in each protocol.
    with redis.from_url(sys.argv[1], decode_responses=True, protocol=protocol, legacy_responses=False) as r:
        for part in (documents, definition, queries, aggregations):
            part(r)
        r.ft("shops").dropindex(delete_documents=True)
        assert r.exists(*SHOPS) == 0
