"""The query language by examples: what a query finds, and Redis's errors."""

import contextlib
import os
import tracemalloc
from random import Random

import pytest

from ironkv.errors import CommandError
from ironkv.modules.search.state.query_parser import NESTING_MAX, QUERY_BYTES_MAX
from ironkv.modules.search.state.query_scanner import QueryScanner
from tests.modules.search.state.small_index import SmallIndex, floats

SCHEMA = (
    "SCHEMA title TEXT body TEXT NOSTEM INDEXEMPTY tag TAG INDEXEMPTY exact TAG CASESENSITIVE SEPARATOR ; "
    "n NUMERIC INDEXMISSING g GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 "
    "hidden TEXT SORTABLE NOINDEX my-field TAG"
)
INDEX = SmallIndex(
    SCHEMA,
    a={
        "title": "The quick fox",
        "body": "jumps over\nÉCOLE",
        "tag": "Red, dark blue",
        "n": 1,
        "v": floats(0, 0),
    },
    b={
        "title": "Foxes running",
        "body": r"a\.b snake_case ΟΔΟΣΑ",
        "tag": "a-b,1.5",
        "n": 2.5,
        "g": "13.4,52.5",
    },
    c={"title": "fox is quick", "body": "", "tag": "", "exact": "Red;x,y", "n": "-inf", "v": floats(3, 4)},
    d={"title": "run", "body": "running", "hidden": "fox", "my-field": "x*", "g": "2.35 48.85"},
)
PARAMS = ("PARAMS", 12, "word", "FOX", "tag", "a-b", "one", 1, "above", "(1", "v", floats(0, 0), "nan", "nan")


@pytest.mark.parametrize(
    ("query", "keys"),
    [
        ("*", "a b c d"),
        ("", ""),
        ("the", ""),
        ("-the", ""),
        ("the quick", "a c"),
        ("fox", "a b c"),
        ('"fox"', "a c"),
        ("runs", "b d"),
        ("@body:runs", ""),
        ('"quick fox"', "a"),
        ("'fox is quick'", "c"),
        ('"fox jumps"', ""),
        ('"fox fox"', ""),
        ('"the"', ""),
        ("quick jumps | running", "a b d"),
        ("quick (jumps | running)", "a"),
        ("-jumps quick", "c"),
        ("--jumps", "a"),
        ("~jumps", "a b c d"),
        ("@title:fox jumps", "a"),
        ("@title:(fox jumps)", ""),
        ("@title|body:running", "b d"),
        ("quick.fox", "a c"),
        (r"a\.b", "b"),
        (r"a\.*", "b"),
        ("snake", ""),
        ("snake_case", "b"),
        ("over école", "a"),
        ("ΟΔΟΣ*", "b"),
        ("qu*", "a c"),
        ("q*", ""),
        ("*xes", "b"),
        ("*nni*", "b d"),
        ("w'?cole'", "a"),
        ("w'f*x'", "a c"),
        ("%quack%", "a c"),
        ("%qiuck%", ""),
        ("%%qiuck%%", "a c"),
        ("$word", "a b c"),
        ("$word*", "a b c"),
        ("@body:''", "c"),
        ("@hidden:fox", ""),
        ("(fox quick)=>{$inorder: true}", "c"),
        ("(fox quick)=>{$slop: 0; $weight: $one;}", "a c"),
        ("@tag:{RED}", "a"),
        ("@tag:{dark blue | a\\-b}", "a b"),
        ('@tag:{"a-b"}', "b"),
        ("@tag:{$tag}", "b"),
        ("@tag:{1.5}", "b"),
        ("@tag:{*blue}", "a"),
        ("@tag:{dark\\ *}", "a"),
        ('@tag:{""}', "c"),
        ("@exact:{red}", ""),
        ("@exact:{Red} @exact:{x\\,y}", "c"),
        (r"@my\-field:{x\*}", "d"),
        (r"@my\-field:{w'?\*'}", "d"),
        ("@n:[1 2.5]", "a b"),
        ("@n:[(1, inf]", "b"),
        ("@n:[-inf (1]", "c"),
        ("@n:[(-inf 1e0]", "a"),
        ("@n:[(inf inf]", ""),
        ("@n:[2 1]", ""),
        ("@n:[2.5]", "b"),
        ("@n:[-$one $one]", "a"),
        ("@n:[$above +inf]", "b"),
        ("@n > 1 | @n<-5", "b c"),
        ("@n<=$one", "a c"),
        ("@n!=1", "b c d"),
        ("ismissing(@n)", "d"),
        ("@g:[13.4 52.5 1 m]", "b"),
        ("@g:[13.4 52.5 900 KM]", "b d"),
        ("@g:[13.4 52.5 500 mi]", "b"),
        ("@v:[VECTOR_RANGE 25 $v]", "a c"),
        ("@v:[vector_range 24.9 $v]=>{$epsilon: 0.5}", "a"),
        ("(*)=>[KNN $one @v $v EF_RUNTIME 10]", "a"),
        ("-jumps=>[KNN 1 @v $v]", "c"),
        ("the=>[KNN 1000000000 @v $v]", "a c"),
        ("*=>[KNN 0 @v $v]", ""),
    ],
)
def test_query(query: str, keys: str) -> None:
    assert INDEX.found(query, "", *PARAMS) == keys


