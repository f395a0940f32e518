"""Expiry index compared with a dict of deadlines that is sorted at each call."""

import random
from sys import getsizeof

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from ironkv.state import expiry
from ironkv.state.expiry import BUCKET_BITS, ExpiryIndex, part_of

KEYS = [b"%d" % n for n in range(8)]
ONE_PART = sorted(b"%d" % n for n in range(500) if part_of(b"%d" % n) == 7)[:8]


CROWDS = [1, 2, 4_096]
"""Maximum keys of a bucket that is not divided into parts. Results must not depend on it."""


@pytest.fixture(params=CROWDS)
def crowd(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expiry, "CROWD", request.param)


def naive_due(deadlines: dict[bytes, int], stamp_ms: int, maximum: int) -> list[bytes]:
    """Remove and return up to `maximum` keys of buckets that have passed, sorted by bucket, part and key."""
    current = stamp_ms >> BUCKET_BITS
    passed = sorted(
        (at >> BUCKET_BITS, part_of(key), key) for key, at in deadlines.items() if at >> BUCKET_BITS < current
    )
    taken = [key for _, _, key in passed[:maximum]]
    for key in taken:
        del deadlines[key]
    return taken


class CalendarAgainstDict(RuleBasedStateMachine):
    """Random steps: deadlines are set, changed and cleared, time passes, and expired keys are taken."""

    def __init__(self) -> None:
        super().__init__()
        self.expiry_index = ExpiryIndex()
        self.deadlines: dict[bytes, int] = {}
        self.stamp_ms = 0
        self.usual_crowd = expiry.CROWD

    @initialize(crowd=st.sampled_from(CROWDS))
    def choose_crowd(self, crowd: int) -> None:
        self.usual_crowd = expiry.CROWD
        expiry.CROWD = crowd

    def teardown(self) -> None:
        expiry.CROWD = self.usual_crowd

    @rule(key=st.sampled_from(KEYS), ahead_ms=st.integers(1, 5_000))
    def set_deadline(self, key: bytes, ahead_ms: int) -> None:
        if key in self.deadlines:
            self.expiry_index.discard(key, self.deadlines[key])
        self.deadlines[key] = self.stamp_ms + ahead_ms
        self.expiry_index.add(key, self.stamp_ms + ahead_ms)

    @precondition(lambda self: self.deadlines)
    @rule(data=st.data())
    def clear_deadline(self, data: st.DataObject) -> None:
        key = data.draw(st.sampled_from(sorted(self.deadlines)))
        self.expiry_index.discard(key, self.deadlines.pop(key))

    @rule(ms=st.integers(0, 3_000))
    def pass_time(self, ms: int) -> None:
        self.stamp_ms += ms

    @rule(maximum=st.integers(0, 4))
    def take(self, maximum: int) -> None:
        assert self.expiry_index.due(self.stamp_ms, maximum) == naive_due(
            self.deadlines, self.stamp_ms, maximum
        )

    @rule()
    def restore(self) -> None:
        """Rebuild the index as from an image, which has the same keys in another order."""
        self.expiry_index = ExpiryIndex()
        for key, deadline in self.deadlines.items():
            self.expiry_index.add(key, deadline)

    @invariant()
    def says_when_something_is_due(self) -> None:
        expected = min(
            (((at >> BUCKET_BITS) + 1) << BUCKET_BITS for at in self.deadlines.values()), default=None
        )
        assert self.expiry_index.due_from_ms() == expected
        if expected is not None:
            copy = dict(self.deadlines)
            assert naive_due(copy, expected - 1, 1) == []
            assert len(naive_due(copy, expected, 1)) == 1


CalendarAgainstDict.TestCase.settings = settings(max_examples=150, stateful_step_count=40, deadline=None)
TestCalendar = CalendarAgainstDict.TestCase


@given(
    st.lists(st.tuples(st.sampled_from(KEYS), st.integers(1, 4_000)), unique_by=lambda pair: pair[0]),
    st.integers(1, 4),
)
def test_many_small_purges_take_the_same_keys_as_one(pairs: list[tuple[bytes, int]], maximum: int) -> None:
    one = ExpiryIndex()
    other = ExpiryIndex()
    for key, deadline in pairs:
        one.add(key, deadline)
    for key, deadline in reversed(pairs):
        other.add(key, deadline)
    bites: list[bytes] = []
    while bite := one.due(10_000, maximum):
        bites += bite
    assert bites == other.due(10_000, 1_000)


@pytest.mark.usefixtures("crowd")
def test_removed_keys_do_not_count_against_the_limit() -> None:
    expiry_index = ExpiryIndex()
    for key in reversed(ONE_PART):
        expiry_index.add(key, 500)
    assert expiry_index.due(5_000, 2) == ONE_PART[:2]
    expiry_index.discard(ONE_PART[2], 500)
    expiry_index.discard(ONE_PART[3], 500)
    assert expiry_index.due(5_000, 2) == ONE_PART[4:6]


