"""Where a request runs once its cluster has shards."""

from typing import Any

import pytest

import ironkv.state.commands.registry  # noqa: F401
from ironkv.state.commands.routing import Placement, Reach, classify
from ironkv.state.commands.table import find
from ironkv.state.slots import slot_of

REQUESTS = {
    Reach.ONE_SLOT: "GET a; MGET {a}1 {a}2; RENAME {a}1 {a}2; BLPOP a 0; EVAL s 1 a b; WATCH a",
    Reach.SPLIT: "MGET a b; MSET a 1 b 2; DEL a b; UNLINK a b; EXISTS a b; TOUCH a b",
    Reach.ALL_SHARDS: "SCAN 0; RANDOMKEY; KEYS *; DBSIZE; FLUSHDB; FLUSHALL; SCRIPT LOAD s; SCRIPT EXISTS s; "
    "SCRIPT FLUSH; SCRIPT KILL; FUNCTION KILL; WAIT 1 0; WAITAOF 1 0 0; CONFIG SET a b",
    Reach.FIRST_SHARD: "PUBLISH c m; INFO; ACL SETUSER u; FUNCTION FLUSH; EVAL s 0; EVAL s x; SELECT 0; PING",
    Reach.REFUSED: "MSETNX a 1 b 2; RENAME a b; BRPOP a b 0; WATCH a b; SELECT 1; SSUBSCRIBE c; "
    "SPUBLISH c m; MONITOR; MOVE a 1; SWAPDB 0 1; FT.SEARCH i q",
}


def placed(request: str, **state: Any) -> Placement:
    args = request.encode().split()
    return classify(find(args), args, **state)


@pytest.mark.parametrize("reach", Reach)
def test_requests_are_classified_by_their_keys_and_rows(reach: Reach) -> None:
    for request in REQUESTS[reach].split(";"):
        placement = placed(request)
        assert placement.reach is reach, request
        assert placement.slot == (slot_of(b"a") if reach is Reach.ONE_SLOT else None)
        assert (placement.refusal is not None) == (reach is Reach.REFUSED)


def test_a_transaction_is_bound_to_one_slot_and_never_split() -> None:
    bound = slot_of(b"a")
    assert placed("GET b", bound_slot=bound).slot == slot_of(b"b")
    assert placed("GET {a}1", in_transaction=True, bound_slot=bound).slot == bound
    assert placed("PUBLISH c m", in_transaction=True, bound_slot=bound).reach is Reach.FIRST_SHARD
    assert str(placed("WATCH b", bound_slot=bound).refusal).startswith("CROSSSLOT")
    assert str(placed("GET b", in_transaction=True, bound_slot=bound).refusal).startswith("CROSSSLOT")
    for request in ("DEL a b", "DBSIZE", "ACL SETUSER u"):
        assert placed(request, in_transaction=True).reach is Reach.REFUSED
