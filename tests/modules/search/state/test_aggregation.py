"""FT.AGGREGATE: its steps, reducers and expressions, and its limits."""

import contextlib
import re
import shlex
import tracemalloc
from random import Random
from typing import Any

import pytest

from ironkv.errors import CommandError
from ironkv.modules.search.state import matching
from ironkv.modules.search.state.aggregation import allowance
from ironkv.modules.search.state.aggregation.aggregate import aggregate
from ironkv.modules.search.state.aggregation.expression_parser import NESTING_MAX
from ironkv.modules.search.state.aggregation.functions import FUNCTIONS
from ironkv.modules.search.state.aggregation.request import STEPS_MAX, parse_aggregate
from tests.modules.search.state.small_index import SmallIndex, as_bytes, as_received, floats
from tests.profiles import scaled

BOOKS = SmallIndex(
    "SCHEMA title TEXT SORTABLE genre TAG year AS y NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 "
    "DISTANCE_METRIC L2",
    a={"title": "Running Fox", "genre": "x,y", "year": 9, "v": floats(3), "more": "m"},
    b={"title": "apple", "genre": "x", "year": 10, "v": floats(1)},
    c={"title": "Zoo fox", "genre": "x", "year": 3, "v": floats(2)},
    d={"title": "none"},
)


def reply(index: SmallIndex, *words: object, protocol: int = 2) -> Any:
    request = parse_aggregate(index.definition, [*map(as_bytes, ("FT.AGGREGATE", "index", *words))])
    return as_received(aggregate(index.view(), request), protocol)


def rows(request: str, *more: object, index: SmallIndex = BOOKS) -> str:
    """Return the total and the rows in one line."""
    total, *found = reply(index, *shlex.split(request), *more)
    return "; ".join([str(total), *(" ".join(map(str, row)) for row in found)])


def value(expression: str | bytes) -> Any:
    return reply(BOOKS, "@y:[9 9]", "LOAD", 2, "more", "no", "APPLY", expression, "AS", "r")[1][-1]


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        ("* LOAD 4 @__key @y AS z", "4; __key a z 9; __key b z 10; __key c z 3; __key d"),
        ("none LOAD *", "1; title none"),
        ("* SORTBY 1 @y", "4; y 3; y 9; y 10; "),
        ("* SORTBY 2 @y DESC MAX 2", "4; y 10; y 9"),
        ("* LIMIT 2 9 SORTBY 2 @y DESC", "4; y 3; "),
        ("* SORTBY 4 @genre ASC @y DESC MAX 3", "4; genre x y 10; genre x y 3; genre x,y y 9"),
        ("* SORTBY 1 @title MAX 3", "4; title apple; title none; title running fox"),
        ("* LOAD 1 title SORTBY 1 @title MAX 2", "4; title Running Fox; title Zoo fox"),
        ("zoo SORTBY 1 @title LOAD 1 title", "1; title Zoo fox"),
        ("* LOAD 1 __key LIMIT 1 1", "4; __key b"),
        ("* LIMIT 0 0", "4"),
        ("* FILTER 'exists(@y) && @y > 3' LIMIT 0 1", "2; y 9"),
        ("* GROUPBY 1 @genre REDUCE COUNT 0 AS n", "3; genre x,y n 1; genre x n 2; genre None n 1"),
        ("fox APPLY split(@genre) AS g GROUPBY 1 @g REDUCE SUM 1 y AS n", "2; g x n 12; g y n 9"),
        ("* SORTBY 1 @y MAX 2 GROUPBY 0 REDUCE Sum 1 @y LIMIT 0 5", "1; __generated_aliassumy 12"),
        ("* APPLY sqrt(-1) AS n GROUPBY 1 @n", "1; n nan"),
        ("nothing GROUPBY 0 REDUCE COUNT 0", "0"),
        ("run VERBATIM", "0"),
        ("'(run | fo*) -zoo' APPLY matched_terms() AS t", "1; t ['running', 'fox']"),
        ("apple ADDSCORES SCORER TFIDF VERBATIM TIMEOUT 5", "1; __score 2"),
    ],
)
def test_steps(request_: str, expected: str) -> None:
    assert rows(request_) == expected


def test_distances_are_properties() -> None:
    more = "DIALECT", 2, "PARAMS", 2, "q", floats(0)
    assert rows("'*=>[KNN 2 @v $q AS d]' APPLY @d*2 AS e", *more) == "2; d 1 e 2; d 4 e 8"
    in_range = "'@v:[VECTOR_RANGE 4 $q]=>{$YIELD_DISTANCE_AS: d}' SORTBY 2 @d DESC"
    assert rows(in_range, *more) == "2; d 4; d 1"


