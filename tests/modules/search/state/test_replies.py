"""Replies of FT.SEARCH and FT.TAGVALS, and the errors of their options."""

import pytest

from ironkv.errors import CommandError
from ironkv.modules.search.state import loading, search
from ironkv.state.types.packing import packed
from tests.modules.search.state.small_index import SmallIndex, as_received, floats

HASHES = SmallIndex(
    "SCHEMA t AS text TEXT s TEXT SORTABLE n NUMERIC tag TAG "
    "v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    a={"t": "foo baz", "s": "b", "n": "10.50", "tag": "x,Y"},
    b={"t": "Foo bar", "s": "C", "n": 9},
    c={"v": floats(0.1)},
)
DOCUMENT = {"s": "é", "yes": True, "none": None, "whole": 3.0, "list": [1, "x"], "inner": {"s": 1e21}}
DOCUMENT_TEXT = '{"s":"é","yes":true,"none":null,"whole":3.0,"list":[1,"x"],"inner":{"s":1e21}}'


def test_resp2() -> None:
    assert HASHES.search("bar") == [1, "b", ["t", "Foo bar", "s", "C", "n", "9"]]
    assert HASHES.search("foo", "LIMIT 0 0") == [2]
    assert HASHES.search("foo", "LIMIT 1 5 RETURN 0") == [2, "b"]
    assert HASHES.search("baz", "RETURN 5 text n AS number absent") == [
        1,
        "a",
        ["text", "foo baz", "number", "10.50"],
    ]
    assert HASHES.search("*", "SORTBY n WITHSORTKEYS NOCONTENT") == [3, "b", "#9", "a", "#10.5", "c", None]
    assert HASHES.search("bar", "SORTBY s WITHSORTKEYS RETURN 1 s") == [1, "b", "$c", ["s", "C"]]


def test_resp3() -> None:
    result = {"id": "b", "score": 0.0, "sortkey": "#9", "extra_attributes": {"s": "C"}, "values": []}
    assert HASHES.search(
        "@n:[0 99]", "RETURN 1 s WITHSCORES SORTBY n WITHSORTKEYS LIMIT 0 1", protocol=3
    ) == {
        "attributes": [],
        "format": "STRING",
        "results": [result],
        "total_results": 2,
        "warning": [],
    }


def test_only_a_sortable_field_is_sorted_in_lower_case() -> None:
    assert HASHES.keys("*", "SORTBY s") == "a b c"
    assert HASHES.keys("*", "SORTBY s DESC") == "b a c"
    assert HASHES.keys("*", "SORTBY text") == "b a c"


def test_distances() -> None:
    origin = "PARAMS", 2, "q", floats(0)
    assert HASHES.search("*=>[KNN 3 @v $q]", "", *origin)[2][:2] == ["__v_score", "0.0100000007078"]
    assert HASHES.search("*=>[KNN 3 @v $q AS d]", "RETURN 1 n", *origin) == [1, "c", []]
    either = "bar | @v:[VECTOR_RANGE 0.0100000007078 $q]=>{$YIELD_DISTANCE_AS: d}"
    for order in ("ASC", "DESC"):
        reply = HASHES.search(either, f"RETURN 1 d SORTBY d {order}", *origin)
        assert reply == [2, "c", ["d", "0.0100000007078"], "b", []]


def test_the_scores_of_redis() -> None:
    index = SmallIndex("SCHEMA t TEXT", a={"t": "foo baz"}, b={"t": "foo bar"})
    assert float(index.search("foo ~bar", "WITHSCORES")[2]) == pytest.approx(0.8755, abs=1e-4)
    assert index.search("foo ~bar", "WITHSCORES NOCONTENT SCORER TFIDF") == [2, "b", "3", "a", "1"]


def test_tfidf_prefers_words_that_are_near_each_other() -> None:
    index = SmallIndex("SCORE 0.5 SCHEMA t TEXT", a={"t": "foo x y z bar"}, b={"t": "foo bar x y z"})
    assert index.search("foo bar", "WITHSCORES NOCONTENT SCORER TFIDF") == [2, "b", "1", "a", "0.25"]


