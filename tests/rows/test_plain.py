"""Whatever is stored, a plain write exceeds its estimate by at most `PLAIN_WRITE_NS` and `UNPACKED_BYTES`.

Admission relies on that when it logs thousands of plain writes without a trial. Here every key of a request
holds the largest value of a type that can be packed.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import cache, partial
from itertools import islice, product
from time import thread_time_ns
from typing import Final
from unittest import mock

import pytest

from ironkv.errors import CommandError
from ironkv.resp.replies import Reply, encode
from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.costs.meter import PLAIN_WRITE_NS
from ironkv.state.commands.costs.model import UNPACKED_BYTES, cost_of_request
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.reply_future import WouldBlock
from ironkv.state.commands.table import Args, Command, every, find
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.slots import slot_of
from ironkv.state.types.packing import BYTES_MAX, ELEMENTS_MAX, SCORED_MAX, PackedValue
from tests.rows import direct
from tests.rows.data import NOW_MS, Data
from tests.rows.limits import FACTOR, confirmed, without_collections
from tests.rows.requests import Requests, shown
from tests.rows.test_images import memory_of

PLAIN: Final = [row for row in every() if row.plain]
UNPACKINGS_MAX: Final = 2

_WORDS: Final = [b"%0*d" % (BYTES_MAX // ELEMENTS_MAX, 37 * number % 128) for number in range(ELEMENTS_MAX)]
FILLS: Final = {
    "intset": [b"SADD", b"k", *(b"%d" % (10**18 + number) for number in range(ELEMENTS_MAX))],
    "set": [b"SADD", b"k", *_WORDS],
    "list": [b"RPUSH", b"k", *_WORDS],
    "hash": [b"HSET", b"k", *(half for word in _WORDS for half in (word[32:], word[:32]))],
    "zset": [b"ZADD", b"k", *(each for word in _WORDS[:SCORED_MAX] for each in (word[-1:], word))],
}


def apply(keyspace: Keyspace, args: Args) -> Reply:
    keyspace.applying = True
    with suppress(CommandError, WouldBlock):
        return find(args).handler(keyspace.database(0), args, NOW_MS)
    return None


def pack(keyspace: Keyspace) -> None:
    while keyspace.unpacked:
        keyspace.pack_oldest()


@cache
def packed_value(kind: str) -> PackedValue:
    keyspace = Keyspace()
    apply(keyspace, FILLS[kind])
    pack(keyspace)
    value = keyspace.database(0).values[slot_of(b"k")][b"k"]
    assert type(value) is PackedValue
    return value


def store(keyspace: Keyspace, row: Command, args: Args, kind: str) -> None:
    """Store a packed value at each key of a request."""
    db = keyspace.database(0)
    keyspace.applying = True
    for key in keys_of(row, args):
        db.remove(key)
        db.set(key, b"")
        db.values[slot_of(key)][key] = packed_value(kind)
    keyspace.unpacked.clear()


def plain_requests(data: Data) -> Iterator[tuple[Command, Args]]:
    """Yield two requests of each plain row with keys: a short one, and one with 120 of whatever repeats."""
    for row in PLAIN:
        for args in islice(Requests(row, data, 0).ordinary(), 0, 3, 2):
            if keys_of(row, args) and not row.needs_trial(args):
                yield row, args


def test_plain_writes_need_nothing_but_keys() -> None:
    """The cost of a write to a table, such as the definitions of indexes, grows with that table."""
    assert [row.name for row in PLAIN if not direct.runs_alone(row)] == []


def test_plain_write_unpacks_at_most_two_values(monkeypatch: pytest.MonkeyPatch) -> None:
    data = Data(10)
    unpack = mock.Mock(wraps=PackedValue.unpacked)
    monkeypatch.setattr(PackedValue, "unpacked", lambda value: unpack(value))
    counts = {}
    for (row, args), kind in product(plain_requests(data), FILLS):
        store(data.keyspace, row, args, kind)
        unpack.reset_mock()
        apply(data.keyspace, args)
        counts[f"{kind}: {shown(args)}"] = unpack.call_count
    assert {text: count for text, count in counts.items() if count > UNPACKINGS_MAX} == {}
    assert UNPACKINGS_MAX in counts.values()


@pytest.mark.slow
def test_plain_write_adds_no_more_memory_to_packed_values_than_admission_expects() -> None:
    data = Data(10)
    keyspace = data.keyspace

    def memory(keys: set[bytes]) -> int:
        values = {key: keyspace.database(0).values[slot_of(key)].get(key) for key in keys}
        # The keys share one packed value here, and would not in a node.
        return sum(memory_of({key: value}) for key, value in values.items())

    beyond_estimate = set()
    for (row, args), kind in product(plain_requests(data), FILLS):
        keys = {*keys_of(row, args)}
        store(keyspace, row, args, kind)
        allowed = memory(keys) + cost_of_request(row, args).memory
        apply(keyspace, args)
        pack(keyspace)
        assert memory(keys) <= allowed + row.enlarges * UNPACKED_BYTES, f"{kind}: {shown(args)}"
        if memory(keys) > allowed:
            beyond_estimate.add(row.name)
    assert beyond_estimate >= {"HSET", "SADD", "RPUSH", "GEOADD"}


@pytest.mark.slow
def test_reply_of_a_plain_write_has_hardly_more_strings_than_its_request() -> None:
    """Every node holds all replies of an entry. Each string in them is an object of 50 bytes or more."""
    data = Data(10)
    for (row, short), kind, count in product(plain_requests(data), FILLS, (b"9", b"99", b"999")):
        for args in ([*short[:2], count], [*short[:-1], count]):
            if len(short) < 10 and direct.has_arity(row, args) and not row.needs_trial(args):
                store(data.keyspace, row, args, kind)
                strings = encode(apply(data.keyspace, args), 2).count(b"\r\n$")
                assert strings <= len(args) + 2 * 9, f"{kind}: {shown(args)}"


@pytest.mark.speed
def test_plain_write_stays_within_its_bound_on_packed_values() -> None:
    data = Data(10)

    def run(row: Command, args: Args, kind: str) -> tuple[int, int]:
        store(data.keyspace, row, args, kind)
        began = thread_time_ns()
        apply(data.keyspace, args)
        pack(data.keyspace)
        return thread_time_ns() - began, FACTOR * cost_of_request(row, args).work + PLAIN_WRITE_NS

    with without_collections():
        found = [
            confirmed(partial(run, row, args, kind), kind, args, 1.0)
            for (row, args), kind in product(plain_requests(data), FILLS)
        ]
    assert not [str(excess) for excess in found if excess.ratio > 1]
