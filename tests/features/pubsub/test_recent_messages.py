"""The messages that a node keeps for resuming subscribers: never a silent gap, and a bounded size."""

import random
import tracemalloc

import pytest

from ironkv.features.pubsub import recent_messages
from ironkv.features.pubsub.recent_messages import KEPT_BYTES, RecentMessages
from ironkv.resp.positions import EVENTS, LOG


def texts_after(recent: RecentMessages, number: int, channel: bytes) -> list[bytes] | None:
    found = recent.after(LOG, number, [(False, channel)], None)
    return None if found is None else [text for _, _, text, _ in sorted(found)]


@pytest.mark.parametrize("seed", range(10))
def test_a_subscriber_gets_exactly_its_messages_or_a_gap(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(seed)
    monkeypatch.setattr(recent_messages, "KEPT_BYTES", chance.choice((1_500, 5_000, 20_000)))
    recent = RecentMessages()
    published = []
    served = 0
    for count in range(1, 300):
        position = chance.choice((LOG, EVENTS, 7)), 1 + count // 2, count
        key = chance.random() < 0.2, b"%d" % chance.randrange(12)
        text = bytes(chance.choice((0, 10, 2_000)))
        recent.add(*key, text, position)
        published.append((key, text, position))
        origin = chance.choice((LOG, EVENTS, 7))
        number = position[1] - chance.randrange(8)
        found = recent.after(origin, number, [(False, b"2"), (True, b"3")], lambda name: name[:1] == b"1")
        expected = [
            (key, text, position)
            for key, text, position in published
            if position[0] == origin and position[1] > number
            if key in ((False, b"2"), (True, b"3"), (False, b"1"), (False, b"10"), (False, b"11"))
        ]
        assert found is None or [each[1:] for each in sorted(found)] == expected
        served += bool(found)
    assert served


def test_a_busy_channel_and_a_huge_message_harm_only_their_own_subscribers() -> None:
    recent = RecentMessages()
    for number in range(1, 10_000):
        recent.add(False, b"busy", bytes(1_000), (LOG, number, 0))
    recent.add(False, b"quiet", b"kept", (LOG, 10_000, 0))
    before = recent.memory
    recent.add(False, b"huge", bytes(KEPT_BYTES // 3), (LOG, 10_001, 0))
    assert recent.memory < before + 1_000
    assert [texts_after(recent, 0, name) for name in (b"busy", b"huge", b"quiet")] == [None, None, [b"kept"]]


def test_the_channels_of_a_dead_node_give_way_to_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recent_messages, "KEPT_BYTES", 80_000)
    recent = RecentMessages()
    for origin in (7, LOG):
        for number in range(1, 100):
            recent.add(False, b"%d" % number, b"x", (origin, number, 0))
    assert texts_after(recent, 0, b"1") == [b"x"]


@pytest.mark.sweep
@pytest.mark.extended
@pytest.mark.parametrize("limit", [None, 256 << 20])
@pytest.mark.parametrize(("channels", "size"), [(1, 10), (1 << 60, 10), (1 << 60, 5_000)])
def test_the_estimate_bounds_the_real_memory(
    monkeypatch: pytest.MonkeyPatch, limit: int | None, channels: int, size: int
) -> None:
    monkeypatch.setattr(recent_messages, "memory_limit", lambda: limit)
    recent = RecentMessages()
    tracemalloc.start()
    for number in range(1_000, 31_000):
        recent.add(False, b"celery-task-meta-%d" % (number % channels), bytes(size), (LOG, number, 0))
    used, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert recent.memory <= (KEPT_BYTES if limit is None else 4 << 20)
    assert used <= 1.1 * recent.memory
