"""Small additions of Redis 8.8 and 8.10. The expected replies are those of the published documentation."""

import pytest

from ironkv.state.commands.key_specs import keys_and_uses
from ironkv.state.commands.table import find
from tests.state.commands.local import Local


@pytest.mark.parametrize(
    ("line", "reply", "source", "destination"),
    [
        ("LEFT LEFT", [b"1"], "2 3 4", "1 x"),
        ("LEFT RIGHT", [b"1"], "2 3 4", "x 1"),
        ("LEFT LEFT COUNT 2 OBO", [b"2", b"1"], "3 4", "2 1 x"),
        ("LEFT LEFT COUNT 2 BULK", [b"1", b"2"], "3 4", "1 2 x"),
        ("LEFT RIGHT COUNT 2 OBO", [b"1", b"2"], "3 4", "x 1 2"),
        ("left right count 2 bulk", [b"1", b"2"], "3 4", "x 1 2"),
        ("RIGHT LEFT COUNT 2 OBO", [b"3", b"4"], "1 2", "3 4 x"),
        ("RIGHT LEFT COUNT 2 BULK", [b"3", b"4"], "1 2", "3 4 x"),
        ("RIGHT RIGHT COUNT 2 OBO", [b"4", b"3"], "1 2", "x 4 3"),
        ("RIGHT RIGHT EXACTLY 2 BULK", [b"3", b"4"], "1 2", "x 3 4"),
        ("LEFT RIGHT COUNT 9 BULK", [b"1", b"2", b"3", b"4"], "", "x 1 2 3 4"),
        ("LEFT RIGHT EXACTLY 5 BULK", None, "1 2 3 4", "x"),
    ],
)
def test_lmovem_moves_many_elements(line: str, reply: object, source: str, destination: str) -> None:
    local = Local()
    local.do("RPUSH a 1 2 3 4")
    local.do("RPUSH b x")
    assert local.do(f"LMOVEM a b {line}") == reply
    assert local.do("LRANGE a 0 -1") == source.encode().split()
    assert local.do("LRANGE b 0 -1") == destination.encode().split()
    assert local.do("EXISTS a") == bool(source)


def test_lmovem_within_one_list_and_without_a_source() -> None:
    local = Local()
    local.do("RPUSH a 1 2 3")
    assert local.do("LMOVEM a a LEFT LEFT EXACTLY 2 OBO") == [b"2", b"1"]
    assert local.do("LRANGE a 0 -1") == [b"2", b"1", b"3"]
    assert local.do("LMOVEM a a LEFT LEFT COUNT 3 BULK") == [b"2", b"1", b"3"]
    assert local.do("LRANGE a 0 -1") == [b"2", b"1", b"3"]
    assert local.do("LMOVEM missing a LEFT LEFT") == []
    assert local.do("LMOVEM missing a LEFT LEFT EXACTLY 1 OBO") is None
    for options in ("COUNT 2", "COUNT 2 ALL", "SOME 2 OBO", "COUNT 2 OBO OBO"):
        assert str(local.do(f"LMOVEM a b LEFT LEFT {options}")) == "ERR syntax error"
    assert str(local.do("LMOVEM a b LEFT LEFT COUNT 0 OBO")) == "ERR count should be greater than 0"


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("SUNIONCARD 2 a b", 5),
        ("SUNIONCARD 2 a b LIMIT 3", 3),
        ("SUNIONCARD 2 a b LIMIT 0 APPROX", 5),
        ("SUNIONCARD 3 a approx b", 5),
        ("SDIFFCARD 2 a b", 2),
        ("SDIFFCARD 2 a b LIMIT 1", 1),
        ("SDIFFCARD 2 missing b", 0),
        ("SDIFFCARD 2 a b APPROX", "ERR syntax error"),
        ("SUNIONCARD 0 a", "ERR numkeys should be greater than 0"),
        ("SUNIONCARD 3 a b", "ERR Number of keys can't be greater than number of args"),
        ("SUNIONCARD 2 a b LIMIT -1", "ERR LIMIT can't be negative"),
    ],
)
def test_sizes_of_unions_and_differences(line: str, reply: object) -> None:
    local = Local()
    local.do("SADD a a b c")
    local.do("SADD b c d e")
    answer = local.do(line)
    assert (str(answer) if isinstance(reply, str) else answer) == reply
    if not isinstance(reply, str):
        args = line.encode().split()
        assert len(keys_and_uses(find(args), args)) == int(args[1])


def test_aggregate_count_ignores_the_scores() -> None:
    local = Local()
    local.do("ZADD a 10 x 20 y")
    local.do("ZADD b 30 y inf z")
    local.do("SADD c y")
    assert [*local.do("ZUNION 3 a b c AGGREGATE COUNT WITHSCORES")] == [(b"x", 1), (b"z", 1), (b"y", 3)]
    assert [*local.do("ZINTER 2 a b WEIGHTS 2 0.5 AGGREGATE count WITHSCORES")] == [(b"y", 2.5)]
    assert local.do("ZUNIONSTORE d 2 a b WEIGHTS 2 5 AGGREGATE COUNT") == 3
    assert local.do("ZSCORE d z") == 5
