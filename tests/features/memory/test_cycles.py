"""Requests and closed connections leave nothing that only Python's cycle collector could free."""

import ctypes
import gc
import weakref
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from ironkv.__main__ import GC_THRESHOLDS
from ironkv.features.management.rdb_transfer import RdbTransfer
from ironkv.features.memory import cycles
from ironkv.features.memory.huge_pages import move_to_huge_pages
from ironkv.storage.page_cache import drop_cached_pages
from tests.sim.whole.cycles import Cycles
from tests.support.virtual_cluster import Maker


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
    gc.set_threshold(*GC_THRESHOLDS)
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


@pytest.mark.usefixtures("rare_collections")
def test_a_collection_leaves_nothing_for_a_later_one_to_visit(monkeypatch: pytest.MonkeyPatch) -> None:
    used_bytes = 100 << 20
    monkeypatch.setattr(cycles.process_memory, "bytes", lambda share: used_bytes)
    gc.collect(1)
    collector = cycles.CycleCollector()
    value = [b"element"]
    used_bytes += cycles.GROWTH_BYTES
    collector.check()
    young = gc.get_objects(0) + gc.get_objects(1)
    assert id(value) not in map(id, young)


def test_ten_years_of_young_collections_cause_no_full_one() -> None:
    _, _, young_collections = GC_THRESHOLDS
    assert young_collections * cycles.INTERVAL_S > 10 * 365 * 24 * 3600


@pytest.mark.usefixtures("rare_collections")
def test_the_slow_system_calls_of_other_threads_leave_no_cycle(tmp_path: Path) -> None:
    """A collection during such a call would make the cycle old, and so it would never be freed."""
    (tmp_path / "data.mdb").touch()
    gc.collect(0)
    move_to_huge_pages()
    drop_cached_pages(tmp_path)
    assert ctypes.CDLL not in map(type, gc.get_objects(0))


@pytest.mark.sweep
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


@pytest.mark.parametrize("leaves_after_ms", [0, 5, 20, 2_000])
def test_an_abandoned_rdb_transfer_is_freed(make_cluster: Maker, leaves_after_ms: int) -> None:
    cluster = make_cluster(1).boot()
    leader = cluster.elect()
    leader.client().ask(*(f"SET key:{number} {'x' * 200_000}" for number in range(10)))
    with Cycles().watching():
        client = leader.client()
        client.transport.stuck = True
        client.send("REPLCONF capa eof", "REPLCONF rdb-only 1", "SYNC")
        cluster.advance(leaves_after_ms)
        client.vanish()
        cluster.advance(2_000)
        # `Cycles` does not see this cycle: the collector closes its generator, and so takes it apart.
        assert RdbTransfer not in map(type, gc.get_objects())


def test_a_wait_that_has_timed_out_is_forgotten(make_cluster: Maker) -> None:
    cluster = make_cluster(1).boot()
    leader = cluster.elect()
    client = leader.client().send("WAIT 1 10")
    cluster.advance(20)
    assert client.take() == [0]
    assert not leader.features.waits.waits


@pytest.mark.extended
def test_a_wait_that_has_its_reply_leaves_no_timer(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = make_cluster().boot()
    leader = cluster.elect("node1")
    client = leader.client()
    cluster.isolate("node3")
    client.ask("SET key value")
    call_later = Mock()
    with monkeypatch.context() as patch:
        patch.setattr(leader.group.scheduler, "call_later", call_later)
        client.send("WAIT 2 3600000")
    cluster.heal()
    cluster.advance(200)
    assert client.take() == [2]
    call_later.return_value.cancel.assert_called_once()
