"""Records of uses, and the choice of victims: which keys count as cold."""

import random
from collections import Counter, OrderedDict
from itertools import accumulate, product

import pytest

from ironkv.state.commands.bulk import BULK_HANDLERS
from ironkv.state.keyspace.accesses import BUSY, CHECKED, AccessFrequencies, AccessTimes
from ironkv.state.keyspace.keyspace import Database, Keyspace
from ironkv.state.keyspace.victims import POLICIES, VictimChooser
from ironkv.state.slots import SLOTS, slot_of

MINUTE_MS = 60_000


def keyspace_with(kind: type[AccessTimes] | type[AccessFrequencies] = AccessTimes) -> Keyspace:
    keyspace = Keyspace()
    keyspace.record_accesses(lambda index: kind(0))
    return keyspace


def chooser_of(keyspace: Keyspace, **policies: str) -> VictimChooser:
    """Return a chooser with the given policies: `db3="allkeys-lru"`."""
    chooser = VictimChooser(keyspace)
    chooser.policies = [POLICIES[policies.get(f"db{index}", "noeviction")] for index in range(16)]
    return chooser


def test_tables_share_the_name_of_a_key_that_is_saved_again() -> None:
    db = keyspace_with().database(0)
    assert db.accesses is not None
    for deadline_ms in (10_000, 20_000):
        db.set_until(b"session:".upper(), b"v", deadline_ms)
    slot = slot_of(b"SESSION:")
    tables = db.values[slot], db.deadlines[slot], db.accesses.by_slot[slot]
    assert len({id(name) for table in tables for name in table or ()}) == 1


def test_idle_time_counts_from_the_last_use() -> None:
    db = keyspace_with().database(0)
    assert isinstance(db.accesses, AccessTimes)
    db.set(b"k", b"v")
    slot = slot_of(b"k")
    db.accesses.advance(5_400)
    assert db.accesses.idle_s(slot, b"k") == 5
    assert db.peek(b"k") == b"v"
    assert db.accesses.idle_s(slot, b"k") == 5, "a look is no use"
    db.find(b"k")
    assert db.accesses.idle_s(slot, b"k") == 0
    db.accesses.set_idle(slot, b"k", 1_000)
    assert db.accesses.idle_s(slot, b"k") == 1_000


