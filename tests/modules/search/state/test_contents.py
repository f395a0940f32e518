"""Contents of an index: the values that they take or leave out, and their memory."""

import gc
import tracemalloc
from itertools import product
from random import Random
from typing import Any
from unittest import mock

import pytest

from ironkv.modules.json.state.path_parser import compile_path
from ironkv.modules.search.state.extraction import INDEXED_BYTES_MAX, TERMS_MAX
from tests.modules.search.state.small_index import SmallIndex, floats, hash_of

VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"


@pytest.mark.parametrize(
    ("on", "field", "value", "reason"),
    [
        ("HASH", "NUMERIC", "", "Invalid numeric value: ''"),
        ("HASH", "NUMERIC", "1_0", "Invalid numeric value"),
        ("HASH", "NUMERIC", " 1", "Invalid numeric value"),
        ("HASH", "NUMERIC", "nan", "Invalid numeric value"),
        ("HASH", "GEO", "1,2,3", "Invalid geo string"),
        ("HASH", "GEO", "0,89", "Invalid geo coordinates"),
        ("HASH", VECTOR, floats(1), "blob size 4 (expected size 8)"),
        ("HASH", VECTOR, floats(1, float("nan")), "not a finite FLOAT32"),
        ("JSON", "NUMERIC", "1", "String type"),
        ("JSON", "NUMERIC", [1, True], "Boolean type"),
        ("JSON", "TAG", 1, "Numeric type"),
        ("JSON", "TAG", [["a"]], "an array within an array"),
        ("JSON", "TEXT", True, "Boolean type"),
        ("JSON", "TEXT", {}, "Object type"),
        ("JSON", VECTOR, [], "Expected 2, got 0"),
        ("JSON", VECTOR, [1, "2"], "not a number"),
        ("JSON", VECTOR, [1, 1e39], "not a finite FLOAT32"),
        ("JSON", VECTOR.replace("FLOAT32", "INT8"), [1, 128], "not a finite INT8"),
        pytest.param("HASH", "TEXT", b"a " * INDEXED_BYTES_MAX, "bytes", id="huge text"),
        pytest.param(
            "HASH", "TEXT", b"%d " * (TERMS_MAX + 1) % (*range(TERMS_MAX + 1),), "words", id="words"
        ),
        pytest.param("HASH", "TAG", b"a," * 1_000_000, "tags", id="a million tags"),
        pytest.param("JSON", "NUMERIC", [0] * (TERMS_MAX + 1), "elements", id="a long array"),
    ],
)
def test_a_bad_value_leaves_the_whole_key_out(on: str, field: str, value: Any, reason: str) -> None:
    path = "$." if on == "JSON" else ""
    index = SmallIndex(f"ON {on} SCHEMA {path}good AS good TAG {path}f AS f {field}", a={"good": "x"})
    index.put("a", {"good": "x", "f": value})
    assert index.found("*") == index.found("@good:{x}") == ""
    assert reason in index.contents.failures[b"a"]
    index.put("a", {"good": "x"})
    assert index.found("@good:{x}") == "a"
    assert not index.contents.failures
    assert index.contents.failure_history[None].times == 1


def test_json_values() -> None:
    index = SmallIndex(
        "ON JSON SCHEMA $.t AS t TAG INDEXMISSING $.s AS s TAG SEPARATOR | $..n AS n NUMERIC $.x AS x TEXT",
        a={"t": "a,b", "s": "a | b", "n": 1, "inner": {"n": 5}, "x": ["one two", None, "three"]},
        b={"t": True},
        c={"t": None},
        d=[],
    )
    assert index.found("@t:{a}") == ""
    assert index.found(r"@t:{a\,b} @s:{b} @n:[5 5] @n:[1 1]") == "a"
    assert index.found("@n:[2 4]") == ""
    assert index.found("@t:{true}") == "b"
    assert index.found("ismissing(@t)") == "d"
    assert index.found("two three") == "a"
    assert index.found('"two three"') == ""


def test_languages_and_stop_words() -> None:
    index = SmallIndex("LANGUAGE german STOPWORDS 1 DIE SCHEMA t TEXT", a={"t": b"Die Kinder the \xff"})
    assert index.found("Kindern") == index.found("the") == index.found(b"\xff") == "a"
    assert index.found("die") == index.found("Kindern", "LANGUAGE english") == ""


