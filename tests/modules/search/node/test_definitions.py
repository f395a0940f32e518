"""FT.CREATE and its relatives, FT.INFO, and what is refused."""

import subprocess
import sys

import pytest

from ironkv.modules.search.commands import definitions
from ironkv.state.commands.table import every
from tests.modules.search.node.requests import ALL, CREATE, fill, pairs
from tests.support.indexes import EVERY_OPTION
from tests.support.virtual_cluster import Client, Maker

VECTOR = "FT.CREATE x SCHEMA v VECTOR"
WRONG = {
    CREATE: "Index already exists",
    "FT.CREATE x": "No schema found",
    "FT.CREATE x SCHEMA": "Fields arguments are missing",
    "FT.CREATE x SCHEMA a": "Field `a` does not have a type",
    "FT.CREATE x SCHEMA a BLOB": "Invalid field type for field `a`",
    "FT.CREATE x SCHEMA a TAG b AS a TEXT": "Duplicate field in schema - a",
    "FT.CREATE x SCHEMA a TAG SEPARATOR ab": "Tag separator must be a single character. Got `ab`",
    "FT.CREATE x SCHEMA a TEXT WEIGHT inf": "Bad arguments for weight",
    "FT.CREATE x ON SET SCHEMA a TAG": "Invalid rule type: SET",
    "FT.CREATE x ON JSON SCHEMA $[ AS a TAG": "Invalid JSONPath '$['",
    "FT.CREATE x PREFIX 9 a SCHEMA a TAG": "Bad arguments for PREFIX",
    "FT.CREATE x LANGUAGE latin SCHEMA a TAG": "Invalid language",
    "FT.CREATE x NOPE SCHEMA a TAG": "Unknown argument `NOPE`",
    f"{VECTOR} FLAT 4 TYPE FLOAT32 DIM 2": "without specifying DISTANCE_METRIC argument",
    f"{VECTOR} FLAT 6 TYPE FLOAT32 DIM 0 DISTANCE_METRIC L2": "outside acceptable bounds",
    f"{VECTOR} FLAT 2 M 4": "Bad arguments for algorithm FLAT: M",
    f"{VECTOR} SVS-VAMANA 0": "does not support the algorithm SVS-VAMANA",
    "FT.CREATE x FILTER @a>1 SCHEMA a TAG": "does not support the option FILTER",
    "FT.CREATE x SCHEMA a GEOSHAPE": "does not support fields of the type GEOSHAPE",
    "FT.CREATE x SCHEMA a TEXT PHONETIC dm:en": "does not support the option PHONETIC",
    "FT.ALTER x SCHEMA ADD a TAG": "x: no such index",
    "FT.ALTER i SCHEMA ADD a TAG t TAG": "Duplicate field in schema - t",
    "FT.DROPINDEX x": "Unknown Index name",
    "FT.DROPINDEX i KEEP": "Unknown argument",
    "FT.DROPINDEX i KEEPDOCS": "Unknown argument",
    "FT.DROP x": "Unknown Index name",
    "FT.DROP i DD": "Unknown argument",
    "FT.DROP i KEEPDOCS DD": "wrong number of arguments for 'ft.drop'",
    "FT.INFO x": "x: no such index",
    "FT.ALIASADD a x": "x: no such index",
    "FT.ALIASADD i i": "Alias conflicts with an existing index name",
    "FT.ALIASDEL a": "Alias does not exist",
    "FT.HYBRID i": "unknown command 'FT.HYBRID': IronKV does not support",
    "EVAL return(redis.call('FT._LIST')) 0": "FT._LIST is not supported in scripts",
}
INFO_FIELDS = (
    b"index_name,index_options,index_definition,attributes,num_docs,max_doc_id,num_terms,num_records,"
    b"inverted_sz_mb,vector_index_sz_mb,total_inverted_index_blocks,offset_vectors_sz_mb,doc_table_size_mb,"
    b"sortable_values_size_mb,key_table_size_mb,tag_overhead_sz_mb,text_overhead_sz_mb,"
    b"total_index_memory_sz_mb,geoshapes_sz_mb,records_per_doc_avg,bytes_per_record_avg,offsets_per_term_avg,"
    b"offset_bits_per_record_avg,hash_indexing_failures,total_indexing_time,indexing,percent_indexed,"
    b"number_of_uses,cleaning,gc_stats,cursor_stats,stopwords_list,dialect_stats,Index Errors,"
    b"field statistics"
).split(b",")
"""The fields of FT.INFO in Redis 8.8, from its source."""


@pytest.fixture
def client(make_cluster: Maker) -> Client:
    made = make_cluster(1).boot().elect().client()
    assert made.ask(CREATE) == [b"OK"]
    return made


def test_bad_input_gets_its_error_and_is_not_logged(client: Client) -> None:
    client.ask("SCRIPT LOAD return(redis.call('FT._LIST'))")
    applied = client.node.state_machine.applied
    for line, error in WRONG.items():
        (reply,) = client.ask(line)
        assert error in str(reply), line
    assert client.ask("SELECT 1", "FT.CREATE x SCHEMA a TAG") == [b"OK", "-Cannot create index on db != 0"]
    assert client.node.state_machine.applied == applied


def test_no_command_of_search_runs_in_scripts() -> None:
    rows = [row for row in every() if row.name.startswith("FT.") and not row.subcommands]
    assert all("noscript" in row.flags and "search" in row.acl_categories for row in rows)


