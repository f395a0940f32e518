"""Every row of the command table, compared with the commands of a real Redis."""

import importlib
import pkgutil

import pytest

import ironkv.state.commands
from ironkv.errors import CommandError
from ironkv.state.commands.command_info import DOCS_FIELDS, documentation
from ironkv.state.commands.local import unserved
from ironkv.state.commands.table import Command, Route, commands, find
from tests.state.commands.compare import NOT_IN_REDIS
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.rows import check_each, rows
from tests.state.commands.wire import meaning
from tools.docs import commands as command_overview

for _module in pkgutil.walk_packages(ironkv.state.commands.__path__, "ironkv.state.commands."):
    importlib.import_module(_module.name)

NOT_IN_A_REDIS_SERVER = frozenset(
    {
        "IRONKV",
        "RAFT",
        "SHARDS",
        "CHANGEFEED",
        "SENTINEL",
        "COMMANDLOG",
        "CLIENT|CAPA",
        "CLIENT|MAINT_NOTIFICATIONS",
        "SCRIPT|SHOW",
    }
)
"""Commands of IronKV, a Sentinel, Valkey or Redis Enterprise. The same holds for their subcommands."""


def test_redis_has_all_other_commands(oracle: Oracle) -> None:
    """So `test_command_info` compares their rows with COMMAND INFO."""
    theirs = {name.decode().upper() for name in meaning(oracle.ask([b"COMMAND", b"LIST"]))}
    ours = {row.name for row in rows() if row.name.partition("|")[0] not in NOT_IN_A_REDIS_SERVER}
    assert ours - theirs - NOT_IN_A_REDIS_SERVER == NOT_IN_REDIS


def test_each_command_is_documented() -> None:
    names = list(documentation())
    assert names == sorted(row.name for row in rows()), "command_docs.json has one entry a command, by name"


def test_the_documentation_is_complete() -> None:
    def check(row: Command) -> None:
        docs = documentation()[row.name]
        assert set(docs) <= {*DOCS_FIELDS, "tips", "key_spec_notes", "syntax", "differences"}
        assert docs["summary"].endswith((".", ")"))
        without_complexity = row.name in ("LOLWUT", "MONITOR", "PSYNC", "SYNC")
        assert docs.get("complexity") or without_complexity, "Redis gives none of those"
        assert docs["since"][0].isdigit()
        assert docs["group"] == docs["group"].lower()
        if row.handler is not unserved:  # `tests.features.test_local_commands` checks these
            assert docs.get("syntax", "") in " ".join((row.handler.__doc__ or "").split()), (
                "docstring differs"
            )

    check_each(check)


WRONG_CALLS = [
    b"",
    b"FOO",
    b"foo bar",
    b"foo " + b"x" * 200,
    b"foo a b c d e f g h i j k " + b"y" * 90 + b" z z z z",
    b"x" * 200 + b" a",
    b"foo ' \" \\",
    b"f\xff\xfeo \xff",
    b"f\0o a\0b \0 c",
    b"foo " + "äöü".encode() * 30,
    b"EXPIRE a 1 b\0c",
    b"GET",
    b"get a b",
    b"Set a",
    b"MSET a",
    b"MSET a 1 b",
    b"msetnx a 1 b",
    b"OBJECT",
    b"object foo",
    b"OBJECT ENCODING",
    b"object encoding a b",
    b"OBJECT " + b"z" * 200,
    b"DEL",
    b"RANDOMKEY a",
    b"DBSIZE a",
    b"FLUSHALL a b",
    b"SCAN",
    b"LCS a",
    b"SWAPDB 1",
]


@pytest.mark.parametrize("line", WRONG_CALLS, ids=repr)
def test_malformed_calls_get_the_same_errors_as_in_redis(oracle: Oracle, line: bytes) -> None:
    args = line.split(b" ")
    expected = oracle.ask(args)
    assert expected.startswith(b"-ERR ")
    assert Local().ask(args) == expected


def test_line_breaks_do_not_end_an_error_early(oracle: Oracle) -> None:
    args = [b"foo\r\n+OK", b"a\r\nb"]
    assert Local().ask(args) == oracle.ask(args)


def test_command_names_are_case_insensitive() -> None:
    assert find([b"get", b"a"]) is find([b"GET", b"a"]) is find([b"gEt", b"a"])


def test_key_args_returns_the_keys_of_a_request() -> None:
    assert find([b"GET", b"a"]).key_args([b"GET", b"a"]) == [b"a"]
    mset = [b"MSET", b"a", b"1", b"b", b"2"]
    assert find(mset).key_args(mset) == [b"a", b"b"]
    encoding = [b"OBJECT", b"ENCODING", b"a"]
    assert find(encoding).key_args(encoding) == [b"a"]
    assert list(find([b"DBSIZE"]).key_args([b"DBSIZE"])) == []
    with pytest.raises(CommandError, match="unknown command 'nope', with args beginning with: 'a' "):
        find([b"nope", b"a"])


def test_every_command_of_redis_is_in_the_overview(oracle: Oracle) -> None:
    lines = command_overview.text().splitlines()
    listed = {line.split(" | ")[0].removeprefix("| ").partition(" `")[0] for line in lines}
    containers = {row.name for row in commands() if row.subcommands}
    theirs = {name.decode().upper().replace("|", " ") for name in meaning(oracle.ask([b"COMMAND", b"LIST"]))}
    assert theirs - containers <= listed | command_overview.absent().keys()


def test_requests_without_a_check_need_no_other_treatment() -> None:
    """The shortcut adds such writes to a batch without a look at these properties."""
    plain = [row for row in commands() if row.route is Route.WRITE and row.unchecked_size]
    assert plain
    assert not [row.name for row in plain if row.blocks or row.changes_users or row.runs_on_leader]
