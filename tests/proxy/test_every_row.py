"""With shards, no row of the command table works only until its keys move (docs/proxy.md)."""

from collections.abc import Iterator
from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.state.commands.command_info import documentation
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.routing import NEEDS_ALL_SLOTS
from ironkv.state.commands.table import LOCAL, WRITE, Args, Command, every
from tests.modules.shards.node.conftest import shards  # noqa: F401
from tests.rows import data
from tests.rows.requests import KEY_NAMES, Requests
from tests.state.commands.syntax import tokens_of
from tests.support.sharded_proxy import RoutingProxy
from tests.support.virtual_shards import Shards

CALL = b"return redis.pcall(unpack(ARGV))"
DRAWN = 6


def names_keys(row: Command) -> bool:
    syntax = documentation()[row.name].get("syntax", "")
    return bool(row.keys[0]) or not KEY_NAMES.isdisjoint(tokens_of(syntax))


def names_with(trait: str) -> set[str]:
    return {row.name for row in every() if trait in row.own_traits or getattr(row, trait, False)}


def test_rows_are_routed_by_the_table_of_the_guide() -> None:
    assert names_with("splits") == {"MGET", "MSET", "DEL", "UNLINK", "EXISTS", "TOUCH"}
    assert names_with("not_with_shards") == {"SSUBSCRIBE", "SPUBLISH", "MONITOR", "DEBUG"}
    assert names_with("on_every_shard") == {
        "SCAN", "KEYS", "DBSIZE", "RANDOMKEY", "CHANGEFEED|LIST", "FLUSHDB", "FLUSHALL", "SCRIPT|LOAD",
        "SCRIPT|EXISTS", "SCRIPT|FLUSH", "SCRIPT|KILL", "FUNCTION|KILL", "WAIT", "WAITAOF", "CONFIG|SET",
        "ACL|SAVE", "CLIENT|UNBLOCK",
    }  # fmt: skip


def test_only_rows_that_need_no_keys_go_to_the_first_shard() -> None:
    """A row that reads or writes keys without naming them would miss those that have moved."""
    without_keys = ("ACL|", "FUNCTION|", "IRONKV|", "SHARDS|", "EXEC", "SCRIPT|SHOW")
    for row in every():
        if row.route is LOCAL or row.subcommands or row.name.endswith("|HELP") or names_keys(row):
            continue
        is_refused = row.shard_refusal is not None or NEEDS_ALL_SLOTS in row.own_traits
        assert is_refused or row.on_every_shard or row.name.startswith(without_keys), row.name


def pipelines() -> Iterator[list[Args]]:
    """Yield short requests for each row with keys: alone, in a transaction and in a script.

    Each row finds the same values. Otherwise the errors of ZCARD would depend on whether a millisecond has
    passed since `PEXPIRE set 1`, and on the members that SPOP has chosen.
    """
    values = data.Data(data.SMALL)
    refill = [[b"FLUSHALL"], *data.writes(10, 3)]
    yield refill
    for row in filter(names_keys, every()):
        if row.subcommands or row.name.startswith(("IRONKV", "WATCH", "CHANGEFEED")):
            continue  # these leave state behind that a flush does not end
        requests = Requests(row, values, seed=0)
        drawn = (requests.well_formed() for _ in range(10 * DRAWN))
        for args in [each for each in drawn if len(b" ".join(each)) < 200][:DRAWN]:
            if "blocking" not in row.flags:
                yield [args]
            yield [[b"MULTI"], args, [b"EXEC"]]
            declared = keys_of(row, args)[:1]
            yield [[b"EVAL", CALL, b"%d" % len(declared), *declared, *args]]
        if row.route is WRITE:
            yield refill


def errors_in(reply: Any) -> list[str]:
    if isinstance(reply, list):
        return [error for item in reply for error in errors_in(item)]
    return [str(reply)] if isinstance(reply, str | Exception) else []


@pytest.mark.nightly
def test_each_request_gets_the_same_error_before_and_after_a_move(shards: Shards) -> None:  # noqa: F811
    shards.add(1)
    second = shards.add(1)
    app = RoutingProxy(shards).client()
    all_pipelines = [*pipelines()]

    def ask(requests: list[Args]) -> list[Any]:
        replies = app.raw(b"".join(map(encode, requests))).take()
        for _ in range(100):
            if len(replies) == len(requests):
                return replies
            shards.advance(10)
            replies += app.take()
        raise AssertionError(f"{requests} gets only {replies}")

    def errors() -> list[list[str]]:
        found = [errors_in(ask(requests)) for requests in all_pipelines]
        assert not found[0], "the values are stored"
        return found

    together = errors()
    shards.move(",".join(f"{first}-{first + 127}" for first in range(0, 16_384, 256)), second)
    shards.advance(2_000)
    assert second.ask("DBSIZE") > [0]
    for requests, before, after in zip(all_pipelines, together, errors(), strict=True):
        assert before == after, requests
    assert sum("CROSSSLOT" in str(each) for each in together) > 50
