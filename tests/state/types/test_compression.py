"""Compressed collections: commands unpack them, and they stay unpacked as far as the budget allows."""

import sys
from contextlib import closing, nullcontext
from typing import Any
from unittest import mock

import pytest
import zstandard

from ironkv.errors import FatalError
from ironkv.state.commands.scripting.effects import EFFECTS
from ironkv.state.commands.scripting.redis_call import Context, carry_out_write
from ironkv.state.commands.table import WRITE, find
from ironkv.state.keyspace import draft as draft_module
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.types.packing import PackedValue, readable
from ironkv.storage.snapshots.capture import Capture
from tests.support.values import ELEMENTS, IDS, NOW_MS, applied, fill, state, stored, structures, words


def compressed(*lines: str) -> StateMachine:
    machine = applied(*lines)
    machine.keyspace.settle()
    machine.keyspace.pack_oldest()
    machine.keyspace.compress_down_to(0)
    assert not structures(machine.keyspace)
    return machine


def feeds(count: int, unpacked: int) -> StateMachine:
    """Return a machine with `count` compressed lists, and with a budget for `unpacked` of them."""
    machine = compressed(*(fill("RPUSH", f"k{number}") for number in range(count)))
    machine.keyspace.unpacked_budget = int(
        (unpacked + 0.5) * stored(machine.keyspace, b"k0").unpacked().size_bytes()
    )
    return machine


def read(keyspace: Keyspace, line: str) -> Any:
    return find(words(line)).handler(keyspace.database(0), words(line), NOW_MS)


@pytest.mark.parametrize("command", ELEMENTS)
def test_the_form_changes_neither_the_image_nor_the_count(command: str) -> None:
    keyspace = applied(fill(command)).keyspace
    before = state(keyspace), keyspace.settled_bytes()
    keyspace.compress_down_to(0)
    for each in (keyspace, slot_codec.reread(keyspace)):
        assert bytes.__len__(stored(each)) < 0.7 * stored(each).size_bytes()
        assert (state(each), each.settled_bytes()) == before
        each.database(0).find(b"k")
        assert structures(each) == 1
        assert (state(each), each.settled_bytes()) == before


def test_contents_that_compress_well_count_like_any_others() -> None:
    repeated = compressed("RPUSH k " + " ".join("1" * len(str(each)) for each in IDS))
    assert repeated.keyspace.settled_bytes() == compressed(fill("RPUSH")).keyspace.settled_bytes()


def test_a_value_is_compressed_when_it_is_new_and_then_only_beyond_the_budget() -> None:
    machine = applied(fill("RPUSH"))
    machine.keyspace.pack_oldest()
    assert not structures(machine.keyspace)
    applied("LPOP k", machine=machine).keyspace.settle()
    machine.keyspace.pack_oldest()
    assert structures(machine.keyspace) == 1


@pytest.mark.parametrize("line", ["EXPIRE k 100", "PERSIST k", "SET k v NX"])
def test_commands_on_the_key_alone_do_not_unpack(line: str) -> None:
    keyspace = applied(line, machine=compressed(fill("RPUSH"))).keyspace
    for each in ("EXISTS k", "TTL k", "TYPE k", "MGET k k"):
        read(keyspace, each)
    assert not structures(keyspace)


OPERANDS = 16
COMBINING = [
    *(("SADD", f"{name} {{keys}}") for name in ("SINTER", "SUNION", "SDIFF")),
    *(("SADD", f"{name}STORE k1 {{keys}}") for name in ("SINTER", "SUNION", "SDIFF")),
    *(("SADD", f"{name}CARD {OPERANDS} {{keys}} LIMIT 999") for name in ("SINTER", "SUNION", "SDIFF")),
    *(("ZADD", f"{name} {OPERANDS} {{keys}} WITHSCORES") for name in ("ZINTER", "ZUNION", "ZDIFF")),
    *(("ZADD", f"{name}STORE k1 {OPERANDS} {{keys}}") for name in ("ZINTER", "ZUNION", "ZDIFF")),
    ("SADD", f"ZINTERSTORE k1 {OPERANDS} {{keys}}"),
    ("ZADD", f"ZINTERCARD {OPERANDS} {{keys}}"),
    ("HSET", f"SORT numbers BY k*->{IDS[0]} GET k*->1 STORE k1"),
]


