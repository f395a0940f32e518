"""Packing: the form of a collection shows in its memory, and in nothing else."""

import os
import random
import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ironkv.message_pack import pack, pack_fast
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.commands.scripting.redis_call import Context, carry_out_write
from ironkv.state.commands.table import find
from ironkv.state.keyspace import keyspace as keyspace_module
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.draft import Draft
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.types import packing
from ironkv.state.types.packing import PackedValue
from ironkv.storage.snapshots.capture import Capture
from tests.state.commands.compare import written_out
from tests.state.commands.local import Local
from tests.state.commands.strategies import GROUPS, hash_fields
from tests.state.commands.strategies.common import Args
from tests.support.values import NOW_MS, applied, state, stored, structures, words

EXAMPLES = int(os.environ.get("IRONKV_EXAMPLES", "100"))
LONG = "x" * 70
FORMS = {
    "HSET k a 1 b 2": b"listpack",
    f"HSET k a 1 b {LONG}": b"hashtable",
    "SADD k 7 -9223372036854775808 9223372036854775807 0": b"intset",
    "SADD k 7 007 -0": b"listpack",
    f"SADD k b a {LONG}": b"hashtable",
    "ZADD k 1 b 1 a -inf c 0.1 d": b"listpack",
    f"ZADD k -0 {LONG} 0 a": b"skiplist",
    "RPUSH k a 1 a": b"listpack",
}
"""Command -> the encoding of the value that it creates."""


@pytest.fixture
def few_unpacked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyspace_module, "UNPACKED_MAX", 0)


@pytest.mark.parametrize(("line", "encoding"), FORMS.items())
def test_both_forms_have_the_same_image(line: str, encoding: bytes) -> None:
    keyspace = applied(line).keyspace
    structure = stored(keyspace)
    image = state(keyspace)
    keyspace.pack_oldest()
    for each in (keyspace, slot_codec.reread(keyspace)):
        value = stored(each)
        assert type(value) is PackedValue
        assert (value.type_name, value.encoding(), len(value)) == (
            structure.type_name,
            encoding,
            len(structure),
        )
        assert state(each) == image


def test_packing_does_not_change_the_images_of_a_snapshot() -> None:
    keyspace = applied("HSET {k}h f v", "SADD {k}s 7", "ZADD {k}z 1 m", "RPUSH {k}l e").keyspace
    keyspace.pack_oldest()
    assert [*state(keyspace).values()] == [
        [
            b"\x94\x00\x94\xc4\x04{k}h\xc4\x04{k}s\xc4\x04{k}z\xc4\x04{k}l\x94"
            b"\x93\xc4\x04hash\xc4\x08listpack\x92\xc4\x01f\xc4\x01v"
            b"\x93\xc4\x03set\xc4\x06intset\x91\xc4\x017"
            b"\x93\xc4\x04zset\xc4\x08listpack\x92\xc4\x01m\xcb\x3f\xf0\x00\x00\x00\x00\x00\x00"
            b"\x93\xc4\x04list\xc4\x08listpack\x91\xc4\x01e\x90"
        ]
    ]


