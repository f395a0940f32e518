"""Requests and closed connections leave nothing that only Python's cycle collector could free."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Iterator

import pytest

from ironkv.features.memory import cycles
from tests.node.virtual import Maker
from tests.sim.whole.cycles import Cycles


class Loop:
    """An object that refers to itself."""

    def __init__(self) -> None:
        self.itself = self


@pytest.fixture(scope="module", autouse=True)
def freeze_again() -> Iterator[None]:
    """Hide the collected tests from the collector again (`tests/conftest.py`). `Cycles` undoes that."""
    yield
    gc.collect()
    gc.freeze()


@pytest.fixture
def rare_collections() -> Iterator[None]:
    """Let Python collect as seldom as in a node."""
    before = gc.get_threshold()
    gc.set_threshold(50_000, 50, 1_000_000)
    gc.collect(0)
    yield
    gc.set_threshold(*before)


@pytest.mark.usefixtures("rare_collections")
def test_young_cycles_are_collected_once_the_memory_has_grown(monkeypatch: pytest.MonkeyPatch) -> None:
    used_bytes = 100 << 20
    monkeypatch.setattr(cycles.process_memory, "bytes", lambda share: used_bytes)
    collector = cycles.CycleCollector()
    loop = weakref.ref(Loop())
    used_bytes -= cycles.GROWTH_BYTES
    collector.check()
    assert loop() is not None
    used_bytes += cycles.GROWTH_BYTES
    collector.check()
    assert loop() is None


@pytest.mark.parametrize("name", ["node1", "node2"], ids=["leader", "follower"])
@pytest.mark.parametrize(
    "requests",
    [
        ["JSON.SET document $ {}", "JSON.SET document $.member 1"],
        ["BLPOP list 0"],
        ["RPUSH list element", "BLPOP list 0"],
        ["XREAD BLOCK 0 STREAMS stream $"],
        ["SET key value", "WAIT 3 0"],
        ["HELLO 3", "CLIENT TRACKING on", "GET key"],
        ["MULTI", "SET key value", "LRANGE list 0 -1", "EXEC"],
    ],
    ids=lambda requests: requests[-1].split()[0],
)
def test_a_client_leaves_no_cycle(make_cluster: Maker, name: str, requests: list[str]) -> None:
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node1")
    cluster.advance(100)
    with Cycles().watching():
        client = cluster.nodes[name].client()
        client.send(*requests)
        cluster.advance(10)
        client.vanish()
        del client
        cluster.advance(1_100)