@pytest.mark.sweep
@pytest.mark.parametrize("is_draft", [False, True])
@pytest.mark.parametrize(("command", "line"), COMBINING)
def test_the_budget_holds_within_a_command_with_many_operands(
    monkeypatch: pytest.MonkeyPatch, command: str, line: str, is_draft: bool
) -> None:
    """A leader with ample memory has all operands unpacked, so its dry run tells nothing about a follower."""
    monkeypatch.setattr(draft_module, "UNPACKED_BUDGET_MIN", 0)
    args = words(line.format(keys=" ".join(f"k{number}" for number in range(OPERANDS))))
    unpacked: list[Any] = []
    peaks = []
    original = PackedValue.unpacked

    def noting(value: PackedValue) -> Any:
        unpacked.append(original(value))
        references = [*map(sys.getrefcount, unpacked)]
        peaks.append(sum(count > references[-1] for count in references))  # nothing uses the last one yet
        return unpacked[-1]

    def outcome(budget: int) -> Any:
        lines = [fill(command, f"k{n}") + " " + ELEMENTS[command].format(n) for n in range(OPERANDS)]
        below = compressed(*lines, "RPUSH numbers " + " ".join(map(str, range(OPERANDS)))).keyspace
        below.unpacked_budget = budget
        with closing(Draft(below, NOW_MS, 2)) as draft, mock.patch.object(PackedValue, "unpacked", noting):
            keyspace = draft if is_draft else below
            with keyspace.writing() if find(args).route is WRITE else nullcontext():
                reply = find(args).handler(keyspace.database(0), args, NOW_MS)
            peaks.append(structures(keyspace))
            return reply, [*readable(stored(keyspace, b"k1")).pieces(1_000)]

    short = outcome(0)
    assert max(peaks) <= 3
    assert outcome(1 << 30) == short


def test_operands_stay_unpacked_while_the_budget_allows() -> None:
    keyspace = compressed(fill("SADD", "a"), fill("SADD", "b")).keyspace
    read(keyspace, "SUNION a b")
    assert structures(keyspace) == 2


@pytest.mark.parametrize("line", ["RENAME k0 new", "RENAME k0 k1", "RENAMENX k0 k1", "MOVE k0 1"])
def test_a_value_moves_to_another_key_without_unpacking(line: str) -> None:
    """The leader charges these commands no time for unpacking, so one entry may have thousands of them."""
    machine = feeds(2, unpacked=2)
    applied(line, machine=machine)
    assert not machine.keyspace.unpacked_bytes()


@pytest.mark.parametrize("way", ["alone", "in a transaction", "as effects"])
@pytest.mark.parametrize("write", ["LPUSH k{} post", "COPY k0 copy{}"])
def test_the_budget_holds_within_one_entry(way: str, write: str) -> None:
    machine = feeds(9, unpacked=2)
    writes = [words(write.format(number)) for number in range(9)]
    wrapped = {"in a transaction": [[b"EXEC", 0, writes]], "as effects": [[EFFECTS, writes]]}
    peaks = []
    machine.keyspace.add_capture(lambda values: peaks.append(structures(machine.keyspace)))
    applied(*wrapped.get(way, writes), machine=machine)
    assert max(peaks) <= 3
    assert structures(machine.keyspace) <= 2


def test_a_write_keeps_the_structures_that_it_is_changing() -> None:
    machine = feeds(2, unpacked=0)
    applied("LMOVE k0 k1 LEFT LEFT", machine=machine)
    assert [len(stored(machine.keyspace, key)) for key in (b"k0", b"k1")] == [299, 301]


def test_reads_replace_the_values_that_were_unpacked_first() -> None:
    keyspace = feeds(4, unpacked=2).keyspace
    assert [read(keyspace, f"LLEN k{number}") for number in range(4)] == [300] * 4
    is_frozen = [type(stored(keyspace, b"k%d" % number)) is PackedValue for number in range(4)]
    assert is_frozen == [True, True, False, False]


