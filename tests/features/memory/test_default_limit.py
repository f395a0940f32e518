"""The default of maxmemory on a node in virtual time: data that exceeds it, and what it costs a request."""

from __future__ import annotations

from itertools import count

import pytest

from ironkv.config.settings import Settings
from ironkv.features.memory import counted_memory, default_limit, limit
from ironkv.features.memory.free_memory import FreeMemory
from ironkv.replication.group import Group
from ironkv.state.commands.admin.process_memory import process_memory
from ironkv.state.commands.costs import write_meter
from tests.features.memory.test_eviction import OOM
from tests.node.virtual import Cluster, Maker, VirtualNode

MB = 1 << 20
DEFAULT = 1_000 * MB


class Process:
    """Takes the place of `process_memory`. The test sets the bytes in use."""

    def __init__(self) -> None:
        self.used = 50 * MB
        self.measurements = 0

    def bytes(self, share: float = 0.0) -> int:
        self.measurements += 1
        return self.used

    def forget(self) -> None:
        pass


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Process:
    """Give all nodes a `maxmemory` of DEFAULT, as if it were half of their machine."""
    configured = Cluster._settings

    def with_default(cluster: Cluster, name: str) -> Settings:
        settings = configured(cluster, name)
        settings.limits.maxmemory = DEFAULT
        settings.has_default_maxmemory = True
        return settings

    process = Process()
    monkeypatch.setattr(Cluster, "_settings", with_default)
    monkeypatch.setattr(limit, "process_limit", lambda: None)
    monkeypatch.setattr(counted_memory, "process_memory", process)
    monkeypatch.setattr(process_memory, "own_bytes", lambda: process.used)
    return process


def maxmemory(node: VirtualNode) -> int:
    return int(node.client().ask("CONFIG GET maxmemory")[0][1])


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
def test_older_data_above_the_default_costs_no_key_and_no_write(
    make_cluster: Maker, process: Process, policy: str, caplog: pytest.LogCaptureFixture
) -> None:
    process.used = DEFAULT + MB
    cluster = make_cluster(1, maxmemory_policy=policy).boot()
    node = cluster.elect()
    assert node.client().ask("SET k v") == [b"OK"]
    cluster.advance(2_000)
    assert node.client().ask("GET k") == [b"v"]
    assert maxmemory(node) == 0
    assert caplog.text.count("more than the default maxmemory") == 1

    process.used = DEFAULT - MB
    cluster.crash("node1")
    assert maxmemory(cluster.boot().elect()) == DEFAULT


def test_a_single_node_evicts_nothing_while_it_leads_but_does_not_serve_yet(
    make_cluster: Maker, process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A real node stays in that state until its first entry is on the disk."""
    cluster = make_cluster(1, maxmemory_policy="allkeys-lru").boot()
    node = cluster.elect()
    node.client().ask("SET k v")
    (node.persistence.directory.path / default_limit.FILE).unlink()
    cluster.crash("node1")
    process.used = 2 * DEFAULT
    with monkeypatch.context() as patch:
        patch.setattr(Group, "serve", lambda group: None)
        node = cluster.boot().elect()
        cluster.advance(1_000)
    node.group.serve()
    assert node.client().ask("GET k") == [b"v"]


def test_a_node_that_has_filled_its_default_keeps_it_after_a_restart(
    make_cluster: Maker, process: Process
) -> None:
    cluster = make_cluster(1).boot()
    cluster.elect()
    process.used = DEFAULT + 50 * MB
    cluster.crash("node1")
    assert cluster.boot().elect().client().ask("SET k v") == [OOM]


def test_a_follower_that_has_received_far_more_drops_the_default_when_it_leads(
    make_cluster: Maker, process: Process
) -> None:
    cluster = make_cluster(3).boot()
    assert cluster.elect("node1").client().ask("CONFIG SET maxmemory 4gb") == [b"OK"]
    process.used = 2 * DEFAULT
    assert cluster.elect("node2").client().ask("SET k v") == [b"OK"]
    assert maxmemory(cluster.nodes["node1"]) == 4 << 30


def test_a_follower_keeps_the_default_while_it_loads_a_snapshot_beside_its_keys(
    make_cluster: Maker, process: Process
) -> None:
    cluster = make_cluster(3).boot()
    cluster.elect("node1")
    follower = cluster.nodes["node3"]
    process.used = 2 * DEFAULT
    cluster.elect("node2")
    process.used = DEFAULT
    assert maxmemory(follower) == DEFAULT


def test_the_default_needs_allocators_that_report(
    make_cluster: Maker, process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process_memory, "_allocators", None)
    assert maxmemory(make_cluster(1).boot().elect()) == 0


def test_far_below_the_limit_no_write_is_measured(
    make_cluster: Maker, process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(FreeMemory, "for_writes", lambda free: DEFAULT // 2)
    counted = count()
    monkeypatch.setattr(write_meter, "_growth", lambda old, new, known: next(counted))
    cluster = make_cluster(1).boot()
    client = cluster.elect().client()
    cluster.advance(1_100)
    process.measurements = 0
    assert client.ask("SADD s a", "SUNIONSTORE copy s") == [1, 1]
    cluster.advance(1_100)
    assert (next(counted), process.measurements) == (0, 0)

    process.used = DEFAULT * 3 // 4
    cluster.advance(1_100)
    assert client.ask("SUNIONSTORE copy s") == [1]
    assert next(counted) > 1


def test_writes_are_measured_while_the_machine_is_short_of_memory(
    make_cluster: Maker, process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(FreeMemory, "for_writes", lambda free: 10 * MB)
    client = make_cluster(1).boot().elect().client()
    client.ask("SETRANGE large 1000000 x")
    assert "OOM" in client.ask("MULTI", *(f"COPY large {number}" for number in range(20)), "EXEC")[-1]