@pytest.mark.parametrize(
    ("query", "options", "keys"),
    [
        ("@title:fox jumps", "DIALECT 1", ""),
        ("@title:jumps|quick fox @n:[1 1]", "DIALECT 1", "a"),
        ("@unknown:{x} | @n:[1 1]", "DIALECT 1", "a"),
        ("@title:fox jumps", "DIALECT 4", "a"),
        ("fox", "VERBATIM", "a c"),
        ("the fox", "NOSTOPWORDS", ""),
        ("foxes", "LANGUAGE Hindi", "b"),
        ("running", "INFIELDS 1 body VERBATIM", "d"),
        ("@title:fox", "INFIELDS 1 body", ""),
        ("fox", "INKEYS 3 b d absent", "b"),
        ("quick fox", "INORDER", "a"),
        ("jumps école", "SLOP 0", ""),
        ("école jumps", "SLOP 1", "a"),
        ("*", "FILTER n (1 inf FILTER n 0 3", "b"),
        ("*", "GEOFILTER g 2 49 100 km", "d"),
        ("*=>[KNN 1 @v $v]", "INKEYS 1 c", "c"),
    ],
)
def test_option(query: str, options: str, keys: str) -> None:
    assert INDEX.found(query, options, *PARAMS) == keys


@pytest.mark.parametrize(
    ("query", "in_dialect_1", "in_later_dialects"),
    [
        ("@title:'run'", "b d", "d"),
        ("'fox quick'", "a c", "c"),
        ("@title:'quick jumps'", "", ""),
        ("@title:'the foxes'", "a b c", "b"),
        ("'qui*'", "a c", ""),
        ("'foxes | jumps'", "a b c", ""),
        ("-'run'", "a c", "a b c"),
        ("'run' | 'jumps'", "a b d", "a d"),
        ("quick'fox", "a c", "a c"),
        (r"quick\'fox", "", ""),
        ("w'fox'", "", "a c"),
        ('w"fox"', "", "a c"),
        ("@tag:{'red'}", "a", "a"),
        ("@tag:{'red | 1.5'}", "a b", ""),
        ('@title:"run"', "d", "d"),
        ('"fox quick"', "c", "c"),
        ('"fox\'quick"', "c", "c"),
        ('@title:"quick fox" jumps', "a", "a"),
        ('@title:fox "jumps over"', "a", "a"),
        ('@title:"run"|"jumps"', "d", "a d"),
    ],
)
def test_quotes(query: str, in_dialect_1: str, in_later_dialects: str) -> None:
    """The results follow from the grammars of Redis 8.8. They are not recorded answers."""
    found = [INDEX.found(query, f"DIALECT {dialect}") for dialect in (1, 2, 3, 4)]
    assert found == [in_dialect_1, *[in_later_dialects] * 3]


