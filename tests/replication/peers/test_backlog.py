"""Which nodes publishers wait for, on links with a given bandwidth and in virtual time."""

from collections.abc import Iterator
from typing import Any

import pytest

from ironkv.features.pubsub.throttle import CREDIT_BYTES
from ironkv.replication.peers.backlog import BACKLOG_BYTES, LinkBacklog, must_publishers_wait
from tests.support.virtual_cluster import VirtualClock

MB = 1_000_000
STEP_S = 0.02


class Wire:
    """Transport that sends a given number of bytes per second."""

    def __init__(self) -> None:
        self.unsent = 0
        self.in_kernel = 0
        self.is_window_closed = False
        self.dropped = 0
        transport: Any = self
        self.backlog = LinkBacklog(transport)

    def write(self, frame: bytes) -> None:
        self.unsent += len(frame)

    def get_write_buffer_size(self) -> int:
        return self.unsent


class Publisher:
    """A node that publishes to its peers, and checks the links as `PublisherThrottle` does."""

    def __init__(self) -> None:
        self.now_s = 1000.0
        self.wires: list[Wire] = []
        self._credit = CREDIT_BYTES

    def run(self, seconds: float, offered: float, bandwidths: list[float | None]) -> float:
        """Publish `offered` MB/s, and return the seconds waited. A bandwidth is in MB/s, or None if down."""
        self.wires = self.wires or [Wire() for _ in bandwidths]
        up = {wire: rate for wire, rate in zip(self.wires, bandwidths, strict=True) if rate is not None}
        frame = bytes(int(offered * MB * STEP_S))
        waited_s = 0.0
        for _ in range(round(seconds / STEP_S)):
            self.now_s += STEP_S
            for wire, rate in up.items():
                wire.unsent = max(0, wire.unsent - int(rate * MB * STEP_S))
            if self._credit < 0:
                if must_publishers_wait([wire.backlog for wire in up], len(self.wires)):
                    waited_s += STEP_S
                    continue
                self._credit = CREDIT_BYTES
            self._credit -= len(frame)
            for wire in up:
                wire.dropped += not wire.backlog.write(frame)
                assert wire.unsent < BACKLOG_BYTES + 2 * CREDIT_BYTES
        return waited_s

    @property
    def have_missed(self) -> list[bool]:
        return [wire.dropped > 0 for wire in self.wires]


@pytest.fixture
def publisher(monkeypatch: pytest.MonkeyPatch) -> Iterator[Publisher]:
    monkeypatch.setattr("ironkv.replication.peers.backlog.in_send_buffer", lambda wire: wire.in_kernel)
    monkeypatch.setattr(
        "ironkv.replication.peers.backlog.is_window_closed", lambda wire: wire.is_window_closed
    )
    publisher = Publisher()
    with VirtualClock(lambda: 1000.0 * publisher.now_s).applied():
        yield publisher


@pytest.mark.parametrize("bandwidths", [[100, 0.5], [100, 1.5], [100, 0], [100, 100, 0.5, 0.5]])
def test_a_slow_minority_delays_publishers_only_once(publisher: Publisher, bandwidths: list[Any]) -> None:
    assert publisher.run(55, 2, bandwidths) < 3.2
    assert publisher.have_missed == [bandwidth < 2 for bandwidth in bandwidths]
    assert publisher.run(130, 2, bandwidths) < 0.5


@pytest.mark.parametrize("bandwidths", [[0.5, 0.5], [0.5], [None, 0.5], [100, 0.5, 0.5, 0.5]])
def test_a_slow_majority_gets_every_message(publisher: Publisher, bandwidths: list[Any]) -> None:
    assert publisher.run(70, 2, bandwidths) > 45
    assert not any(publisher.have_missed)


def test_a_link_with_a_full_send_buffer_does_not_keep_up(publisher: Publisher) -> None:
    publisher.run(0.1, 2, [100, 0.5])
    publisher.wires[0].in_kernel = 2 * MB
    publisher.run(20, 2, [100, 0.5])
    assert not any(publisher.have_missed)


def test_a_node_that_was_left_behind_is_no_part_of_a_majority(publisher: Publisher) -> None:
    """Its link is empty at times, but only because its messages are dropped."""
    publisher.run(20, 2, [100, 0.5])
    publisher.run(40, 2, [0.2, 0.5])
    assert publisher.have_missed == [False, True]


def test_a_slow_node_is_waited_for_again_when_the_majority_needs_it(publisher: Publisher) -> None:
    publisher.run(20, 2, [100, 0.5])
    publisher.run(10, 2, [None, 0.5])
    publisher.wires[1].dropped = 0
    publisher.run(20, 2, [None, 0.5])
    assert not any(publisher.have_missed)


def test_a_node_may_be_slow_for_a_moment_every_minute(publisher: Publisher) -> None:
    for _ in range(4):
        assert publisher.run(3, 4, [100, 0.5]) > 1
        publisher.run(60, 0.1, [100, 100])
    assert not any(publisher.have_missed)


def test_recurring_bursts_arrive_whole_again_after_one_was_too_large(publisher: Publisher) -> None:
    publisher.run(10, 40, [100, 10])
    assert publisher.have_missed == [False, True]
    for _ in range(5):
        publisher.run(25, 0.01, [100, 10])
        publisher.wires[1].dropped = 0
        assert publisher.run(1, 40, [100, 10]) > 0.3
        assert not any(publisher.have_missed)


def test_a_node_that_is_busy_with_its_subscribers_gets_the_whole_burst(publisher: Publisher) -> None:
    """Its window opens whenever it has read a part of the messages."""
    for _ in range(60):
        publisher.run(0.4, 10, [100, 2])
        publisher.wires[1].is_window_closed = True
        publisher.run(0.4, 10, [100, 2])
        publisher.wires[1].is_window_closed = False
    assert not any(publisher.have_missed)


def test_a_node_that_keeps_freezing_does_not_set_the_pace(publisher: Publisher) -> None:
    publisher.run(0.1, 2, [100, 100])
    publisher.wires[1].is_window_closed = True
    waited_s = 0.0
    for _ in range(6):
        waited_s += publisher.run(9, 2, [100, 0])
        waited_s += publisher.run(1, 2, [100, 100])
    assert waited_s < 4


def test_publishers_do_not_wait_for_a_frozen_majority(publisher: Publisher) -> None:
    assert publisher.run(20, 2, [0, 0]) < 3.2


def test_slow_writes_within_one_turn_are_no_stall(publisher: Publisher) -> None:
    link = Wire().backlog
    for _ in range(100):
        publisher.now_s += 1
        assert link.write(bytes(BACKLOG_BYTES // 50))
    assert must_publishers_wait([link], 1)


@pytest.mark.usefixtures("publisher")
def test_publishers_do_not_wait_until_a_follower_has_caught_up() -> None:
    wire = Wire()
    window = 8 << 20
    wire.unsent = window
    link = wire.backlog
    link.write(b"small")
    assert not must_publishers_wait([link], 1)
    link.write(bytes(BACKLOG_BYTES))
    assert must_publishers_wait([link], 1)
    wire.unsent = window - (1 << 20)
    assert not must_publishers_wait([link], 1)
    wire.unsent = window  # Raft has filled its window again
    assert not must_publishers_wait([link], 1)
