"""Periodic checks of clients: idle ones, slow ones, their buffers, and their throughput."""

from typing import Any, cast

import pytest

from ironkv.features.limits.client_memory import evict
from ironkv.features.limits.timeouts import close_idle, close_slow
from ironkv.resp.parser import Parser
from ironkv.server.connection import Connection
from ironkv.server.statistics import SAMPLES, Statistics
from tests.support.virtual_cluster import Maker


class FakeConnection:
    def __init__(self, last_active: float = 0.0, unsent: int = 0, **state: Any) -> None:
        self.address = "127.0.0.1:5"
        self.last_active = last_active
        self.unsent = self.memory = unsent
        self.pending = state.get("pending", 0)
        self.waits_for = state.get("waits_for")
        self.killed = False
        self.listens = state.get("listens", False)
        self.reads = state.get("reads", False)
        self.no_evict = state.get("no_evict", False)
        self.authenticated = True

    def state(self, kind: type) -> None:
        return None

    def takes_replies(self) -> bool:
        return bool(self.reads)

    def buffer_sizes(self) -> tuple[int, int]:
        return 0, self.unsent

    def kill(self) -> None:
        self.killed = True


def killed(*connections: FakeConnection) -> list[bool]:
    return [connection.killed for connection in connections]


def as_connections(*fakes: FakeConnection) -> list[Connection]:
    return cast(list[Connection], list(fakes))


def test_idle_clients_are_closed() -> None:
    fakes = [
        FakeConnection(last_active=89.9),
        FakeConnection(last_active=90.0),
        FakeConnection(last_active=10.0, pending=1),
        FakeConnection(last_active=10.0, waits_for="tick"),
        FakeConnection(last_active=10.0, listens=True),
        FakeConnection(last_active=10.0, reads=True),
    ]
    close_idle(as_connections(*fakes), 100.0, 10)
    assert killed(*fakes) == [True, False, False, False, False, False]
    fakes[-1].reads = False
    close_idle(as_connections(*fakes), 109.0, 10)
    assert not fakes[-1].killed, "it begins anew"
    close_idle(as_connections(*fakes), 111.0, 10)
    assert fakes[-1].killed


def test_clients_that_do_not_read_are_closed() -> None:
    fakes = [FakeConnection(unsent=1000), FakeConnection(unsent=1001)]
    close_slow(as_connections(*fakes), 1000)
    assert killed(*fakes) == [False, True]


def sizes(*fakes):
    for fake in fakes:
        fake.state = lambda kind: None
        fake.parser = Parser()
    return {fake: fake.memory for fake in fakes}


def test_clients_with_the_largest_buffers_are_evicted() -> None:
    fakes = [FakeConnection(unsent=unsent) for unsent in (10, 500, 400)]
    fakes.append(FakeConnection(unsent=600, no_evict=True))
    assert evict(sizes(*fakes), 1510) == (0, 1510)
    assert killed(*fakes) == [False] * 4
    assert evict(sizes(*fakes), 1000) == (2, 610)
    assert killed(*fakes) == [False, True, True, False]


def test_clients_without_buffers_are_not_evicted() -> None:
    """They would be disconnected every second while a client with CLIENT NO-EVICT needs too much."""
    fakes = [FakeConnection(unsent=600, no_evict=True), FakeConnection(), FakeConnection(unsent=5)]
    assert evict(sizes(*fakes), 100) == (1, 600)
    assert killed(*fakes) == [False, False, True]


def test_maxmemory_clients_applies_at_once(make_cluster: Maker) -> None:
    leader = make_cluster().boot().elect()
    client = leader.client()
    large = leader.client()
    large.ask("WATCH " + " ".join(map(str, range(3_000))))
    client.ask("CONFIG SET maxmemory-clients 1mb")
    leader.cluster.advance(1_500)
    assert b"evicted_clients:1\r\n" in client.ask("INFO stats")[0]
    assert large.connection.lost


def test_rates_cover_the_last_seconds() -> None:
    statistics = Statistics()
    assert statistics.rates() == (0.0, 0.0, 0.0)
    for second in range(100):
        statistics.commands_processed = 1000 * min(second, 95)
        statistics.bytes_in = 10 * second
        statistics.sample(float(second))
    span = SAMPLES - 1
    assert statistics.rates() == (pytest.approx(1000 * (span - 4) / span), pytest.approx(10.0), 0.0)
    statistics.reset()
    assert statistics.rates() == (0.0, 0.0, 0.0)
