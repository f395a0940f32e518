"""Everyday writes run once. The same commands keep their trial for a large value, count or offset."""

from unittest import mock

import pytest

from ironkv.features.memory import machine_memory
from ironkv.state.commands.costs.model import WORD_BYTES
from ironkv.state.commands.costs.write_meter import WriteMeter
from ironkv.state.commands.table import TABLE
from tests.support.virtual_cluster import Client, Maker

ONCE = """
PFADD p a; APPEND s x; DELEX s IFEQ y; INCREX n; INCRBYFLOAT n 1.5; HINCRBYFLOAT h f 1.5;
HEXPIRE h 99 FIELDS 1 f; HPEXPIRE h 99999 FIELDS 1 f; HEXPIREAT h 9999999999 FIELDS 1 f;
HPEXPIREAT h 9999999999999 FIELDS 1 f; HGETEX h EX 99 FIELDS 1 f; HSETEX h EX 99 FIELDS 1 f 1;
LINSERT l BEFORE a b; LREM l 1 b; LSET long 500 b; LMPOP 1 long LEFT; BLMPOP 1 1 long LEFT COUNT 5;
ZMPOP 1 z MIN; BZMPOP 1 1 z MIN; XREADGROUP GROUP g c COUNT 100 STREAMS x >; XCLAIM x g d 0 1;
XAUTOCLAIM x g d 0 0; SETBIT s 1000000 1; SETRANGE s 5 x; BITFIELD s INCRBY u8 0 1;
APPEND large x; SETBIT large 1 1
"""
TRIED = """
SETBIT s 9000000 1; SETRANGE t 900000 x; BITFIELD u SET u8 9000000 1;
LREM long 1 a; LINSERT long BEFORE a b; LMPOP 1 long LEFT COUNT 100; XREADGROUP GROUP g c STREAMS x >;
XREADGROUP GROUP g c COUNT 1000 STREAMS x >; XAUTOCLAIM x g d 0 0 COUNT 1000
"""


@pytest.fixture
def client(make_cluster: Maker) -> Client:
    client = make_cluster(1).boot().elect().client()
    client.ask("RPUSH l a", "RPUSH long" + " a" * 2_000, "ZADD z 1 a 2 b 3 c 4 d", "SETRANGE large 200000 x")
    client.ask("XADD x 1 f v", "XGROUP CREATE x g 0")
    return client


def tried_among(client: Client, *lines: str) -> int:
    """Send requests that must succeed, and return how many writes the leader has measured."""
    with mock.patch.object(WriteMeter, "run", autospec=True, side_effect=WriteMeter.run) as run:
        client.send(*lines).node.cluster.advance(50)
    replies = client.take()
    assert len(replies) == len(lines)
    assert not any(isinstance(reply, str) for reply in replies), replies
    return run.call_count


@pytest.mark.parametrize(("lines", "count"), [(ONCE, 0), (TRIED, 1)], ids=["once", "tried"])
def test_only_large_forms_are_tried(client: Client, lines: str, count: int) -> None:
    for line in map(str.strip, lines.split(";")):
        assert tried_among(client, line) == count, line
        client.ask("DEL s t u")  # so that they need their padding again
        assert tried_among(client, "MULTI", line, "EXEC") == count, line


def test_value_that_a_transaction_makes_large_is_not_small(client: Client) -> None:
    assert tried_among(client, "MULTI", *["APPEND k " + "x" * 100_000] * 30, "EXEC") == 30


def test_value_that_an_earlier_entry_makes_large_is_not_small(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ironkv.replication.writes.proposals.ENTRY_COMMANDS", 1)
    assert tried_among(client, "SETBIT k 30000000 1", "SETBIT k 1 1", "SETBIT k 2 1") == 3


@pytest.mark.parametrize("way", ["{}", "MULTI; {}; EXEC"])
@pytest.mark.parametrize("lacking", ["nothing", "memory", "time"])
def test_string_that_each_write_may_build_anew_needs_time_and_room(
    client: Client, monkeypatch: pytest.MonkeyPatch, way: str, lacking: str
) -> None:
    if lacking == "memory":
        client.ask("CONFIG SET maxmemory 1gb")
        monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 10_000_000)
    elif lacking == "time":
        client.node.server.admission.limits.write_ns = 12_000_000
    client.node.server.admission.forget()
    pairs = "; ".join(["SETBIT large 1500000 1; DEL large"] * 60)
    assert bool(tried_among(client, *way.format(pairs).split("; "))) is (lacking != "nothing")


@pytest.mark.parametrize("way", ["{}", "MULTI; {}; EXPIRE large 99; EXEC"])
def test_consecutive_edits_need_room_for_few_copies(
    client: Client, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 10_000_000)
    client.node.server.admission.forget()
    assert not tried_among(client, *way.format("; ".join(["SETBIT large 1 1"] * 100)).split("; "))


def test_padding_of_short_strings_needs_room(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 500_000)
    client.node.server.admission.forget()
    client.send("MULTI", *(f"SETBIT {number} 800000 1" for number in range(10)), "EXEC")
    client.node.cluster.advance(50)
    assert "OOM" in client.take()[-1]


@pytest.mark.parametrize(("sparse_max", "fits"), [(3_000, True), (0, False)])
def test_hyperloglogs_that_become_dense_need_room(
    client: Client, monkeypatch: pytest.MonkeyPatch, sparse_max: int, fits: bool
) -> None:
    client.ask(f"CONFIG SET hll-sparse-max-bytes {sparse_max}", "CONFIG SET maxmemory 1gb")
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 500_000)
    client.node.server.admission.forget()
    client.send("MULTI", *(f"PFADD {number} a" for number in range(100)), "EXEC")
    client.node.cluster.advance(50)
    reply = client.take()[-1]
    assert reply == [1] * 100 if fits else "OOM" in reply


@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("SET k v", 0), ("HSET k f v", 0), ("RPUSH k 1 a", 0), ("SADD k 1 2", 0), ("SADD k a", 0),
        ("ZADD k 1 a", 0), ("SETRANGE k 20000 v", 1), ("XADD k 1 f v", 1), ("JSON.SET k $ 1", 1),
    ],
)  # fmt: skip
def test_restore_of_a_short_payload_runs_once(client: Client, line: str, count: int) -> None:
    dumped = client.ask(line, "DUMP k")[1]
    with mock.patch.object(WriteMeter, "run", autospec=True, side_effect=WriteMeter.run) as run:
        assert client.call(b"RESTORE", b"copy", b"0", dumped) == b"OK"
    assert run.call_count == count
    assert client.ask("DUMP copy") == [dumped]


def test_restore_is_charged_for_what_its_payload_holds(client: Client) -> None:
    def small_form(dumped: bytes):
        return TABLE[b"RESTORE"].small_form(None, [b"RESTORE", b"k", b"0", dumped])

    assert small_form(client.ask("DUMP long")[0]).memory >= 2_000 * WORD_BYTES
    compressed = b"\0\xc3\x05\x41\x09" + b"\0a\xe0\xff\0"  # a string of 265 times `a`
    assert small_form(compressed + bytes(10)) is None
    for damaged in b"", b"\x10", b"\x10\x3f" + bytes(10):
        assert client.call(b"RESTORE", b"k", b"0", damaged).startswith("-ERR DUMP payload")