def test_json_documents_and_drafts() -> None:
    index = SmallIndex("ON JSON SCHEMA $.n[*] AS n NUMERIC", a={"n": [10, 2], "s": "x"}, b={"n": [1]})
    index.put("b", {"n": [9], "s": None}, on_draft=True)
    assert rows("* LOAD 4 $.s AS s none SORTBY 1 @n", index=index) == "2; s None n 9; s x n 10"
    assert rows("* LOAD 1 n APPLY @n+1 AS m DIALECT 3", index=index) == "2; n [10,2] m 11; n [9] m 10"
    assert reply(index, "@n:[9 9]", "LOAD", "*", protocol=3) == {
        "attributes": [],
        "format": "STRING",
        "results": [{"extra_attributes": {"$": '{"n":[9],"s":null}'}, "values": []}],
        "total_results": 1,
        "warning": [],
    }


@pytest.mark.parametrize(
    ("reducer", "expected"),
    {
        "COUNT 0": "4", "COUNT_DISTINCT 1 @genre": "2", "COUNT_DISTINCTISH 1 @y": "3", "SUM 1 @y": "22",
        "AVG 1 @y": "7.33333333333", "MIN 1 @y": "3", "MAX 1 @y": "10", "STDDEV 1 @y": "3.7859388972",
        "QUANTILE 2 @y 0.5": "9", "QUANTILE 2 @y 0": "3", "QUANTILE 2 @y 1": "10", "SUM 1 @genre": "nan",
        "TOLIST 1 @genre": "['x,y', 'x']", "FIRST_VALUE 1 @y": "9", "FIRST_VALUE 3 @__key BY @y": "c",
        "FIRST_VALUE 4 @__key BY @y DESC": "b", "RANDOM_SAMPLE 2 @y 5": "['9', '10', '3']",
    }.items(),
)  # fmt: skip
def test_reducers(reducer: str, expected: str) -> None:
    assert rows(f"* GROUPBY 0 REDUCE {reducer} AS r") == f"1; r {expected}"


def test_a_sort_agrees_with_a_plain_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(matching, "SORTED_AT_ONCE", 7)
    chance = Random(1)
    documents = {f"k{n:03}": {"a": chance.randrange(4), "b": chance.choice("xyz")} for n in range(200)}
    index = SmallIndex("SCHEMA a NUMERIC b TAG", **documents)
    keys = sorted(documents, key=lambda key: (-documents[key]["a"], documents[key]["b"]))
    for count in (1, 20, 200):
        found = reply(index, *f"* LOAD 1 __key SORTBY 3 @a DESC @b LIMIT 3 {count}".split())
        assert [row[1] for row in found[1:]] == keys[3 : 3 + count]
    assert len(reply(index, "*", "SORTBY", 1, "@a")) == 1 + 10


VALUES = {
    "1+2*3-4": "3", "1-2-3": "-4", "2^3^2": "512", "-2^2": "4", "-@y % 4": "-1", "1/3": "0.333333333333",
    "1/0": "inf", "-1/0": "-inf", "0/0": "nan", "1%0": "nan", "(-9)^999": "-inf", "0^-1": "inf", "'2'*2": "4",
    "!1==2": "1", "1||0&&0": "1", "0&&@no": "0", "'a'<'b'": "1", "'10'>9": "1", "'a'==1": "0", "!''": "1",
    "NULL<0": "1", "NULL": None, "exists(@no)": "0", "exists(@more)": "1", "case(@y>1,'a',@no)": "a",
    "log(0)": "-inf", "log2(8)": "3", "exp(999)": "inf", "floor(-inf)": "-inf", "ceil(1.2)": "2",
    "abs('x')": "nan", "UPPER(@more)": "M", "lower(1)": None, "strlen('é')": "2", r"'a\'b'": "a'b",
    "startswith('ab','a')": "1", "contains('aaa','aa')": "2", "contains('ab','')": "3",
    "substr('abcd',1,2)": "bc", "substr('abcd',-3,-1)": "bc", "substr('abcd',-9,inf)": "",
    "format('%s%%%s %s',1.5,'a',NULL)": "1.5%a (null)", "split(' a, b,,')": ["a", "b"],
    "split('a;b-_c',';-','_')": ["a", "b", "c"], "to_number('1e3')": "1000", "to_str(1)<'02'": "0",
    "timefmt(1517417144)": "2018-01-31T16:45:44Z", "timefmt(60,'%s %%s')": "60 %s", "timefmt(inf)": None,
    "parsetime('2018-01-31T16:45:44Z','%FT%TZ')": "1517417144", "parsetime('x','%Y')": None,
    "parsetime('2 Jan 70 1:00pm +01:00 rest','%d %b %y %I:%M%p %z')": "129600",
    "minute(1517417144)": "1517417100", "hour(1517417144)": "1517414400", "day(1517417144)": "1517356800",
    "month(1517417144)": "1514764800", "dayofweek(1517417144)": "3", "dayofmonth(1517417144)": "31",
    "dayofyear(1517417144)": "30", "monthofyear(1517417144)": "0", "year(1517417144)": "2018",
    "day(-1)": None, "geodistance('0,0',1,0)": "111226.3", "geodistance(0,0,'1,0')": "111226.3",
    "geodistance('x',0,0)": "nan",
}  # fmt: skip