@pytest.mark.usefixtures("crowd")
def test_a_crowded_bucket_is_removed_once_empty() -> None:
    expiry_index = ExpiryIndex()
    for _ in range(2):
        for n in range(5_000):
            expiry_index.add(b"%d" % n, 500)
        taken: list[bytes] = []
        while some := expiry_index.due(5_000, 1_000):
            taken += some
        assert len(set(taken)) == len(taken) == 5_000
        assert expiry_index.due_from_ms() is None
        assert not expiry_index._divided
        assert not expiry_index.parts


@pytest.mark.usefixtures("crowd")
def test_an_emptied_crowded_bucket_can_be_filled_again() -> None:
    expiry_index = ExpiryIndex()
    for _ in range(2):
        for key in KEYS:
            expiry_index.add(key, 500)
        for key in KEYS:
            expiry_index.discard(key, 500)
        assert expiry_index.due_from_ms() is None
    expiry_index.add(b"a", 500)
    assert expiry_index.due(5_000, 10) == [b"a"]


def test_keys_of_a_bucket_that_has_not_passed_are_not_taken() -> None:
    expiry_index = ExpiryIndex()
    expiry_index.add(b"a", 1_030)
    assert expiry_index.due(2_047, 10) == []
    assert expiry_index.due_from_ms() == 2_048
    assert expiry_index.due(2_048, 10) == [b"a"]
    assert expiry_index.due_from_ms() is None


def test_a_deadline_that_moves_often_leaves_no_empty_pages() -> None:
    """A session may expire a month after its last request. Each second with requests used to leave a part."""
    expiry_index = ExpiryIndex()
    bucket_ms = 1 << BUCKET_BITS
    for bucket in range(10_000):
        expiry_index.add(b"session", bucket * bucket_ms)
        expiry_index.discard(b"session", bucket * bucket_ms)
    expiry_index.add(b"session", 500)
    assert list(expiry_index.parts.values()) == [[b"session"]]
    assert len(expiry_index._order) < 200
    assert expiry_index.due(10_000 * bucket_ms, 10) == [b"session"]
    assert expiry_index.due_from_ms() is None


def test_a_dropped_part_can_return_while_its_bucket_is_taken() -> None:
    expiry_index = ExpiryIndex()
    for key in ONE_PART:
        expiry_index.add(key, 500)
    assert expiry_index.due(5_000, 2) == ONE_PART[:2]
    for key in ONE_PART[2:]:
        expiry_index.discard(key, 500)
    assert expiry_index.due_from_ms() is None
    expiry_index.add(ONE_PART[3], 500)
    expiry_index.add(ONE_PART[2], 500)
    assert expiry_index.due(5_000, 10) == ONE_PART[2:4]


@pytest.mark.sweep
@pytest.mark.parametrize("count", [4_000, 5_000], ids=["whole", "crowded"])
@pytest.mark.parametrize("staying", [0, 1])
def test_renewed_deadlines_leave_no_memory_behind(count: int, staying: int) -> None:
    expiry_index = ExpiryIndex()
    keys = [b"%d" % number for number in range(count)]
    for bucket in range(3):
        for key in keys:
            expiry_index.add(key, bucket << BUCKET_BITS)
        for key in keys[staying:]:
            expiry_index.discard(key, bucket << BUCKET_BITS)
        del keys[:staying]
    assert sum(map(getsizeof, expiry_index.parts.values())) <= 3 * staying * 100
    assert len(expiry_index._divided) <= 3 * staying


@pytest.mark.parametrize("per_second", [300, 2_700, 10_000])
def test_refreshing_deadlines_takes_hardly_any_memory(per_second: int) -> None:
    """A small key takes about 250 bytes, so a node at 95 % of maxmemory has 12 bytes per key to spare."""
    expiry_index = ExpiryIndex()
    deadlines = {b"%d" % number: number // per_second << BUCKET_BITS for number in range(10_000)}
    for key, deadline_ms in deadlines.items():
        expiry_index.add(key, deadline_ms)
    sizes = []
    for number, key in enumerate(random.Random(1).sample(list(deadlines), len(deadlines))):
        if number % 500 == 0:
            sizes.append(sum(map(getsizeof, expiry_index.parts.values())))
        expiry_index.discard(key, deadlines[key])
        expiry_index.add(key, 100 + number // 1_400 << BUCKET_BITS)
    assert max(sizes) - sizes[0] < 6 * len(deadlines)


@pytest.mark.usefixtures("crowd")
def test_adding_a_key_twice_and_discarding_a_missing_key_change_nothing() -> None:
    expiry_index = ExpiryIndex()
    for key in ONE_PART[1:-1:2] * 2:
        expiry_index.add(key, 500)
    for key in (*ONE_PART[::2], ONE_PART[-1]):
        assert expiry_index.discard(key, 500) is key
    assert expiry_index.due(5_000, 10) == ONE_PART[1:-1:2]
