"""Copy-on-write snapshots: they restore the same state, whatever was written during the capture."""

import random
import sys
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given, note, settings
from hypothesis import strategies as st

from ironkv.errors import CommandError, FatalError
from ironkv.state.commands.table import Route, find
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.machine.state_machine import StateMachine
from ironkv.state.slots import SLOTS, slot_of
from ironkv.storage.snapshots.capture import Capture, mark_changed
from tests.state.commands.compare import written_out
from tests.state.commands.strategies import GROUPS, hash_fields
from tests.state.commands.strategies.common import Args
from tests.support.purging import limit_purges

Image = dict[tuple[int, int], list[tuple[int, bytes]]]
STAMP_MS = 1_800_000_000_000
WRITES = st.one_of([st.one_of(group) for group in (*GROUPS.values(), hash_fields.COMMANDS)])
MORE = [
    [b"FUNCTION", b"FLUSH"],
    [b"FLUSHALL"], [b"FLUSHDB"], [b"SWAPDB", b"0", b"1"], [b"MOVE", b"k1", b"1"],
    [b"PEXPIRE", b"k1", b"1500"], [b"PEXPIRE", b"k2", b"3000"], [b"COPY", b"k1", b"k2", b"DB", b"1"],
]  # fmt: skip


class Replica:
    """State machine that applies each command as an entry of its own."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.stamp_ms = STAMP_MS

    @property
    def keyspace(self) -> Keyspace:
        return self.machine.keyspace

    def write(self, args: list[bytes], database: int = 0, after_ms: int = 1) -> list[Any]:
        """Apply a command and return its replies.

        A command that is refused before it is logged does nothing.
        """
        self.stamp_ms += after_ms
        try:
            row = find(args)
            if row.route is not Route.WRITE:
                return []
            if row.check is not None:
                row.check(args)
        except CommandError:
            return []
        command = [row.wire_name, *args[1:]]
        replies = self.machine.run(self.machine.applied + 1, self.stamp_ms, [database, command])
        return [str(each) if isinstance(each, CommandError) else each for each in replies]

    def digest(self) -> bytes:
        return slot_codec.digest_of_keyspace(self.keyspace)


def restored(image: Image, beside: bytes, of: Capture, index: int) -> Replica:
    """Return a replica restored from captured images."""
    replica = Replica()
    for (database, _), found in image.items():
        by_slot: dict[int, list[bytes]] = {}
        for slot, part in found:
            by_slot.setdefault(slot, []).append(part)
        for slot, parts in by_slot.items():
            slot_codec.decode_slot(replica.keyspace.database(database), slot, parts)
    slot_codec.decode_globals(replica.keyspace, beside)
    replica.keyspace.advance(of.stamp_ms)
    replica.keyspace.applied_index = index
    replica.machine.applied = index
    return replica


def taken(walk: Iterator[Any], image: Image, maximum: int = 1 << 60) -> None:
    """Continue a walk for `maximum` steps and add its parts to `image`."""
    for _, (group, found) in zip(range(maximum), walk, strict=False):
        image.setdefault(group, [])
        if found is not None:
            image[group] += zip(found[::2], found[1::2], strict=True)


def test_a_deadline_set_after_the_start_is_not_captured() -> None:
    replica = Replica()
    replica.write([b"SET", b"k", b"v", b"PX", b"100000"])
    replica.write([b"PERSIST", b"k"])  # leaves an empty dict of deadlines
    capture = Capture(replica.keyspace)
    replica.write([b"EXPIRE", b"k", b"50"])
    ((slot, part),) = [piece for _, piece in capture.walk() if piece is not None]
    restored = Keyspace()
    slot_codec.decode_slot(restored.database(0), slot, [part])
    assert restored.database(0).deadline(b"k") is None


@settings(max_examples=150)
@given(
    before=st.lists(WRITES, max_size=25),
    during=st.lists(st.one_of(WRITES, st.sampled_from(MORE)), max_size=25),
    after=st.lists(WRITES, max_size=15),
    seed=st.integers(0, 1 << 30),
)
def test_original_and_restored_replica_behave_alike(
    before: list[Args], during: list[Args], after: list[Args], seed: int
) -> None:
    chance = random.Random(seed)
    one = Replica()
    log: list[tuple[list[bytes], int, int]] = []
    for place, words in enumerate(before):
        one.write(written_out(words, place), chance.choice((0, 0, 1)), chance.choice((1, 1, 700)))
    digest = one.digest()
    index = one.machine.applied
    stamp_ms = one.stamp_ms
    imaging = Capture(one.keyspace)
    walk = imaging.walk()
    image = Image()
    answers = []
    for place, words in enumerate(during):
        taken(walk, image, chance.choice((0, 0, 1, 50, 2_000)))
        log.append((written_out(words, place), chance.choice((0, 0, 1)), chance.choice((1, 1, 700))))
        answers.append((one.write(*log[-1]), one.digest()))
    taken(walk, image)
    assert not one.keyspace.captures
    other = restored(image, imaging.extras, imaging, index)
    other.stamp_ms = stamp_ms
    assert other.digest() == digest
    for command, expected in zip(log, answers, strict=True):
        note(f"{command}")
        assert (other.write(*command), other.digest()) == expected
    for place, words in enumerate(after):
        assert one.write(written_out(words, place)) == other.write(written_out(words, place))
    assert one.digest() == other.digest()


@settings(max_examples=100)
@given(st.lists(st.one_of(WRITES, st.sampled_from(MORE)), max_size=40), st.integers(0, 1 << 30))
def test_every_changed_slot_is_captured_again(sequence: list[Args], seed: int) -> None:
    """Images of the other slots must still be valid."""
    chance = random.Random(seed)
    replica = Replica()
    held: Image = {}
    for place, words in enumerate(sequence):
        replica.write(written_out(words, place), chance.choice((0, 1)), chance.choice((1, 700)))
        if chance.random() < 0.4:
            imaging = Capture(replica.keyspace)
            changed: Image = {}
            taken(imaging.walk(), changed)
            held |= changed
            again = restored(held, imaging.extras, imaging, replica.machine.applied)
            assert again.digest() == replica.digest()


@settings(max_examples=40)
@given(
    st.lists(
        st.tuples(st.one_of(*hash_fields.COMMANDS, *GROUPS["hashes"]), st.sampled_from([1, 600, 2_500])),
        max_size=25,
    ),
    st.integers(1, 4),
)
def test_restored_replica_removes_the_same_fields(sequence: list[tuple[Args, int]], maximum: int) -> None:
    """The original knows more outdated deadlines than a replica that was restored in between."""
    one = Replica()
    others = [Replica()]
    with pytest.MonkeyPatch.context() as patch:
        limit_purges(patch, maximum)
        for place, (words, after_ms) in enumerate(sequence):
            args = written_out(words, place)
            replies = [each.write(args, after_ms=after_ms) for each in (one, *others)]
            assert all(reply == replies[0] for reply in replies)
            assert all(each.digest() == one.digest() for each in others)
            if place % 7 == 3:
                imaging = Capture(one.keyspace)
                image = Image()
                taken(imaging.walk(), image)
                others.append(restored(image, imaging.extras, imaging, one.machine.applied))
                others[-1].stamp_ms = one.stamp_ms
                mark_changed(one.keyspace, [(0, group) for group in range(slot_codec.GROUPS)])


def test_finished_capture_releases_a_cleared_database() -> None:
    """The thread that wrote the snapshot may keep its last request, which refers to the capture."""
    keyspace = Keyspace()
    value = random.Random(1).randbytes(1000)
    own_references = sys.getrefcount(value)
    keyspace.database(0).set(b"key", value)
    imaging = Capture(keyspace)
    keyspace.flush()
    assert keyspace.sweep(SLOTS), "the snapshot still needs the database"
    pieces = [piece[1] for _, piece in imaging.walk() if piece is not None]
    assert value in b"".join(pieces)
    while keyspace.sweep(SLOTS):
        pass
    assert sys.getrefcount(value) == own_references


def test_next_capture_includes_the_slots_of_an_abandoned_one() -> None:
    replica = Replica()
    replica.write([b"SET", b"a", b"1"])
    imaging = Capture(replica.keyspace)
    next(imaging.walk())
    imaging.abandon()
    assert not replica.keyspace.captures
    assert Capture(replica.keyspace).groups == [(0, slot_of(b"a") // slot_codec.GROUP_SLOTS)]


BIG: dict[str, list[bytes]] = {
    "a long string": [b"SET", b"k", random.Random(1).randbytes(3 * slot_codec.PART_BYTES + 5)],
    "a hash": [b"HSET", b"k", *(b"%d" % n for n in range(40_000))],
    "a hash of long values": [b"HSET", b"k", *(b"%d" % n * 20_000 for n in range(60))],
    "a hash with deadlines": [
        b"HSETEX",
        b"k",
        b"PX",
        b"100000",
        b"FIELDS",
        b"20000",
        *(b"%d" % n for n in range(40_000)),
    ],
    "a list": [b"RPUSH", b"k", *(b"%d" % (n % 7) for n in range(40_000))],
    "a set of numbers": [b"SADD", b"k", *(b"%d" % n for n in range(400))],
    "a set": [b"SADD", b"k", *(b"m%d" % n for n in range(40_000))],
    "a sorted set": [b"ZADD", b"k", *(b"%d" % (n * 7 % 1000) for n in range(40_000))],
}


@pytest.mark.parametrize("what", BIG)
def test_large_value_is_split_into_parts(what: str) -> None:
    replica = Replica()
    replica.write([b"SET", b"{k}before", b"x"])
    replica.write(BIG[what])
    replica.write([b"PEXPIRE", b"k", b"100000"])
    replica.write([b"SET", b"{k}behind", b"x"])
    digest = replica.digest()
    index = replica.machine.applied
    imaging = Capture(replica.keyspace)
    image = Image()
    walk = imaging.walk()
    taken(walk, image, 2)
    replica.write([b"DEL", b"k", b"{k}before"])
    taken(walk, image)
    parts = [part for group in image.values() for _, part in group]
    assert max(map(len, parts)) < 2 * slot_codec.PART_BYTES
    again = restored(image, imaging.extras, imaging, index)
    assert again.digest() == digest
    assert list(again.keyspace.database(0).live(slot_of(b"k"))) == [b"{k}before", b"k", b"{k}behind"]
    assert again.keyspace.database(0).deadline(b"k") is not None


@pytest.mark.parametrize("what", ["a hash", "a hash with deadlines", "a sorted set"])
def test_write_does_not_wait_for_the_pieces_of_a_large_value(
    what: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica = Replica()
    replica.write(BIG[what])
    digest = replica.digest()
    index = replica.machine.applied
    imaging = Capture(replica.keyspace)
    with monkeypatch.context() as patch:
        structure = type(replica.keyspace.database(0).look_at(b"k"))
        patch.setattr(structure, "pieces", lambda *_: pytest.fail("the write takes the pieces"))
        replica.write([b"ZREM", b"k", b"7"] if what == "a sorted set" else [b"HDEL", b"k", b"0"])
    assert replica.digest() != digest
    image = Image()
    taken(imaging.walk(), image)
    assert restored(image, imaging.extras, imaging, index).digest() == digest


def test_write_does_not_wait_until_a_large_value_is_encoded(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = Replica()
    replica.write(BIG["a list"])
    for number in range(300):
        replica.write([b"XADD", b"{k}stream", b"*", b"f", b"%1000d" % number])
    replica.write([b"XGROUP", b"CREATE", b"{k}stream", b"g", b"0"])
    replica.write([b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", b"9", b"STREAMS", b"{k}stream", b">"])
    digest = replica.digest()
    index = replica.machine.applied
    imaging = Capture(replica.keyspace)
    image = Image()
    with monkeypatch.context() as patch:
        patch.setattr(slot_codec, "_pack", lambda part: pytest.fail("the write encodes a part"))
        replica.write([b"LPOP", b"k"])
        replica.write([b"XADD", b"{k}stream", b"MAXLEN", b"298", b"*", b"f", b"v"])
        replica.write([b"XCLAIM", b"{k}stream", b"g", b"d", b"0", b"%d-0" % (STAMP_MS + 8)])
    taken(imaging.walk(), image)
    assert restored(image, imaging.extras, imaging, index).digest() == digest


@given(st.binary(max_size=200))
def test_invalid_image_is_refused(data: bytes) -> None:
    keyspace = Keyspace()
    try:
        slot_codec.decode_slot(keyspace.database(0), 0, [data])
    except FatalError:
        return
    assert slot_codec.decode_slot(Keyspace().database(0), 0, [data]) is None


@pytest.mark.parametrize("other", [0, 1])
@pytest.mark.parametrize("steps", [1, 3])
def test_half_captured_slot_stays_complete_across_swapdb(other: int, steps: int) -> None:
    """Clients write to a large slot during its capture, move it with SWAPDB, and write to it again."""
    replica = Replica()
    for number in range(0, 12_000, 1_000):
        pairs = [b"{t}%d" % n for n in range(number, number + 1_000)]
        replica.write([b"MSET", *(word for key in pairs for word in (key, b"v" * 100))])
    digest = replica.digest()
    index = replica.machine.applied
    imaging = Capture(replica.keyspace)
    image = Image()
    walk = imaging.walk()
    taken(walk, image, steps)
    replica.write([b"SET", b"{t}1", b"changed"])
    replica.write([b"SWAPDB", b"0", b"%d" % other])
    replica.write([b"DEL", b"{t}2", b"{t}11999"], other)
    replica.write([b"SWAPDB", b"0", b"%d" % other])
    replica.write([b"SET", b"{t}3", b"changed"])
    taken(walk, image)
    assert restored(image, imaging.extras, imaging, index).digest() == digest
    # The changed slots are marked, so the next snapshot holds the current state.
    later = Capture(replica.keyspace)
    more = Image()
    taken(later.walk(), more)
    again = restored({**image, **more}, later.extras, later, replica.machine.applied)
    assert again.digest() == replica.digest()


def test_digest_of_a_long_list_does_not_depend_on_its_blocks() -> None:
    machine = StateMachine()
    elements = [b"%d" % number for number in range(10_000)]
    machine.run(1, 1, [[b"RPUSH", b"l", *elements], [b"LPOP", b"l", b"7"]])
    restored = slot_codec.reread(machine.keyspace)
    assert slot_codec.digest_of_keyspace(restored) == slot_codec.digest_of_keyspace(machine.keyspace)


@pytest.mark.parametrize("for_check", [False, True])
def test_keys_are_still_counted_after_a_capture(for_check: bool) -> None:
    replica = Replica()
    database = replica.keyspace.database(0)
    Capture(replica.keyspace, for_check=for_check).end()
    for count in (1, 2, 3):
        replica.write([b"SET", b"{a}%d" % count, b"v"])
        assert database.key_count() == count
