"""COMMAND: for commands that Redis also has, the replies have the same format and content."""

import re
from collections.abc import Iterator
from typing import Any

import pytest

from ironkv.state.commands.command_info import documentation, documented
from ironkv.state.commands.table import Command, commands
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.rows import check_each, rows
from tests.state.commands.wire import items_of, meaning

FLAGS_OTHERWISE = dict.fromkeys(
    ("SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"), "without `denyoom`: a subscription is not part of the data"
)
ARGUMENTS_OTHERWISE = {
    "CLIENT|KILL": "Redis lists the types; here TYPE takes a word",
    **dict.fromkeys(
        ("GEORADIUS", "GEORADIUSBYMEMBER"), "Redis accepts STORE with STOREDIST, but shows a choice"
    ),
    "HSETEX": "with NX and XX of Valkey 9",
    "XADD": "without IDMP and IDMPAUTO of Redis 8.6",
    "XTRIM": "Redis shows KEEPREF, DELREF and ACKED within the block of the threshold",
}


def typed(raw: bytes) -> Any:
    """Return a reply with its types. Sets are sorted, because their order means nothing."""
    kind = raw[:1].decode()
    if kind not in "*~%":
        return kind, meaning(raw) if kind == "$" else raw[1:-2]
    items = [typed(item) for item in items_of(raw)]
    if kind == "%":
        return kind, dict(zip(items[::2], items[1::2], strict=True))
    return kind, sorted(items, key=repr) if kind == "~" else items


def both(oracle: Oracle, line: str, proto: int) -> tuple[Any, Any]:
    args = line.encode().split()
    return typed(Local().ask(args, proto)), typed(oracle.ask(args, proto))


def do(line: str, proto: int = 2) -> Any:
    return meaning(Local().ask(line.encode().split(), proto))


# -- INFO and DOCS


@pytest.mark.slow
@pytest.mark.parametrize("proto", [2, 3])
def test_command_info_is_that_of_redis(oracle: Oracle, proto: int) -> None:
    def check(row: Command) -> None:
        ours, theirs = (reply[1][0] for reply in both(oracle, f"COMMAND INFO {row.lower_name}", proto))
        if theirs == ("$", None) or theirs[0] == "_":
            return  # `test_table` checks which commands Redis lacks
        assert ours[0] == theirs[0] == "*"
        assert len(ours[1]) == len(theirs[1]) == 10
        names = ("name", "arity", "flags", "first", "last", "step", "categories", "tips", "key specs")
        for what, mine, right in zip(names, ours[1], theirs[1], strict=False):
            if what == "flags" and row.name in FLAGS_OTHERWISE:
                assert mine != right, f"{what}: no difference any more"
                continue
            if proto == 2 and what in ("flags", "categories", "tips"):
                mine, right = (sorted(side[1]) for side in (mine, right))
            assert mine == right, what
        if not row.subcommands:
            assert ours[1][9] == theirs[1][9], "subcommands"

    check_each(check)


def test_command_docs_have_the_fields_and_types_of_redis(oracle: Oracle) -> None:
    def check(row: Command) -> None:
        ours, theirs = (reply[1] for reply in both(oracle, f"COMMAND DOCS {row.lower_name}", 3))
        name = ("$", row.lower_name.encode())
        if not theirs:
            return  # `test_table` checks which commands Redis lacks
        (_, mine), (_, right) = ours[name], theirs[name]
        for field in ("since", "group", "deprecated_since", "replaced_by", "doc_flags"):
            key = ("$", field.encode())
            assert mine.get(key) == right.get(key), field
        assert set(mine) <= {*right, ("$", b"complexity")}
        assert {field: value[0] for field, value in mine.items() if field in right} == {
            field: value[0] for field, value in right.items() if field in mine
        }, "types"

    check_each(check)


def tokens(found: Any) -> Iterator[str]:
    """Yield the tokens of an argument list, which `meaning` returns for RESP3."""
    for argument in found:
        if b"token" in argument:
            yield argument[b"token"].decode().upper()
        yield from tokens(argument.get(b"arguments", []))


def test_arguments_are_those_of_redis(oracle: Oracle) -> None:
    def check(row: Command) -> None:
        docs = meaning(oracle.ask([b"COMMAND", b"DOCS", row.lower_name.encode()], 3))
        if not docs or row.name in ARGUMENTS_OTHERWISE:
            return
        theirs = docs[row.lower_name.encode()].get(b"arguments", [])
        ours = documented(row).get(b"arguments", [])
        assert sorted(tokens(ours)) == sorted(tokens(theirs))
        assert [bool(a.get(b"flags")) for a in ours] == [bool(a.get(b"flags")) for a in theirs], (
            "optional, multiple"
        )
        ours_keys = [a.get(b"key_spec_index") for a in ours if a[b"type"] == b"key"]
        theirs_keys = [a.get(b"key_spec_index") for a in theirs if a[b"type"] == b"key"]
        assert ours_keys == theirs_keys

    check_each(check)