@pytest.mark.parametrize(
    ("command", "each", "maximum"),
    [
        ("HSET", "f{} v", packing.ELEMENTS_MAX),
        ("HSET", "{:031} " + "v" * 300, packing.BYTES_MAX // 331),
        ("SADD", "{}", packing.ELEMENTS_MAX),
        ("SADD", "m{}", packing.ELEMENTS_MAX),
        ("RPUSH", "{}", packing.ELEMENTS_MAX),
        ("ZADD", "1 m{}", packing.ELEMENTS_MAX),
        ("RPUSH", "x" * (packing.BYTES_MAX // 4), 4),
    ],
    ids=lambda each: str(each)[:8],
)
def test_large_values_are_not_packed(command: str, each: str, maximum: int) -> None:
    for count in (maximum, maximum + 1):
        keyspace = applied(f"{command} k " + " ".join(map(each.format, range(count)))).keyspace
        keyspace.pack_oldest()
        keyspace.compress_down_to(0)
        for value in (stored(keyspace), stored(slot_codec.reread(keyspace))):
            assert (type(value) is PackedValue, len(value)) == (count == maximum, count)


class Fixed(Local):
    """Connection whose random choices repeat, and that packs all it can after each command, or nothing."""

    def __init__(self, *, packs: bool) -> None:
        super().__init__(NOW_MS)
        self.keyspace.read_rng = random.Random(0)
        self._packs = packs

    def pack(self) -> None:
        while self._packs and self.keyspace.unpacked:
            self.keyspace.pack_oldest()
        if self._packs:
            self.keyspace.compress_down_to(0)


def _sequences(group: Any) -> st.SearchStrategy[list[Args]]:
    own = st.one_of(group)
    return st.lists(st.one_of(own, own, own, st.one_of(GROUPS["keys"])), min_size=5, max_size=30)


@settings(max_examples=EXAMPLES, deadline=None, suppress_health_check=list(HealthCheck))
@given(
    sequence=st.sampled_from([*GROUPS.values(), hash_fields.COMMANDS]).flatmap(_sequences),
    elements=st.sampled_from([1, 2, 3, 128]),
    size=st.sampled_from([4, 8192]),
    small=st.sampled_from([0, 2, 128]),
)
def test_no_reply_and_no_image_shows_the_form(
    sequence: list[Args], elements: int, size: int, small: int
) -> None:
    always = Fixed(packs=True)
    never = Fixed(packs=False)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in (("ELEMENTS_MAX", elements), ("SMALL_ITEMS", small), ("BYTES_MAX", size)):
            patch.setattr(packing, name, value)
        for place, each in enumerate(sequence):
            args = written_out(each, place)
            assert always.ask([*args]) == never.ask([*args]), args
        assert state(always.keyspace) == state(never.keyspace)
        for local in (always, never):
            local.keyspace.close()  # so that the recount has the same thresholds


def test_a_read_does_not_share_its_copy_with_a_write() -> None:
    local = Fixed(packs=True)
    for line in ("RPUSH a x", "RPUSH b x", "LLEN a", "RPUSH a y"):
        local.do(line)
    assert (local.do("LRANGE a 0 -1"), local.do("LRANGE b 0 -1")) == ([b"x", b"y"], [b"x"])


@pytest.mark.usefixtures("few_unpacked")
@pytest.mark.parametrize("way", ["alone", "in bulk", "in a transaction", "as effects"])
def test_one_entry_does_not_leave_many_keys_unpacked(way: str) -> None:
    machine = StateMachine()
    peaks = []
    writes = [
        words(f"HSET k{key} f{field} v") for key in range(9) for field in range(4 if way == "in bulk" else 1)
    ]
    wrapped = {"in a transaction": [[b"EXEC", 0, writes]], "as effects": [[EFFECTS, writes]]}
    machine.keyspace.add_capture(lambda values: peaks.append(len(machine.keyspace.unpacked)))
    applied(*wrapped.get(way, writes), machine=machine)
    assert (len(peaks), max(peaks), structures(machine.keyspace)) == (9, 0, 0)


@pytest.mark.usefixtures("few_unpacked")
def test_a_draft_packs_its_own_values_only() -> None:
    keyspace = applied("RPUSH k a", "RPUSH l a").keyspace
    image = state(keyspace)
    with closing(Draft(keyspace, NOW_MS, 2)) as draft:
        for line in ("RPUSH k b", "RPUSH k c", "LMOVE k l LEFT LEFT", "RENAME l m", "RPUSH m d"):
            carry_out_write(Context(), find(words(line)), draft.database(0), words(line), NOW_MS)
        assert [[*draft.database(0).find(key)] for key in (b"k", b"m")] == [[b"b", b"c"], [b"a", b"a", b"d"]]
        assert not structures(draft)
    assert state(keyspace) == image


def test_keys_are_packed_after_their_databases_were_swapped() -> None:
    keyspace = applied("HSET k f v", "SWAPDB 0 1").keyspace
    keyspace.pack_oldest()
    assert type(stored(keyspace, index=1)) is PackedValue


@pytest.mark.usefixtures("few_unpacked")
def test_a_snapshot_has_the_value_from_before_a_write() -> None:
    machine = applied("HSET k f old")
    image = state(machine.keyspace)
    capture = Capture(machine.keyspace)
    applied("HSET k f new", machine=machine)
    assert [[part[1] for _, part in capture.walk() if part]] == [*image.values()]


def _elements(command: str, key: int) -> Iterator[str]:
    for n in range(10 if command == "HSET" else 20):
        member = f"value-{key}-{n}"
        yield {"HSET": f"field{n} {member}", "SADD": str(key + n), "ZADD": f"{n} {member}"}.get(
            command, member
        )


@pytest.mark.sweep
@pytest.mark.parametrize(
    ("command", "maximum"), [("HSET", 450), ("SADD", 300), ("ZADD", 700), ("RPUSH", 550)]
)
def test_memory_usage_is_what_a_key_takes(command: str, maximum: int) -> None:
    local = Fixed(packs=True)
    keys = range(70_000, 70_300)
    local.do("SET first x")
    tracemalloc.start()
    try:
        for key in keys:
            local.do(f"{command} {{a}}{key} " + " ".join(_elements(command, key)))
        each = tracemalloc.get_traced_memory()[0] / len(keys)
    finally:
        tracemalloc.stop()
    usage = local.do(f"MEMORY USAGE {{a}}{keys[0]}")
    assert usage < maximum
    assert 0.7 < usage / each < 1.4


def test_long_names_of_deleted_keys_are_not_kept() -> None:
    name = "n" * (keyspace_module.UNPACKED_NAME_MAX + 1)
    others = [f"SADD s{number} 1" for number in range(200)]
    keyspace = applied(*others, f"RPUSH {name} 1", f"DEL {name}").keyspace
    assert (0, name.encode()) not in keyspace.unpacked


@pytest.mark.parametrize("count", [1, 7, 8, 15, 16, 128, 200])
@pytest.mark.parametrize("length", [0, 12, 251, 252, 256])
def test_both_forms_fill_the_parts_of_an_image_alike(count: int, length: int) -> None:
    """The weights decide where a slot's parts end, and so they are part of its digest."""
    strings = [b"%d" % number + b"x" * length for number in range(count)]
    scored = [word for each in strings for word in (b"1.5", each)]
    for command in (
        [b"RPUSH", b"k", *strings],
        [b"SADD", b"k", *strings],
        [b"HSET", b"k", *strings * 2],
        [b"ZADD", b"k", *scored],
    ):
        machine = StateMachine()
        machine.run(1, NOW_MS, [command])
        structure = machine.keyspace.database(0).find(b"k")
        plain, weight = slot_codec._plain(structure)
        taken_over, same_weight = slot_codec._plain(packing.packed(structure))
        assert (pack_fast(taken_over), same_weight) == (pack(plain), weight)
