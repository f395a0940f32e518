"""The leader refuses long names before it logs them, and every other way into the state accepts them."""

from __future__ import annotations

import pytest

from ironkv.admin.client.connection import encode
from ironkv.state.keyspace.slot_codec import digest_of_keyspace, reread
from tests.node.virtual import Client, Maker, VirtualNode

LONG = "n" * 1_025
REFUSAL = "has 1025 bytes, and limits.max_name_bytes allows 1024"
PREPARATION = (
    "XADD s 1 f v",
    "XADD s 2 f v",
    "XADD s 3 f v",
    "XGROUP CREATE s g 0",
    "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
)
REQUESTS = (
    "XGROUP CREATE new ? 0 MKSTREAM",
    "XGROUP CREATECONSUMER s g ?",
    "XREADGROUP GROUP g ? COUNT 1 STREAMS s >",
    "XREADGROUP GROUP g ? BLOCK 10 STREAMS s >",
    "XCLAIM s g ? 0 1 LASTID 9",
    "XAUTOCLAIM s g ? 0 0",
    "ACL SETUSER ? on",
)


def restore(client: Client, payload: bytes) -> str:
    client.raw(encode(("RESTORE", "copy", 0, payload))).node.cluster.advance(100)
    return str(client.take())


def test_a_long_name_is_refused_in_every_way_and_never_logged(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask(*PREPARATION)
    before = client.ask("DUMP s", "DBSIZE", "ACL USERS")
    for request in (each.replace("?", LONG) for each in REQUESTS):
        assert REFUSAL in client.ask(request)[0]
        assert REFUSAL in str(client.ask("MULTI", request, "EXEC"))
        if "BLOCK" not in request and "ACL" not in request:
            assert REFUSAL in client.ask(f"EVAL return(redis.call(unpack(ARGV))) 0 {request}")[0]
    assert client.ask("DUMP s", "DBSIZE", "ACL USERS") == before
    for request in REQUESTS:
        assert not str(client.ask(request.replace("?", LONG[1:]))[0]).startswith("-")


@pytest.mark.parametrize(
    "request_",
    [
        "HEXPIRE ? 100 FIELDS 1 f",
        "HGETEX ? EX 100 FIELDS 1 f",
        "HSETEX ? EX 100 FIELDS 1 f w",
        "RENAME expiring ?",
        "RENAMENX expiring ?",
        "COPY expiring ? REPLACE",
    ],
)
def test_hash_with_expiring_fields_gets_no_long_name(leader: VirtualNode, request_: str) -> None:
    client = leader.client()
    client.ask("HSETEX expiring EX 100 FIELDS 1 f v")
    if "NX" not in request_:
        assert client.ask("HSET h f v", f"RENAME h {LONG}", f"HSET {LONG[1:]} f v") == [1, b"OK", 1]
    before = client.ask(f"DUMP {LONG}", "DUMP expiring", "DBSIZE")
    request = request_.replace("?", LONG)
    assert REFUSAL in client.ask(request)[0]
    assert REFUSAL in client.ask("MULTI", "SET other 1", request, "EXEC")[-1]
    assert REFUSAL in client.ask(f"EVAL redis.pcall(unpack(ARGV)) 0 {request}")[0]
    assert client.ask(f"DUMP {LONG}", "DUMP expiring", "DBSIZE") == before
    assert not str(client.ask(request_.replace("?", LONG[1:]))[0]).startswith("-")


def test_hash_with_expiring_fields_and_a_long_name_from_before_stays_usable(leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("CONFIG SET limits.max_name_bytes 2000", f"HSETEX {LONG} EX 100 FIELDS 2 f 1 g 1")
    client.ask("CONFIG SET limits.max_name_bytes 1024")
    requests = f"HINCRBYFLOAT {LONG} f 1", f"HDEL {LONG} g", f"RENAME {LONG} short"
    assert client.ask(*requests) == [b"2", 1, b"OK"]


@pytest.mark.parametrize(("group", "consumer"), [(LONG, "c"), ("g", LONG)], ids=["group", "consumer"])
def test_long_names_that_exist_are_applied_and_loaded_and_can_be_removed(
    make_cluster: Maker, group: str, consumer: str
) -> None:
    cluster = make_cluster().boot()
    client = cluster.elect().client()
    client.ask("CONFIG SET limits.max_name_bytes 2000")  # only on the leader, and only until its restart
    client.ask("XADD s 1 f v", f"XGROUP CREATE s {group} 0", f"ACL SETUSER {LONG} on")
    client.ask(f"XREADGROUP GROUP {group} {consumer} STREAMS s >")
    (payload,) = client.ask("DUMP s")
    for name in cluster.names:
        cluster.crash(name)
    leader = cluster.boot().elect()
    client = leader.client()
    assert client.ask("DUMP s") == [payload]
    assert digest_of_keyspace(reread(leader.keyspace)) == digest_of_keyspace(leader.keyspace)
    assert REFUSAL in restore(client, payload)
    removals = f"XACK s {group} 1", f"XGROUP DELCONSUMER s {group} {consumer}", f"XGROUP DESTROY s {group}"
    assert client.ask(*removals, f"ACL SETUSER {LONG} off") == [1, 0, 1, b"OK"]
