"""Very many plain writes: their memory counts, and their time does not."""

from typing import Any
from unittest import mock

import pytest

from ironkv.admin.client.connection import encode
from ironkv.features.memory import machine_memory
from ironkv.server import admission
from ironkv.state.commands.costs import write_meter
from ironkv.state.commands.costs.model import UNPACKED_BYTES
from ironkv.state.commands.costs.write_meter import WriteMeter
from ironkv.state.commands.scripting import redis_call
from ironkv.state.types.packing import ELEMENTS_MAX
from tests.server.slow_writes import make_costly
from tests.support.virtual_cluster import Maker, VirtualNode

LIMIT_MS = 20


@pytest.fixture
def node(make_cluster: Maker) -> VirtualNode:
    return make_cluster(1, max_write_work_ms=LIMIT_MS).boot().elect()


def transaction(count: int, *more: str) -> list[str]:
    return ["MULTI", *["INCR n"] * count, *more, "EXEC"]


def ask(node: VirtualNode, way: str, count: int) -> Any:
    """Return the reply to one request with so many INCRs."""
    client = node.client()
    if way == "script":
        client.raw(encode([b"EVAL", b"for i = 1, %d do redis.call('incr', 'n') end return 0" % count, b"0"]))
    else:
        client.send(*transaction(count, *["EVAL return 0"] * (way == "transaction with a script")))
    node.cluster.advance(100)
    return client.take()[-1]


@pytest.mark.parametrize("way", ["transaction", "script", "transaction with a script"])
def test_plain_writes_are_not_ended_for_their_time(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    make_costly(monkeypatch, node, "INCR", ms=1)
    assert type(ask(node, way, 200)) in (list, int)
    assert node.client().ask("GET n") == [b"200"]


def test_a_script_is_not_refused_for_the_number_of_its_writes(node: VirtualNode) -> None:
    node.client().ask("CONFIG SET limits.max_write_work_ms 1")
    assert ask(node, "script", 1_000) == 0


def test_transactions_fill_an_entry_with_no_more_writes_than_a_pipeline(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(admission, "ENTRY_COMMANDS", 20)
    before = node.core.last_index
    assert node.client().ask(*transaction(10) * 10)[-1][-1] == 100
    assert node.core.last_index - before >= 5


def test_effects_need_room_for_their_decoded_form(node: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """1,000 INCRs take 10 kB in the log, and 200 kB on each node that applies them."""
    monkeypatch.setattr(redis_call, "RETAINED_FREE", 50_000)
    node.client().ask("CONFIG SET limits.max_write_work_ms 0")
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 150_000)
    node.server.admission.forget()
    assert ask(node, "script", 200) == 0
    assert "OOM" in ask(node, "script", 1_000)


# -- one more element makes a packed value a structure for good

HASHES = 40
ROOM = 30 * UNPACKED_BYTES
"""Bytes that the machine has free. They hold all requests, and three quarters of the hashes as structures."""


def change_full_hashes(node: VirtualNode, monkeypatch: pytest.MonkeyPatch, way: str, write: str) -> int:
    """Send `write` for each of some compressed hashes with 1,024 fields, and return how many changed."""
    client = node.client()
    client.ask("CONFIG SET limits.max_write_work_ms 0")
    fields = " ".join(f"f{number} 0" for number in range(ELEMENTS_MAX))
    client.ask(*(f"HSET {number} {fields}" for number in range(HASHES)))
    client.ask("MEMORY PURGE")

    def available_bytes(unused: int) -> int:
        hashes = [value for values in node.keyspace.database(0).values for value in values.values()]
        return ROOM - UNPACKED_BYTES * sum(len(each) > ELEMENTS_MAX for each in hashes)

    monkeypatch.setattr(machine_memory, "available_bytes", available_bytes)
    node.server.admission.forget()
    name, field = write.split()
    requests = [f"{name} {number} {field} 1" for number in range(HASHES)]
    if way == "script":
        text = f"for i = 0, {HASHES - 1} do redis.call('{name}', i, '{field}', 1) end"
        client.raw(encode([b"EVAL", text.encode(), b"0"]))
    elif way == "clients":
        for request in requests:
            node.client().send(request)
    else:
        client.send(*(["MULTI", *requests, "EXEC"] if way == "transaction" else requests))
    node.cluster.advance(500)
    return node.client().ask(*(f"HGET {number} {field}" for number in range(HASHES))).count(b"1")


@pytest.mark.sweep
@pytest.mark.parametrize("name", ["HSET", "HINCRBYFLOAT"])
@pytest.mark.parametrize("way", ["transaction", "script", "pipeline", "clients"])
def test_values_that_outgrow_their_packed_form_need_room(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch, way: str, name: str
) -> None:
    changed = change_full_hashes(node, monkeypatch, way, f"{name} new")
    assert changed == 0 if way in ("transaction", "script") else 20 < changed <= 31


@pytest.mark.parametrize("way", ["transaction", "script", "pipeline", "clients"])
def test_values_that_are_packed_again_need_none(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    assert change_full_hashes(node, monkeypatch, way, "HSET f0") == HASHES


def test_strings_that_lose_their_compression_need_room(
    node: VirtualNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A hash whose fields have TTLs is never compressed, so each of these grows from some bytes to 160 kB."""
    monkeypatch.setattr(write_meter, "RETAINED_FREE", 0)
    client = node.client()
    client.ask("CONFIG SET limits.max_write_work_ms 0")
    client.ask(*(f"HSET {number} page {'x' * 160_000}" for number in range(4)))
    client.ask("MEMORY PURGE")
    monkeypatch.setattr(machine_memory, "available_bytes", lambda unused: 4 * UNPACKED_BYTES + 50_000)
    node.server.admission.forget()
    requests = [f"HEXPIRE {number} 100 FIELDS 1 page" for number in range(4)]
    assert "OOM" in client.ask("MULTI", *requests, "EXEC")[-1]
    assert client.ask("MULTI", *requests[:2], "EXEC")[-1] == [[1], [1]]


def test_pipeline_waits_instead_of_a_trial(node: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    with mock.patch.object(WriteMeter, "count_unpack_growth", side_effect=AssertionError):
        assert change_full_hashes(node, monkeypatch, "pipeline", "HSET f0") == HASHES
