"""Flat tables: they behave like dicts, whatever the data, and no command shows the form."""

from __future__ import annotations

import re
import tracemalloc
from contextlib import closing
from random import Random
from typing import Any, Final

import pytest

from ironkv.errors import CommandError
from ironkv.resp.replies import encode
from ironkv.state.commands.table import WRITE, Args, every, find
from ironkv.state.keyspace import keyspace as keyspace_module
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.slot_codec import encode_slot
from ironkv.state.slots import slot_of
from ironkv.state.types import flat, packing
from ironkv.state.types.flat import FlatMembers, FlatPairs, FlatTable
from ironkv.state.types.packing import PackedValue
from tests.profiles import scaled
from tests.state.types.test_packing import NOW_MS, Fixed, applied, stored, structures

PLAIN: Final = [b"", b"1", b"11", b"-1", b"2", b"a", b"aa", b"ab", "ü".encode(), b"\xfd"]
SEPARATED: Final = [b"\xff", b"\xfe", b"1\xff2", b"1\xfe1", b"\xffa", b"a\xfe", b"1\xfe1\xffa"]
"""Words that a search would confuse with the end of one element and the start of the next."""
REQUESTS: Final = {
    "hash": """
        HSET K W W; HSET K W W W W W W W W; HMSET K W W W W; HSETNX K W W; HDEL K W W; HINCRBY K W 1
        HINCRBYFLOAT K W 1; HGET K W; HMGET K W W W W W W W W; HGETALL K; HKEYS K; HVALS K; HEXISTS K W
        HLEN K; HSTRLEN K W; HRANDFIELD K 2 WITHVALUES; HSCAN K 0; HGETDEL K FIELDS 1 W
        HGETEX K PERSIST FIELDS 2 W W; HSETEX K FXX FIELDS 1 W W; HEXPIRE K 9 GT FIELDS 1 W
        HPEXPIRE K 0 FIELDS 1 W; HEXPIREAT K 1 FIELDS 1 W; HPEXPIREAT K 1900000000000 FIELDS 1 W
        HPERSIST K FIELDS 1 W; HTTL K FIELDS 1 W; HPTTL K FIELDS 1 W; HEXPIRETIME K FIELDS 1 W
        HPEXPIRETIME K FIELDS 1 W; DEL K & HSET K 1 1 a a 2 W
    """,
    "set": """
        SADD K W; SADD K W W W W; SREM K W W; SMOVE K K W; SPOP K; SPOP K 2; SMEMBERS K; SISMEMBER K W
        SMISMEMBER K W W W W W W W W; SCARD K; SRANDMEMBER K -3; SSCAN K 0; SINTER K K; SUNION K K; SDIFF K K
        SINTERCARD 2 K K; SUNIONCARD 2 K K; SDIFFCARD 2 K K; SINTERSTORE K K K; SUNIONSTORE K K K
        SDIFFSTORE K K K; ZINTER 2 K K; ZUNION 2 K K; ZDIFF 2 K K; SORT K ALPHA; DEL K & SADD K 11 2 1 -1
    """,
}
"""By type. K stands for one of two keys, and W for a word. Requests joined by `&` follow each other."""
ANY_TYPE: Final = "COPY K K REPLACE; DUMP K; OBJECT ENCODING K"
SLOT: Final = slot_of(b"k")


def word(chance: Random) -> bytes:
    return chance.choice(SEPARATED if chance.random() < 0.1 else PLAIN)


@pytest.mark.parametrize("kind", [FlatMembers, FlatPairs])
@pytest.mark.parametrize("searches", [0, 3, 1_000])
def test_a_flat_table_is_a_dict(
    monkeypatch: pytest.MonkeyPatch, kind: type[FlatTable], searches: int
) -> None:
    monkeypatch.setattr(flat, "SEARCHES_MAX", searches)
    chance = Random(searches)
    for _ in range(300):
        plain = {name: 0 if kind is FlatMembers else chance.choice(PLAIN) for name in chance.sample(PLAIN, 3)}
        data = kind.flattened(plain, 100)
        assert data is not None
        table = kind(data, len(plain))
        for _ in range(12):
            name = word(chance)
            earlier = table.fork(), [*plain.items()]
            if chance.random() < 0.5:
                table[name] = plain[name] = 0 if kind is FlatMembers else word(chance)
            else:
                assert table.pop(name, None) == plain.pop(name, None)
            name = word(chance)
            assert (name in table, table.get(name), len(table)) == (
                name in plain,
                plain.get(name),
                len(plain),
            )
            assert [*earlier[0].items()] == earlier[1]
            if plain:
                assert kind.flattened(table.fork(), 1_000) == kind.flattened(plain, 1_000)
        assert ([*table], [*table.copy().items()]) == ([*plain], [*plain.items()])