@pytest.mark.parametrize(
    ("query", "error"),
    [
        ("(fox", "Syntax error at offset 1 near fox"),
        ("fox)", "Syntax error at offset 3 near )"),
        ("fox |", "Syntax error"),
        ('"fox', "Syntax error"),
        ("@tag:{a-b}", "Syntax error at offset 7"),
        ("@tag:{}", "Syntax error"),
        ("@n:[1 x]", "Syntax error at offset 6 near x"),
        ("%fox%%", "Syntax error"),
        ("fox @unknown:x", "Unknown field at offset 4 near unknown"),
        ("@n:{1}", "Expected a TAG field at offset 0 near n"),
        ("@tag:red", "Expected a TEXT field"),
        ("@title:[1 2]", "Expected a NUMERIC field"),
        ("ismissing(@tag)", "'ismissing' requires defining the field with 'INDEXMISSING'"),
        ("@title:''", "Use `INDEXEMPTY` in field creation"),
        ("@exact:{''}", "Use `INDEXEMPTY` in field creation"),
        ("$absent", "No such parameter `absent`"),
        ("@n:[$nan 1]", "Invalid numeric value (nan) for parameter `nan`"),
        ("@g:[0 89 1 km]", "Invalid GeoFilter lat/lon"),
        ("@g:[0 0 1 parsec]", "Invalid GeoFilter unit"),
        ("@g:[WITHIN $word]", "ERR IronKV does not support queries on GEOSHAPE"),
        ("fox=>{$phonetic: true}", "ERR IronKV does not support the attribute $phonetic"),
        ("fox=>{$weight: -1}", "Invalid value (-1) for `weight`"),
        ("fox=>{$color: red}", "Invalid attribute color"),
        ("*=>[KNN 1 @n $v]", "Expected a VECTOR field"),
        ("*=>[KNN -1 @v $v]", "Syntax error"),
        ("*=>[KNN 1 @v $word]", "query vector blob size (3) does not match index's expected size (8)."),
        ("*=>[KNN 1 @v $v AS n]", "Property `n` already exists in schema"),
        ("*=>[KNN 1 @v $v AS x]=>{$yield_distance_as: y}", "Distance field was specified twice"),
        ("(*=>[KNN 1 @v $v])", "Syntax error"),
        ("@v:[VECTOR_RANGE -1 $v]", "negative radius (-1)"),
        pytest.param("(" * 2000 + "fox" + ")" * 2000, "nested more than 128 levels", id="brackets"),
        pytest.param("-~" * 1000 + "fox", "nested more than 128 levels", id="signs"),
        pytest.param("@title:" * 2000 + "fox", "nested more than 128 levels", id="fields"),
        pytest.param("a" * (QUERY_BYTES_MAX + 1), "is longer than", id="length"),
        pytest.param("w'" + "*a" * 1000 + "'", "is longer than", id="pattern"),
    ],
)
def test_error(query: str, error: str) -> None:
    with pytest.raises(CommandError) as raised:
        INDEX.search(query, "", *PARAMS)
    assert error in str(raised.value)


def test_each_use_of_a_parameter_counts_for_the_length() -> None:
    with pytest.raises(CommandError, match="is longer than"):
        INDEX.search("$p " * 11, "PARAMS 2 p", "x" * (QUERY_BYTES_MAX // 10))


@pytest.mark.parametrize("scorer", ["BM25STD", "TFIDF"])
def test_the_deepest_query_fits_into_the_stack(scorer: str) -> None:
    query = "(jumps | quick " * (NESTING_MAX - 1) + "fox" + ")" * (NESTING_MAX - 1)
    assert INDEX.found(query, f"SCORER {scorer}") == "a c"


def test_a_pattern_finds_all_its_words() -> None:
    index = SmallIndex("SCHEMA t TEXT", **{f"key{number}": {"t": f"word{number}"} for number in range(500)})
    for query in ("wo*", "*or*", "w'w*'", "%%%word%%%"):
        assert index.search(query, "LIMIT 0 1")[0] == 500


def test_escapes_take_little_memory_in_the_scanner() -> None:
    query = b"'" + rb"a\." * 30_000 + b"'"
    tracemalloc.start()
    try:
        assert QueryScanner(query, 2).text == query
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 5 * len(query)


def test_many_stars_do_not_backtrack() -> None:
    index = SmallIndex("SCHEMA t TAG", a={"t": "a" * 5000})
    assert index.found("@t:{w'" + "*a" * 100 + "*b'}") == ""


TOKENS = r"""
( ) ( ) | - ~ * % : ; { } [ ] => =>{ =>[KNN " ' \ fox the qu* *ox w'*' w'$word' "" "a b" 1 -1.5 1e999 inf km
@title: @body: @tag:{ @exact:{ @n:[ @g:[ @v:[VECTOR_RANGE @hidden: @n> @n!= @v @n @none ismissing( AS
$word $v $one $above $nan $weight: $slop: $inorder: $yield_distance_as:
"""


def test_any_sequence_of_tokens_gives_a_result_or_an_error() -> None:
    """Damaged bytes (`tests/fuzz`) seldom get far into the grammar. Whole tokens do."""
    tokens = TOKENS.split()
    chance = Random(1)
    results = 0
    for _ in range(30 * int(os.environ.get("IRONKV_EXAMPLES", "120"))):
        query = chance.choice(("", " ")).join(chance.choices(tokens, k=chance.randint(1, 6)))
        with contextlib.suppress(CommandError):
            INDEX.search(query, chance.choice(("", "DIALECT 1", "SLOP 0 SCORER TFIDF")), *PARAMS)
            results += 1
    assert results > 100