def test_the_syntax_and_the_arguments_agree() -> None:
    for row in rows():
        found = documented(row).get(b"arguments", [])
        syntax = documentation()[row.name].get("syntax", "")
        minimum = 1 + row.name.count("|") + sum(not argument.get(b"flags") for argument in found)
        assert row.subcommands or minimum <= row.minimum, f"{row.name}: {syntax}"
        words = re.findall(r"(?<![\w-])(?:[A-Z][A-Z0-9-]*|[=~*$])(?![\w-])", syntax)
        assert set(words) == set(tokens(found)), f"{row.name}: {syntax}"


def test_command_docs_describe_arguments() -> None:
    (found,) = do("COMMAND DOCS copy", 3).values()
    assert found[b"arguments"] == [
        {b"name": b"source", b"type": b"key", b"display_text": b"source", b"key_spec_index": 0},
        {b"name": b"destination", b"type": b"key", b"display_text": b"destination", b"key_spec_index": 1},
        {
            b"name": b"destination-db", b"type": b"integer", b"display_text": b"destination-db",
            b"token": b"DB", b"flags": [b"optional"],
        },
        {
            b"name": b"replace", b"type": b"pure-token", b"display_text": b"replace",
            b"token": b"REPLACE", b"flags": [b"optional"],
        },
    ]  # fmt: skip


def test_command_without_names_returns_all_commands() -> None:
    count = do("COMMAND COUNT")
    assert count == len(commands())
    assert len(do("COMMAND")) == len(do("COMMAND INFO")) == count
    assert len(do("COMMAND LIST")) == len(rows()), "LIST names subcommands too"
    assert len(do("COMMAND DOCS", 3)) == count


def test_unknown_commands_have_no_info_and_no_docs() -> None:
    assert [found and found[0] for found in do("COMMAND INFO foo GeT client|foo CLIENT|list")] == [
        None, b"get", None, b"client|list",
    ]  # fmt: skip
    assert do("COMMAND DOCS foo client|foo") == []


# -- LIST


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("COMMAND LIST FILTERBY PATTERN GET*", {b"get", b"getdel", b"getex", b"getrange", b"getset"}),
        ("COMMAND LIST filterby pattern client|i*", {b"client|id", b"client|info"}),
        ("COMMAND LIST FILTERBY MODULE json", set()),
        ("COMMAND LIST FILTERBY ACLCAT nonsense", set()),
    ],
)
def test_command_list_filters_by_pattern_module_and_category(line: str, names: set[bytes]) -> None:
    found = do(line)
    assert set(found) >= names
    assert bool(found) == bool(names)


@pytest.mark.parametrize("category", ["admin", "connection", "DANGEROUS", "keyspace"])
def test_command_list_by_category_is_that_of_redis(oracle: Oracle, category: str) -> None:
    args = [b"COMMAND", b"LIST", b"FILTERBY", b"ACLCAT", category.encode()]
    theirs = set(meaning(oracle.ask(args)))
    known = {row.lower_name.encode() for row in rows()}
    in_redis = known & set(meaning(oracle.ask([b"COMMAND", b"LIST"])))
    ours = set(meaning(Local().ask(args)))
    assert ours & in_redis == theirs & known


# -- GETKEYS


@pytest.mark.parametrize("sub", ["GETKEYS", "GETKEYSANDFLAGS"])
@pytest.mark.parametrize(
    "request_line",
    [
        "GET a", "get a", "SET a 1", "SET a 1 EX 5 GET", "set get 1 nx", "MSET a 1 b 2", "MSET a 1 b",
        "DEL a b c", "RENAME a b", "COPY a b DB 2", "OBJECT ENCODING a", "object freq a", "OBJECT FOO a",
        "LCS a b", "GETEX a", "PING x", "GET a b", "FOO a", "CLIENT ID", "EXISTS a a", "KEYS *",
        "PING", "GET", "FOO", "DELEX a", "MSETEX 2 a 1 b 2 EX 9",
    ],
)  # fmt: skip
def test_command_getkeys_finds_the_same_keys_as_redis(oracle: Oracle, sub: str, request_line: str) -> None:
    for proto in (2, 3):
        ours, theirs = both(oracle, f"COMMAND {sub} {request_line}", proto)
        assert ours == theirs


@pytest.mark.parametrize(
    "line",
    [
        "COMMAND FOO", "COMMAND COUNT x", "COMMAND LIST x", "COMMAND LIST FILTERBY",
        "COMMAND LIST FILTERBY x y", "COMMAND LIST FILTERBY PATTERN", "COMMAND LIST FILTERBY PATTERN a b",
        "COMMAND GETKEYS", "COMMAND HELP x", "COMMAND GETKEYSANDFLAGS",
    ],
)  # fmt: skip
def test_malformed_calls_get_the_same_errors_as_in_redis(oracle: Oracle, line: str) -> None:
    ours, theirs = both(oracle, line, 2)
    assert ours[0] == "-"
    assert ours == theirs