def test_expressions() -> None:
    assert {expression: value(expression) for expression in VALUES} == VALUES


@pytest.mark.parametrize(
    ("request_", "error"),
    {
        "APPLY 1+": "Syntax error at offset 2 near ''",
        "APPLY 1e": "Syntax error at offset 1 near 'e'",
        "APPLY 1<2<3": "Syntax error at offset 3 near '<'",
        "APPLY f(1)": "Unknown function name 'f'",
        "APPLY y": "Unknown symbol 'y'",
        "APPLY substr(1)": "Function 'substr' expects 3 arguments, but got 1",
        "APPLY @more": "Property `more` not loaded nor in pipeline",
        "APPLY @y": "Could not find the value for a parameter name",
        "APPLY @title+1": "Could not convert value to a number",
        "FILTER @title>1": "Error converting string 'running fox' to number",
        "SORTBY 1 @no": "Property `no` not loaded nor in schema",
        "SORTBY 1 y": "MISSING ASC or DESC after sort field (y)",
        "SORTBY 0 SORTBY 0": "Multiple SORTBY steps are not allowed",
        "GROUPBY 1 y": "Did you mean `@y`?",
        "GROUPBY 2 @y @y": "Property `y` specified more than once",
        "GROUPBY 0 GROUPBY 1 @y": "No such property `y`",
        "GROUPBY 0 LOAD *": "LOAD cannot be applied after projectors or reducers",
        "GROUPBY 0 REDUCE NO 0": "No such reducer: NO",
        "GROUPBY 0 REDUCE COLLECT 0": "IronKV does not support the reducer COLLECT",
        "GROUPBY 0 REDUCE QUANTILE 2 @y 2": "Percentage must be between 0.0 and 1.0",
        "WITHCURSOR COUNT 0": "Bad arguments for COUNT: Value is outside acceptable bounds",
        "RETURN 0": "RETURN is not supported on FT.AGGREGATE",
        "NO": "Unknown argument `NO` at position 1 for <main>",
    }.items(),
)
def test_errors(request_: str, error: str) -> None:
    with pytest.raises(CommandError, match=re.escape(error)):
        rows(f"* {request_}")


# -- hostile requests


@pytest.mark.parametrize("opening", ["(", "!", "-", "abs(", "2^", "1||1&&1==1+1*("])
def test_nesting_is_bounded(opening: str) -> None:
    with pytest.raises(CommandError, match="nested"):
        value(opening * 2_000 + "1")


def test_the_deepest_request_fits_the_stack() -> None:
    deepest = "1"
    for _ in range(NESTING_MAX - 1):
        deepest = f"abs({deepest})^1*1+1>1&&1||1"
    count = STEPS_MAX - 1
    index = SmallIndex("SCHEMA " + " ".join(f"f{n} TAG" for n in range(count)), a={"x": 1})
    steps = [word for n in range(count) for word in ("FILTER", f"!exists(@f{n})")]
    assert reply(index, "*", "APPLY", deepest, "AS", "r", *steps) == [1, ["r", "1"]]
    assert value("1+" * 9_999 + "1") == "10000"
    with pytest.raises(CommandError, match="at most 128 steps"):
        rows("* " + "APPLY 1 " * 1_000)


LIST = "split('" + ",".join(map(str, range(300))) + "')"
LISTS = [word for name in "abc" for word in ("APPLY", LIST, "AS", name)]
LONG = ["APPLY", "'1,'", "AS", "s", *["APPLY", "format('%s%s',@s,@s)", "AS", "s"] * 15]
"""Steps that make `s` a string of 64 kB."""
TEXTS = ["LOAD", "*", "APPLY", "upper(@text)", "AS", "t", "GROUPBY", "0", "REDUCE"]
MANY = SmallIndex("SCHEMA n NUMERIC", **{f"k{n}": {"n": n, "text": f"{n:04}" * 2_000} for n in range(400)})