def test_numbers_and_rows_are_reused_and_an_empty_index_is_small() -> None:
    index = SmallIndex(f"SCHEMA id TAG t TEXT SORTABLE n NUMERIC v {VECTOR}")
    empty = index.contents.size_bytes
    sizes = []
    for number in range(1000, 3000):
        index.put(
            f"key{number}", {"id": number, "t": f"jumping jumping w{number}", "n": 1, "v": floats(1, 2)}
        )
        index.put(f"key{number - 100}", None)
        sizes.append(index.contents.size_bytes)
    assert max(sizes[1000:]) <= max(sizes[:1000])
    for key in list(index.values):
        index.put(key.decode(), None)
    assert index.contents.size_bytes == empty


def test_deleting_documents_frees_their_vectors() -> None:
    index = SmallIndex("SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 32768 DISTANCE_METRIC IP")
    vector = floats(*[1] * 32768)
    for number in range(64):
        index.put(f"key{number}", {"v": vector})
    for number in range(0, 64, 2):
        index.put(f"key{number}", None)
    assert index.contents.vector_bytes == pytest.approx(32 * len(vector), rel=0.01)
    assert index.keys("*=>[KNN 2 @v $q]", "PARAMS 2 q", vector) == "key1 key11"


@pytest.mark.slow
@pytest.mark.parametrize("field", ["TAG", "TAG SORTABLE", "TEXT", "NUMERIC", VECTOR])
def test_the_size_is_that_of_the_memory(field: str) -> None:
    chance = Random(1)
    makers = {
        "TAG": lambda: f"{chance.getrandbits(128):x},{chance.randrange(50)}",
        "TEXT": lambda: " ".join(f"word{int(chance.paretovariate(0.5))}" for _ in range(30)),
        "NUMERIC": chance.random,
        "VECTOR": lambda: floats(1, 2),
    }
    values = [hash_of({"f": makers[field.split()[0]]()}) for _ in range(1000)]
    contents = SmallIndex(f"SCHEMA f {field}").contents
    gc.collect()
    tracemalloc.start()
    try:
        for number, value in enumerate(values):
            contents.put(b"key:%d" % number, value)
        traced, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    # tracemalloc does not see the containers of bitmaps, nor what the allocator rounds up.
    assert 0.95 * traced <= contents.size_bytes <= 1.6 * traced


def test_a_change_does_not_copy_the_many_words_of_one_stem() -> None:
    words = ["k".join(("", *vowels, "")) for vowels in product("aä", repeat=6)]
    index = SmallIndex("LANGUAGE german SCHEMA t TEXT", most={"t": " ".join(words[:-1])})
    postings = index.contents.text_postings[0]
    stem = words[0].encode()
    variants = postings.variants(stem)
    index.put("last", {"t": words[-1]})
    assert sorted(postings.variants(stem)) == sorted(word.encode() for word in words[1:])
    index.put("most", None)
    assert postings.variants(stem) is variants
    assert list(variants) == [words[-1].encode()]
    index.put("last", None)
    assert not postings.variants(stem)


@pytest.mark.parametrize(("path", "limit_ms"), [("$.data[{}]", 12), ("$.*[{}]", 3)])
def test_the_fields_of_an_index_share_the_work_of_reading_a_large_document(
    path: str, limit_ms: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    fields = " ".join(f"{path.format(number)} AS n{number} NUMERIC" for number in range(3))
    for limit_ns, is_indexed in ((1_000_000 * limit_ms, True), (300_000 * limit_ms, False)):
        monkeypatch.setattr("ironkv.modules.search.state.contents.PATHS_NS_MAX", limit_ns)
        index = SmallIndex(f"ON JSON SCHEMA {fields}", key={"data": [1] * 50_000})
        assert (b"key" in index.contents) == is_indexed


def test_an_index_compiles_each_path_once(monkeypatch: pytest.MonkeyPatch) -> None:
    compiled = mock.Mock(wraps=compile_path)
    monkeypatch.setattr("ironkv.modules.search.state.contents.compile_path", compiled)
    index = SmallIndex("ON JSON SCHEMA $.a AS a TAG SORTABLE", one={"a": "x"}, two={"a": "y" * 70_000})
    assert len(index.contents) == 2
    compiled.assert_called_once_with(b"$.a")
