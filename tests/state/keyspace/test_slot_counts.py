"""Cached counts of keys: always exact, and without a visit of unchanged slots."""

import random

import pytest

from ironkv.state.commands.keys.scan import ENLARGED_MAX, walk
from ironkv.state.keyspace import slot_codec
from ironkv.state.keyspace.draft import Draft
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.keyspace.observers import Cause
from ironkv.state.slots import slot_of
from tests.recount import count_again

KEYS = [b"a", b"b", b"c", b"{a}1", b"{a}2", b"{b}1"]


def change(keyspace: Keyspace, rng: random.Random) -> None:
    database = keyspace.database(rng.randrange(2))
    key = rng.choice(KEYS)
    chance = rng.random()
    if chance < 0.3:
        database.set(key, b"v")
    elif chance < 0.6:
        database.set_until(key, b"v", 5_000)
    elif chance < 0.7:
        database.clear_deadline(key)
    elif chance < 0.9:
        database.remove_all([key])
    elif chance < 0.98:
        keyspace.swap(0, 1)
    else:
        keyspace.flush([database.index])


def check(keyspace: Keyspace, rng: random.Random) -> None:
    database = keyspace.database(rng.randrange(2))
    present = [key for key in KEYS if key in database.values[slot_of(key)]]
    if rng.random() < 0.5:
        assert database.key_count() == len(present)
        assert database.random_key(rng) in (present or [None])
    else:
        expiring = sum(database.deadline(key) is not None for key in present)
        assert database.deadline_count() == expiring
        assert database.average_left_ms(1_000) == (4_000 if expiring else 0)


@pytest.mark.parametrize("seed", range(3))
def test_counts_follow_writes_drafts_and_snapshots(seed: int) -> None:
    rng = random.Random(seed)
    keyspace = Keyspace()
    for step in range(300):
        change(keyspace, rng)
        check(keyspace, rng)
        if step % 100 == 50:
            keyspace.adopt(slot_codec.reread(keyspace), Cause.FLUSH)
        elif step % 20 == 5:
            keyspace.mark_images()
        elif step % 20 == 10:
            draft = Draft(keyspace, 0, 1)
            for _ in range(15):
                change(draft, rng)
                check(draft, rng)


def test_loaded_keys_are_counted() -> None:
    database = Keyspace().database(0)
    assert database.key_count() == 0
    database.restore(b"a", b"v", None)
    slot_codec.decode_slot(database, slot_of(b"b"), slot_codec.encode_slot({b"b": b"v"}, None))
    assert database.key_count() == 2


def test_unchanged_slots_are_not_visited_again() -> None:
    class Unvisited(dict[bytes, int]):
        def __len__(self) -> int:
            raise AssertionError("the slot was visited")

    keyspace = Keyspace()
    database = keyspace.database(0)
    assert (database.key_count(), database.deadline_count()) == (0, 0)
    database.values[0] = Unvisited()
    database.deadlines[0] = Unvisited()
    database.set_until(b"a", b"v", 5_000)
    for each in (Draft(keyspace, 0, 1).database(0), database):
        assert (each.key_count(), each.deadline_count(), each.average_left_ms(0)) == (1, 1, 5_000)
        assert each.random_key(random.Random(1)) == b"a"
        each.keyspace.swap(0, 1)
    keyspace.database(1).values[0] = {}  # the recount after the test visits all slots
    keyspace.database(1).deadlines[0] = None


@pytest.mark.parametrize("deletes", [False, True])
def test_scan_of_a_huge_slot_takes_few_calls(deletes: bool) -> None:
    database = Keyspace().database(0)
    keys = [b"{queue}%d" % number for number in range(100_000)]
    database.values[slot_of(keys[0])].update(dict.fromkeys(keys, b"v"))
    count_again(database)
    cursor, found = walk(database, 0, 10)
    assert len(found) == 10
    calls = 1
    more = found
    while cursor:
        if deletes:
            database.remove_all(more)
        cursor, more = walk(database, cursor, 10)
        found += more
        calls += 1
        assert len(more) <= ENLARGED_MAX
        assert calls < 1_200
    assert found == keys[::-1]