GREEDY: dict[str, list[Any]] = {
    "doubling": LONG + ["APPLY", "format('%s%s',@s,@s)", "AS", "s"] * 100,
    "format": [*LONG, "APPLY", "format('" + "%s" * 999 + "'" + ",@s" * 999 + ")"],
    "substr": [*LONG, "APPLY", "format(''" + ",substr(@s,1,-1)" * 299 + ")"],
    "upper": [*LONG, "APPLY", "format(''" + ",upper(@s)" * 999 + ")"],
    "split": [*LONG, "APPLY", "format(''" + ",split(@s)" * 999 + ")"],
    "load": ["LOAD", 2_997, *(word for n in range(999) for word in ("text", "AS", n))],
    "groups": [*LISTS, "GROUPBY", 3, "@a", "@b", "@c"],
    "tolist": [*TEXTS, "TOLIST", 1, "@t", "LIMIT", 0, 0],
    "sample": [*TEXTS, "RANDOM_SAMPLE", 2, "@t", 999, "LIMIT", 0, 0],
    "sort": ["LOAD", "*", "SORTBY", "1", "@n", "LIMIT", "399", "1"],
    "result": ["LOAD", "*"],
}


@pytest.mark.parametrize("name", GREEDY)
def test_memory_is_bounded(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(allowance, "MEMORY_MAX", 1 << 20)
    tracemalloc.start()
    try:
        with pytest.raises(CommandError, match="more than 1 MB"):
            reply(MANY, "*", *GREEDY[name])
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 2 << 20


def test_rows_that_no_step_keeps_take_no_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(allowance, "MEMORY_MAX", 1 << 20)
    assert rows("* LOAD * GROUPBY 0 REDUCE COUNT 0 AS n", index=MANY) == "1; n 400"
    assert reply(MANY, *["*", "LOAD", "*", "SORTBY", "2", "@n", "DESC", "MAX", "1"])[1][:2] == ["n", "399"]


@pytest.mark.parametrize(
    "steps",
    [
        [*LONG, "FILTER", "contains(@s,substr(@s,0,30000))<0"],
        [*LONG, "APPLY", "split(@s)", "AS", "a", "APPLY", "@a", "AS", "b", "GROUPBY", 2, "@a", "@b"],
        ["FILTER", "0" + "*1" * 500],
    ],
    ids=["contains", "groups", "expression"],
)
def test_work_is_bounded(steps: list[object], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(allowance, "WORK_MAX_NS", 30_000_000)
    with pytest.raises(CommandError, match="too much work"):
        reply(MANY, "*", *steps)


ATOMS_TEXT = """
0 -0 1 -1 0.5 1e308 -1e308 1e-320 1e18 253402300800 inf -inf (0/0) NULL @y @no @title @more matched_terms()
'' 'a' '1,2' '%' '%s' '%99999999Y' '%F%j%z' '%s%s' '0,99' '1e999' '0000-00-00' '\0' '\udcff'
split('1,a') split('')
"""
ATOMS = ATOMS_TEXT.split()
OPERATORS = ["+", "-", "*", "/", "%", "^", "==", "!=", "<", "<=", ">", ">=", "&&", "||"]


def random_expression(chance: Random, depth: int) -> str:
    kind = chance.random()
    if not depth or kind < 0.2:
        return chance.choice(ATOMS)
    if kind < 0.45:
        operands = [random_expression(chance, depth - 1) for _ in range(2)]
        return f"{chance.choice(('', '', '!', '-'))}({chance.choice(OPERATORS).join(operands)})"
    name, function = chance.choice([*FUNCTIONS.items()])
    count = chance.randint(function.fewest, min(function.most, 4))
    return f"{name.decode()}({','.join(random_expression(chance, depth - 1) for _ in range(count))})"


def test_any_expression_gives_a_value_or_an_error() -> None:
    chance = Random(1)
    reducers = ["SUM", "MIN", "STDDEV", "TOLIST", "COUNT_DISTINCT", "FIRST_VALUE"]
    answered = 0
    count = scaled(10_000, in_ci=2_000)
    for _ in range(count):
        text = bytearray(random_expression(chance, chance.randint(1, 3)).encode("utf-8", "surrogateescape"))
        if chance.random() < 0.25:
            at = chance.randrange(len(text))
            text[at : at + chance.randrange(3)] = chance.choices(b"()'\"\\@,.e!&= \n\xff", k=2)
        last = chance.choice(
            ("SORTBY 1 @r", "GROUPBY 1 @r", f"GROUPBY 0 REDUCE {chance.choice(reducers)} 1 @r")
        )
        with contextlib.suppress(CommandError):
            reply(BOOKS, "fox", "LOAD", 2, "more", "no", "APPLY", bytes(text), "AS", "r", *last.split())
            answered += 1
    assert answered > count // 4