@pytest.mark.parametrize("line", ["DEL k", "SET k v", "FLUSHALL", "LTRIM k 0 5", "RPUSH k" + " x" * 1_000])
def test_a_value_that_cannot_be_compressed_any_more_leaves_the_budget(line: str) -> None:
    machine = applied("LPUSH k post", machine=compressed(fill("RPUSH")))
    assert machine.keyspace.unpacked_bytes()
    applied(line, machine=machine).keyspace.settle()
    assert not machine.keyspace.unpacked_bytes()


def test_a_snapshot_has_the_value_from_before_a_read_and_a_write() -> None:
    machine = compressed(fill("ZADD"))
    image = state(machine.keyspace)
    capture = Capture(machine.keyspace)
    read(machine.keyspace, "ZCARD k")
    applied("ZADD k 1 new", machine=machine)
    assert [[part[1] for _, part in capture.walk() if part]] == [*image.values()]


def test_a_replica_without_memory_to_compress_stops_instead_of_applying_half_a_transaction() -> None:
    machine = feeds(4, unpacked=1)
    transaction: list[Any] = [b"EXEC", 0, [words(f"LPOP k{number}") for number in range(4)]]
    error = zstandard.ZstdError("cannot compress: Allocation error : not enough memory")
    with mock.patch.object(zstandard, "compress", side_effect=[error, b"", b""]), pytest.raises(FatalError):
        applied(transaction, machine=machine)


def test_a_draft_hands_over_what_it_has_unpacked_but_not_its_changes() -> None:
    keyspace = feeds(2, unpacked=2).keyspace
    image = state(keyspace)
    with closing(Draft(keyspace, NOW_MS, 2)) as draft:
        carry_out_write(Context(), find(words("LPOP k0")), draft.database(0), words("LPOP k0"), NOW_MS)
        assert [read(draft, "LLEN k0"), read(draft, "LLEN k1")] == [299, 300]
        assert not structures(keyspace)
    assert (structures(keyspace), state(keyspace)) == (2, image)


def test_a_draft_hands_over_no_value_that_was_replaced() -> None:
    machine = feeds(1, unpacked=1)
    with closing(Draft(machine.keyspace, NOW_MS, 2)) as draft:
        read(draft, "LLEN k0")
        applied("LPOP k0", machine=machine)  # a new leader's entry, before the script's thread has ended
    assert read(machine.keyspace, "LLEN k0") == 299


@pytest.mark.parametrize(("budget", "kept"), [(200, 50), (20, 11)])
def test_a_draft_keeps_what_it_has_unpacked_as_the_budget_allows(
    monkeypatch: pytest.MonkeyPatch, budget: int, kept: int
) -> None:
    """A script that reads the same values again and again must not unpack them each time."""
    monkeypatch.setattr(draft_module, "UNPACKED_BUDGET_MIN", 0)
    keyspace = feeds(50, unpacked=budget).keyspace
    with closing(Draft(keyspace, NOW_MS, 2)) as draft:
        for number in range(50):
            read(draft, f"LINDEX k{number} 0")
    assert structures(keyspace) == kept


def test_a_draft_has_a_budget_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(draft_module, "UNPACKED_BUDGET_MIN", 0)
    keyspace = feeds(9, unpacked=2).keyspace
    with closing(Draft(keyspace, NOW_MS, 2)) as draft:
        for args in [words(f"LPOP k{number}") for number in range(9)] * 2:
            carry_out_write(Context(), find(args), draft.database(0), args, NOW_MS)
        assert structures(draft) == 2
        assert [read(draft, f"LLEN k{number}") for number in range(9)] == [298] * 9


@pytest.mark.parametrize("command", ELEMENTS)
def test_a_draft_compresses_its_fork_like_the_real_value(command: str) -> None:
    machine = compressed(fill(command))
    args = words(f"{command} k " + ELEMENTS[command].format(7))
    with closing(Draft(machine.keyspace, NOW_MS, 2)) as draft:
        carry_out_write(Context(), find(args), draft.database(0), [*args], NOW_MS)
        draft.compress_down_to(0)
        of_draft = stored(draft).items()
    applied(args, machine=machine).keyspace.compress_down_to(0)
    assert of_draft == stored(machine.keyspace).items()