def requests(kind: str, count: int) -> list[Args]:
    chance = Random(count)
    forms = re.split(r"\s*[;\n]\s*", f"{REQUESTS[kind].strip()}; {ANY_TYPE}")
    made = []
    for form in chance.choices(forms, k=count):
        key = chance.choice((b"{k}1", b"{k}2"))
        for line in form.split("&"):
            name, *words = line.encode().split()
            args = [word(chance) if each == b"W" else each for each in words]
            keys = iter([key, *chance.choices((b"{k}1", b"{k}2"), k=2)])
            made.append([name, *(next(keys) if each == b"K" else each for each in args)])
    return made


def run(keyspace: Keyspace, args: Args, seed: int) -> bytes:
    """Return the encoded reply to a request, whose random choices follow from `seed`."""
    command = find(args)
    keyspace.applying = command.route is WRITE
    keyspace.read_rng.seed(seed)
    keyspace.rng.seed(seed)
    try:
        return encode(command.handler(keyspace.database(0), [*args], NOW_MS))
    except CommandError as error:
        return error.wire
    finally:
        keyspace.applying = False


def image(keyspace: Keyspace) -> list[bytes]:
    database = keyspace.database(0)
    return [*encode_slot(database.values[SLOT], database.deadlines[SLOT])]


@pytest.mark.parametrize("kind", REQUESTS)
def test_the_requests_name_every_command_of_their_type(kind: str) -> None:
    names = {command.name for command in every() if kind in command.acl_categories}
    assert names - {"SORT_RO"} <= {*re.findall("[A-Z]+", REQUESTS[kind] + " SORT")}


@pytest.mark.sweep
@pytest.mark.parametrize("kind", REQUESTS)
@pytest.mark.parametrize("searches", [1, 1_000])
def test_no_command_shows_the_form_on_the_state_or_on_a_draft(
    monkeypatch: pytest.MonkeyPatch, kind: str, searches: int
) -> None:
    monkeypatch.setattr(packing, "ELEMENTS_MAX", 1)
    monkeypatch.setattr(flat, "SEARCHES_MAX", searches)
    packing.shared_copy.cache_clear()
    never = applied().keyspace
    often = applied().keyspace
    flat_values = 0
    made = requests(kind, scaled(10_000, in_ci=600))
    for seed, args in enumerate(made):
        before = image(often)
        expected = run(never, args, seed)
        with closing(Draft(often, NOW_MS, 2)) as draft:
            assert run(draft, args, seed) == expected, args
            assert image(draft) == image(never), args
        assert image(often) == before, args
        assert run(often, args, seed) == expected, args
        assert image(often) == image(never), args
        if seed % 3:  # otherwise the next request meets a structure around a flat table
            often.pack_oldest()
        values = often.database(0).values[SLOT].values()
        flat_values += any(type(each) is PackedValue and each.is_flat for each in values)
    assert flat_values > len(made) // 10


def _filled(command: str, key: str, count: int) -> str:
    elements = (f"item:{n} {1_000 + n}" if command == "HSET" else str(100_000 + n) for n in range(count))
    return f"{command} {key} {' '.join(elements)}"


@pytest.mark.parametrize(("command", "count", "maximum"), [("HSET", 200, 3_000), ("SADD", 300, 2_400)])
def test_memory_usage_is_what_a_flat_value_takes(command: str, count: int, maximum: int) -> None:
    local = Fixed(packs=True)
    local.do("SET {k} x")
    tracemalloc.start()
    try:
        for number in range(30):
            local.do(_filled(command, f"{{k}}{number}", count))
        each = tracemalloc.get_traced_memory()[0] / 30
    finally:
        tracemalloc.stop()
    usage = local.do("MEMORY USAGE {k}0")
    assert usage < maximum
    assert 0.7 < usage / each < 1.4


@pytest.mark.parametrize("write", ["HINCRBY k item:7 1", _filled("HSET", "k", 50)], ids=["one", "many"])
def test_a_flat_value_is_flat_again_after_a_write(write: str) -> None:
    machine = applied(_filled("HSET", "k", 200))
    machine.keyspace.pack_oldest()
    applied(write, machine=machine)
    table: Any = stored(machine.keyspace)._table
    assert (table._dict is None) == write.startswith("HINCRBY")  # only many searches pay for a dict
    machine.keyspace.pack_oldest()
    assert stored(machine.keyspace).is_flat


@pytest.mark.parametrize(("count", "has_dict"), [(5, False), (15, True)])
def test_a_command_with_many_members_does_not_search_for_each(count: int, has_dict: bool) -> None:
    machine = applied(_filled("SADD", "k", 300))
    machine.keyspace.pack_oldest()
    applied(_filled("SREM", "k", count), machine=machine)
    table: Any = stored(machine.keyspace)._positions
    assert (table._dict is not None) == has_dict


def test_few_flat_values_are_unpacked_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(packing, "ELEMENTS_MAX", 1)
    monkeypatch.setattr(keyspace_module, "UNPACKED_FLAT_MAX", 4)
    machine = applied(*(f"HSET {number} a 1 b 2" for number in range(20)))
    machine.keyspace.pack_oldest()
    applied(*(f"HSET {number} a 2" for number in range(19)), machine=machine)
    assert structures(machine.keyspace) <= 4