@pytest.mark.parametrize("decoded_bytes_max", [0, 1000])
def test_json(decoded_bytes_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loading, "DECODED_BYTES_MAX", decoded_bytes_max)
    index = SmallIndex("ON JSON SCHEMA $.s AS s TAG $.whole AS n NUMERIC", a=DOCUMENT)
    assert index.search("@s:{É}") == [1, "a", ["$", DOCUMENT_TEXT]]
    assert index.search("*", "SORTBY n")[2] == ["n", "3", "$", DOCUMENT_TEXT]
    assert index.search("*", "DIALECT 3")[2] == ["$", f"[{DOCUMENT_TEXT}]"]
    shown = {
        "s": ("é", '["é"]'),
        "$.yes": ("1", "[true]"),
        "$.none": (None, "[null]"),
        "$.list": ('[1,"x"]', '[[1,"x"]]'),
        "$.list[*]": ("1", '[1,"x"]'),
        "$.inner.s": ("1e21", "[1e21]"),
        "$": (DOCUMENT_TEXT, f"[{DOCUMENT_TEXT}]"),
    }
    for name, (first, array) in shown.items():
        assert index.search("*", f"RETURN 4 {name} yes $.absent $[")[2] == [name, first]
        assert index.search("*", f"RETURN 2 {name} $.absent DIALECT 3")[2] == [name, array]


def test_all_matches_of_a_path_have_a_limit_in_a_small_document(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ironkv.modules.json.state.effort.RETAINED_FLOOR", 100_000)
    index = SmallIndex("ON JSON SCHEMA $.s AS s TAG", a={"a": [["x" * 10_000]]})
    with pytest.raises(CommandError, match="too much memory"):
        index.search("*", "RETURN 1 $.a[0,0,0,0,0][0,0,0,0,0] DIALECT 3")


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("NOCONTENT FAST", "Unknown argument `FAST` at position 4 for <main>"),
        ("LIMIT 0", "LIMIT requires two arguments"),
        ("LIMIT -1 1", "LIMIT needs two numeric arguments"),
        ("RETURN 2 a", "Bad arguments for RETURN: Expected an argument, but none provided"),
        ("RETURN 2 a AS", "RETURN path AS name - must be accompanied with NAME"),
        ("SORTBY t", "Property `t` not loaded nor in schema"),
        ("PARAMS 1 a", "Parameters must be specified in PARAM VALUE pairs"),
        ("PARAMS 4 a 1 a 2", "Duplicate parameter `a`"),
        ("DIALECT 5", "DIALECT requires a non negative integer >=1 and <= 4"),
        ("TIMEOUT soon", "TIMEOUT requires a non negative integer"),
        ("LANGUAGE klingon", "No such language"),
        ("FILTER s 1 2", "Field is not a numeric field, field: s"),
        ("FILTER n x 2", "Bad lower range: x"),
        ("SCORER BEST", "No such scorer BEST"),
        ("SCORER DISMAX", "ERR IronKV does not support the scorer DISMAX: use BM25STD or TFIDF"),
        ("HIGHLIGHT", "ERR IronKV does not support the option HIGHLIGHT of FT.SEARCH"),
    ],
)
def test_error(options: str, error: str) -> None:
    with pytest.raises(CommandError) as raised:
        HASHES.search("*", options)
    assert str(raised.value) == error


def test_a_reply_has_a_maximum_size() -> None:
    index = SmallIndex("SCHEMA t TAG", a={"large": b"x" * (1 << 20)})
    count = 1 + (search.REPLY_BYTES_MAX >> 20)
    with pytest.raises(CommandError, match="the reply would take more than"):
        index.search("*", f"RETURN {3 * count} " + " ".join(f"large AS name{each}" for each in range(count)))


def test_a_frozen_document_counts_with_its_uncompressed_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "REPLY_BYTES_MAX", 50_000)
    index = SmallIndex("SCHEMA t TAG", a={"text": b"x" * 100_000})
    index.values[b"a"] = packed(index.values[b"a"])
    with pytest.raises(CommandError, match="the reply would take more than"):
        index.search("*")


def test_tag_values() -> None:
    index = SmallIndex("SCHEMA tag TAG n NUMERIC", a={"tag": "x,Y"}, b={"tag": "y,z"})
    index.put("b", {"tag": "w,x"}, on_draft=True)
    assert as_received(search.tag_values(index.view(), b"tag")) == ["w", "x", "y"]
    with pytest.raises(CommandError, match="Not a tag field"):
        search.tag_values(index.view(), b"n")
