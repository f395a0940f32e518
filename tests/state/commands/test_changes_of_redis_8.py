"""Writes whose effects differ between Redis 7 and Redis 8 follow Redis 8."""

import pytest

from ironkv.state.commands import registry  # noqa: F401  (importing fills the table)
from tests.state.commands.local import Local
from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning

FILL = ["XADD s 1-1 f v", "XADD s 2-1 f v", "XADD s 3-1 f v", "XGROUP CREATE s g 0"]
READ = "XREADGROUP GROUP g c COUNT 1 STREAMS s >"
CHANGED = [
    [READ, "XTRIM s MAXLEN 1", READ],
    ["XGROUP SETID s g 1-1 ENTRIESREAD 7"],
    ["XTRIM s MAXLEN ~ 1 DELREF"],
    [READ, "XCLAIM s g c 0 1-1 RETRYCOUNT 9223372036854775807", "XCLAIM s g c 0 1-1"],
]


def outcome(lines: list[str]) -> bytes:
    local = Local(now_ms=1_000)
    return [local.ask(line.encode().split()) for line in FILL + lines][-1]


@pytest.mark.parametrize("writes", CHANGED)
def test_progress_of_groups_is_that_of_redis(oracle: Oracle, writes: list[str]) -> None:
    lines = [*writes, "XINFO GROUPS s"]
    theirs = oracle.ask_all([line.encode().split() for line in FILL + lines])[-1]
    assert meaning(outcome(lines)) == meaning(theirs)


def test_delivery_count_stops_at_its_maximum() -> None:
    assert b":9223372036854775807" in outcome([*CHANGED[-1], "XINFO STREAM s FULL"])


def test_approximate_trim_with_references_ends_within_a_block() -> None:
    assert outcome(["XTRIM s MAXLEN ~ 1 DELREF", "XLEN s"]) != b":3\r\n"


@pytest.mark.parametrize(
    "options", ["IFEQ x NX", "IFEQ x XX", "IFNE x NX GET", "IFNE x XX", "IFEQ x NX IFEQ x"]
)
def test_set_takes_nx_or_xx_behind_a_comparison(oracle: Oracle, options: str) -> None:
    for before in ("GET k", "SET k x", "SET k y", "RPUSH k x"):
        lines = [line.encode().split() for line in ("DEL k", before, f"SET k v {options}", "MGET k")]
        local = Local()
        assert [local.ask(line) for line in lines][1:] == oracle.ask_all(lines)[1:]