def test_an_alias_follows_its_index(client: Client) -> None:
    fill(client, 1)
    client.ask("FT.CREATE other PREFIX 1 e: SCHEMA t TAG")
    assert client.ask("FT.ALIASADD a i", "FT.ALIASADD a other") == [b"OK", "-Alias already exists"]
    assert client.ask("FT.SEARCH a * NOCONTENT", "FT.ALIASLIST i") == [[1, b"d:0"], [b"a"]]
    assert client.ask("FT.ALIASUPDATE a other", "FT.SEARCH a *") == [b"OK", [0]]
    assert client.ask("FT.DROPINDEX a", "FT._LIST") == [b"OK", [b"i"]]
    assert client.ask("FT.ALIASDEL a") == ["-Alias does not exist"]


def test_alter_indexes_the_new_field_of_old_documents(client: Client) -> None:
    client.ask("HSET d:1 colour blue")
    replies = client.ask("FT.ALTER i SCHEMA ADD colour TAG", "FT.SEARCH i @colour:{blue} NOCONTENT")
    assert replies == [b"OK", [1, b"d:1"]]


def test_skipinitialscan_is_accepted_and_leaves_no_key_out(client: Client) -> None:
    fill(client, 1)
    assert client.ask("FT.CREATE x PREFIX 1 d: SKIPINITIALSCAN SCHEMA t TAG") == [b"OK"]
    assert client.ask("FT.ALTER x SKIPINITIALSCAN SCHEMA ADD n NUMERIC") == [b"OK"]
    assert client.call(b"FT.SEARCH", b"x", b"@t:{red} @n:[0 0]", b"NOCONTENT") == [1, b"d:0"]


def test_a_flush_of_database_0_drops_the_indexes(client: Client) -> None:
    assert client.ask("SELECT 1", "FLUSHDB", "FT._LIST")[2] == [b"i"]
    assert client.ask("FLUSHALL", "FT._LIST", ALL) == [b"OK", [], "-i: no such index"]
    assert not client.node.keyspace.observers.want_keys


def test_definitions_have_a_total_size(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(definitions, "INDEXES_BYTES", 10)
    assert "above the limit of 10" in client.ask("FT.CREATE x SCHEMA a TAG")[0]
    assert client.ask("FT.DROPINDEX i") == [b"OK"]


def test_indexes_have_a_total_of_prefixes(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(definitions, "PREFIXES_MAX", 3)
    assert "4 prefixes, above the limit of 3" in client.ask("FT.CREATE x PREFIX 3 a b c SCHEMA a TAG")[0]
    assert client.ask("FT.CREATE x PREFIX 2 a b SCHEMA a TAG") == [b"OK"]


def test_info_has_the_positions_that_libraries_read(client: Client) -> None:
    assert client.call(*EVERY_OPTION) == b"OK"
    client.ask("HSET a:1 title Bücher", "HSET a:2 place nowhere")
    shown = pairs(client.call(b"FT.INFO", b"books"))
    assert shown[b"index_definition"][:4] == [b"key_type", b"HASH", b"prefixes", [b"a:", b"b:"]]
    text, tag, _, _, vector, _ = shown[b"attributes"]
    assert b" ".join(text) == (
        b"identifier title attribute t type TEXT WEIGHT 2.5 "
        b"SORTABLE UNF NOSTEM WITHSUFFIXTRIE INDEXEMPTY INDEXMISSING"
    )
    assert tag[6:] == [b"SEPARATOR", b";", b"CASESENSITIVE"]
    assert vector[6:] == [
        b"algorithm", b"HNSW", b"data_type", b"FLOAT16", b"dim", 3, b"distance_metric", b"IP", b"M", 4,
        b"ef_construction", 200, b"INDEXMISSING",
    ]  # fmt: skip
    figures = [
        shown[name] for name in (b"num_docs", b"hash_indexing_failures", b"indexing", b"percent_indexed")
    ]
    assert figures == [1, 1, 0, b"1"]
    assert pairs(shown[b"Index Errors"])[b"last indexing error key"] == b"a:2"
    assert shown[b"stopwords_list"] == [b"der", b"die"]
    assert list(shown) == INFO_FIELDS
    errors = [pairs(pairs(each)[b"Index Errors"]) for each in shown[b"field statistics"]]
    assert [each[b"last indexing error key"] for each in errors if each[b"indexing failures"]] == [b"a:2"]

    client.ask("HELLO 3")
    shown = client.call(b"FT.INFO", b"i")
    assert shown[b"index_definition"] == {
        b"key_type": b"HASH",
        b"prefixes": [b"d:"],
        b"default_score": 1.0,
        b"indexes_all": b"false",
    }
    assert shown[b"attributes"][1] == {
        b"identifier": b"n",
        b"attribute": b"n",
        b"type": b"NUMERIC",
        b"flags": [],
    }
    assert list(shown) == [name for name in INFO_FIELDS if name != b"stopwords_list"]


def test_indexes_and_shards_exclude_each_other(make_cluster: Maker) -> None:
    client = make_cluster(3, on_follower_write="redirect").boot().elect().client()
    become_shard = "SHARDS INIT c 0123456789abcdef"
    assert client.ask(CREATE) == [b"OK"]
    assert "do not support search indexes" in client.ask(become_shard)[0]
    assert client.ask("FT.DROPINDEX i", become_shard) == [b"OK", b"OK"]
    client.node.cluster.advance(300)
    for line in (CREATE, ALL, "FT._LIST", "FT.INFO i", "FT.DROPINDEX i"):
        assert "does not support search indexes (FT.*) in a cluster with shards" in client.ask(line)[0]


@pytest.mark.system
def test_a_node_does_not_import_the_engine_before_its_first_index() -> None:
    code = "import sys, ironkv.node.node; print(*{'numpy', 'pyroaring', 'Stemmer'} & {*sys.modules})"
    assert not subprocess.check_output([sys.executable, "-c", code], text=True).strip()
