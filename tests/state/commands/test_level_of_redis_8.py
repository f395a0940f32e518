"""Writes follow Redis 8 only from a feature level on, so that an older log or member has the same state."""

from __future__ import annotations

import pytest

from ironkv.errors import CommandError
from ironkv.state.commands import registry  # noqa: F401  (importing fills the table)
from ironkv.state.commands.table import find
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.tables.feature_level import AS_REDIS_8, LOWEST
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning

FILL = ["XADD s 1-1 f v", "XADD s 2-1 f v", "XADD s 3-1 f v", "XGROUP CREATE s g 0"]
READ = "XREADGROUP GROUP g c COUNT 1 STREAMS s >"
CHANGED = [
    ([READ, "XTRIM s MAXLEN 1", READ], "XINFO GROUPS s", b"entries-read\r\n:2"),
    (["XGROUP SETID s g 1-1 ENTRIESREAD 7"], "XINFO GROUPS s", b"entries-read\r\n:7"),
    (["XTRIM s MAXLEN ~ 1 DELREF"], "XLEN s", b":3"),
    (
        [READ, "XCLAIM s g c 0 1-1 RETRYCOUNT 9223372036854775807", "XCLAIM s g c 0 1-1"],
        "XINFO STREAM s FULL",
        b":-9223372036854775808",
    ),
]
"""Writes, a read, and a part of its reply at the lowest level."""


def outcome(lines: list[str], level: int) -> bytes:
    local = Local(now_ms=1_000)
    local.keyspace.feature_level = level
    return [local.ask(line.encode().split()) for line in FILL + lines][-1]


@pytest.mark.parametrize(("writes", "read", "before"), CHANGED)
def test_effects_change_with_the_level(writes: list[str], read: str, before: bytes) -> None:
    assert before in outcome([*writes, read], LOWEST)
    assert before not in outcome([*writes, read], AS_REDIS_8)


@pytest.mark.parametrize("writes", [writes for writes, _, _ in CHANGED])
def test_progress_of_groups_is_that_of_redis(oracle: Oracle, writes: list[str]) -> None:
    lines = [*writes, "XINFO GROUPS s"]
    theirs = oracle.ask_all([line.encode().split() for line in FILL + lines])[-1]
    assert meaning(outcome(lines, AS_REDIS_8)) == meaning(theirs)


@pytest.mark.parametrize(
    ("older", "newer"),
    [
        ("HSETEX h EX 100 FIELDS 1 a 1", "HSETEX h FIELDS 1 a 1 EX 100"),
        ("SET k v IFNE x GET", "SET k v IFNE x XX"),
        ("HGETEX h PERSIST FIELDS 1 a", "HGETEX h FIELDS 1 a PERSIST"),
        ("HEXPIRE h 9 NX FIELDS 1 a", "HEXPIRE h 9 FIELDS 1 a NX"),
        ("HPEXPIREAT h 9 NX FIELDS 1 a", "HPEXPIREAT h 9 NX NX FIELDS 1 a"),
        ("XDELEX s IDS 1 1 ACKED", "XDELEX s IDS 1 1 IDS 1 2"),
    ],
)
def test_new_orders_of_arguments_need_the_level(older: str, newer: str) -> None:
    keyspace = Keyspace()
    old = older.encode().split()
    new = newer.encode().split()
    find(old).verify(old, keyspace)
    with pytest.raises(CommandError, match="needs feature level"):
        find(new).verify(new, keyspace)
    keyspace.feature_level = AS_REDIS_8
    find(new).verify(new, keyspace)


@pytest.mark.parametrize(
    "options", ["IFEQ x NX", "IFEQ x XX", "IFNE x NX GET", "IFNE x XX", "IFEQ x NX IFEQ x"]
)
def test_set_takes_nx_or_xx_behind_a_comparison(oracle: Oracle, options: str) -> None:
    for before in ("GET k", "SET k x", "SET k y", "RPUSH k x"):
        lines = [line.encode().split() for line in ("DEL k", before, f"SET k v {options}", "MGET k")]
        local = Local()
        assert [local.ask(line) for line in lines][1:] == oracle.ask_all(lines)[1:]


def test_script_cannot_log_a_newer_form_of_set() -> None:
    for level, reply in ((LOWEST, b"-ERR syntax error"), (AS_REDIS_8, b"+OK")):
        local = Local()
        local.keyspace.feature_level = level
        assert local.ask(
            [b"EVAL", b"return redis.call('SET', 'k', 'v', 'IFNE', 'x', 'NX')", b"0"]
        ).startswith(reply)