def test_records_end_with_their_keys() -> None:
    keyspace = keyspace_with()
    db = keyspace.database(0)
    assert isinstance(db.accesses, AccessTimes)
    for key in (b"removed", b"expired", b"cleared"):
        db.set(key, b"v")
    db.set_deadline(b"expired", 1)
    db.remove(b"removed")
    db.find(b"missing")
    keyspace.advance(10_000)
    keyspace.purge(10)
    assert [records for records in db.accesses.by_slot if records] == [{b"cleared": 0}]
    db.accesses.note(slot_of(b"temporary"), b"temporary")  # a script has created and deleted it
    for _ in range(SLOTS // CHECKED):
        db.accesses.advance(10_000)
    assert [records for records in db.accesses.by_slot if records] == [{b"cleared": 0}]
    db.keyspace.flush([db.index])
    assert not any(db.accesses.by_slot)


def set_in_bulk(db: Database, count: int) -> None:
    """Set the keys `key:0` and so on. As in a real request, each name is a new object."""
    BULK_HANDLERS[b"SET"][0](db, [[b"SET", b"key:%d" % n, b"v"] for n in range(count)])


def recorded_names(db: Database) -> set[int]:
    assert db.accesses is not None
    return {id(name) for records in filter(None, db.accesses.by_slot) for name in records}


def stored_names(db: Database) -> set[int]:
    return {id(name) for values in db.values for name in values}


def test_busy_node_records_a_sample_of_the_overwrites() -> None:
    db = keyspace_with().database(0)
    accesses = db.accesses
    assert isinstance(accesses, AccessTimes)

    def is_recorded(now_ms: int) -> bool:
        accesses.now_ms = now_ms
        set_in_bulk(db, 100)
        return accesses.idle_s(slot_of(b"key:0"), b"key:0") == 0

    assert all(is_recorded(1_000 * turn) for turn in range(BUSY // 100))
    assert 50 < sum(is_recorded(1_000 * turn) for turn in range(100, 300)) < 150
    db.keyspace.for_others = True
    assert not any(is_recorded(1_000 * turn) for turn in range(300, 320)), "a busy follower records none"


@pytest.mark.parametrize("kind", [AccessTimes, AccessFrequencies])
def test_busy_node_records_new_keys_so_that_overwrites_take_no_memory(kind: type[AccessTimes]) -> None:
    db = keyspace_with(kind).database(0)
    db.keyspace.for_others = True
    db.write_seen[:] = b"\1" * SLOTS  # the first write to a slot is always recorded
    set_in_bulk(db, 20 * BUSY)
    assert recorded_names(db) == stored_names(db)


@pytest.mark.parametrize("kind", [AccessTimes, AccessFrequencies])
def test_records_of_loaded_keys_share_their_names(kind: type[AccessTimes]) -> None:
    db = keyspace_with(kind).database(0)
    assert db.accesses is not None
    for n in range(200):
        db.restore(b"key:%d" % n, b"v", None)
    set_in_bulk(db, 100)
    db.restore(b"{key:0}arrives later", b"v", None)
    for _ in range(SLOTS // CHECKED):
        db.accesses.advance(1_000)
    assert recorded_names(db) == stored_names(db)


def test_frequency_grows_by_the_logarithm_and_decays() -> None:
    """The expected counters are those of the table in Redis's redis.conf, for lfu-log-factor 10."""
    frequencies = AccessFrequencies(0)
    frequencies.reset([{b"k": b"v"}] * SLOTS)
    frequencies._random = random.Random(1).random
    seen = {}
    for uses in range(1, 100_001):
        frequencies.note(0, b"k")
        if uses in (1, 100, 1_000, 100_000):
            seen[uses] = frequencies.frequency(0, b"k")
    assert seen[1] == 5, "a new key"
    assert 7 <= seen[100] <= 13
    assert 14 <= seen[1_000] <= 23
    assert 125 <= seen[100_000] <= 160
    before = seen[100_000]
    frequencies.advance(30 * MINUTE_MS)
    assert frequencies.frequency(0, b"k") == before - 30
    frequencies.tune(10, 0)
    assert frequencies.frequency(0, b"k") == before, "lfu-decay-time 0: never"
    frequencies.set_frequency(0, b"k", 200)
    assert frequencies.frequency(0, b"k") == 200


@pytest.mark.parametrize("policy", [name for name, policy in POLICIES.items() if policy and policy.volatile])
def test_volatile_policies_choose_only_keys_with_deadlines(policy: str) -> None:
    keyspace = keyspace_with(AccessFrequencies if "lfu" in policy else AccessTimes)
    db = keyspace.database(0)
    chooser = chooser_of(keyspace, db0=policy)
    for n in range(100):
        db.set(b"%d" % n, b"v")
    assert chooser.coldest(5) == []
    db.set_deadline(b"7", 1_000)
    assert chooser.coldest(5) == [(0, slot_of(b"7"), b"7")]


def test_nearest_deadlines_are_chosen_first() -> None:
    keyspace = Keyspace()
    db = keyspace.database(0)
    for n in range(200):
        db.set(b"%d" % n, b"v")
        db.set_deadline(b"%d" % n, 1_000 + n)
    chooser = chooser_of(keyspace, db0="volatile-ttl")
    chooser.samples = 25
    found = chooser.coldest(20)
    assert [key for _, _, key in found] == [b"%d" % n for n in range(20)], "200 keys are examined"


def test_databases_with_different_orders_give_up_keys_by_their_sizes() -> None:
    keyspace = Keyspace()
    for index, count in ((1, 3_000), (2, 1_000), (3, 5_000)):
        for n in range(count):
            keyspace.database(index).set(b"%d" % n, b"v")
            keyspace.database(index).set_deadline(b"%d" % n, 1_000)
    chooser = chooser_of(keyspace, db1="allkeys-random", db2="volatile-ttl")
    chosen = Counter(index for _ in range(400) for index, _, _ in chooser.coldest(1))
    assert chosen[1] + chosen[2] == 400
    assert 250 < chosen[1] < 350


@pytest.mark.parametrize("tags", [0, 1, 30])
@pytest.mark.parametrize("index", [0, 5])
@pytest.mark.parametrize(("policy", "share"), [("allkeys-lru", 0.3), ("allkeys-random", 0.15)])
def test_chance_of_a_key_depends_neither_on_its_slot_nor_on_its_database(
    monkeypatch: pytest.MonkeyPatch, tags: int, index: int, policy: str, share: float
) -> None:
    """Half of the keys are cold, and lie under so many hash tags. `share` of these must be evicted."""
    monkeypatch.setattr("ironkv.state.keyspace.victims.random", random.Random(1))
    keyspace = keyspace_with()
    db = keyspace.database(0)
    for n in range(10_000):
        keyspace.database(index).set(b"cold{%d}%d" % (n % tags if tags else n, n), b"v")
    assert db.accesses is not None
    db.accesses.advance(1_000)
    for n in range(10_000):
        db.set(b"hot%d" % n, b"v")
    chooser = chooser_of(keyspace, db0=policy, db5=policy)
    cold = 0
    for _ in range(150):
        for number, _, key in chooser.coldest(20):
            keyspace.database(number).remove(key)
            cold += key.startswith(b"cold")
    assert cold / 10_000 == pytest.approx(share, abs=0.03)


def test_candidate_stays_if_it_may_no_longer_be_evicted() -> None:
    keyspace = keyspace_with()
    for index, n in product((0, 1), range(500)):
        keyspace.database(index).set_until(b"%d" % n, b"v", 1_000)
    chooser = chooser_of(keyspace, db0="volatile-lru", db1="allkeys-lru")
    assert chooser.coldest(1)
    chooser.policies = chooser_of(keyspace, db0="volatile-lru").policies
    for n in range(1, 500):
        keyspace.database(0).set(b"%d" % n, b"without a deadline")
    assert chooser.coldest(10) == [(0, slot_of(b"0"), b"0")]


@pytest.mark.slow
@pytest.mark.parametrize("at_once", [1, 50])
def test_hit_rate_is_that_of_exact_lru(at_once: int) -> None:
    """A cache holds a quarter of the keys, and a Zipf distribution chooses the keys that are read."""
    choose = random.Random(5)
    weights = [*accumulate(1 / (n + 1) for n in range(8_000))]
    reads = choose.choices([b"%d" % n for n in range(8_000)], cum_weights=weights, k=60_000)
    keyspace = keyspace_with()
    db = keyspace.database(0)
    chooser = chooser_of(keyspace, db0="allkeys-lru")
    exact: OrderedDict[bytes, None] = OrderedDict()
    hits: Counter[str] = Counter()
    size = 0
    for turn, key in enumerate(reads):
        assert isinstance(db.accesses, AccessTimes)
        db.accesses.advance(turn // 50)  # many reads share a time, as in a turn of the event loop
        if key in exact:
            exact.move_to_end(key)
            hits["exact"] += 1
        else:
            exact[key] = None
            if len(exact) > 2_000:
                exact.popitem(last=False)
        if db.find(key) is not None:
            hits["ours"] += 1
        else:
            db.set(key, b"v")
            size += 1
            if size >= 2_000 + at_once:
                victims = chooser.coldest(at_once)
                size -= len(db.remove_all([key for _, _, key in victims]))
    assert hits["ours"] > 0.98 * hits["exact"], hits
