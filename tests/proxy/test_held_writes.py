"""While the leader cannot commit, new writes are held, and those of a client that hangs up are dropped.

Most tests run through the proxy, at a follower, and at the leader.
"""

import pytest

from tests.support.held_writes import HELD_MS, OUTAGE_MS
from tests.support.proxy_outages import LONG_MS, SCRIPT, Outage
from tests.support.proxy_outages import outage as outage
from tests.support.virtual_cluster import Maker
from tests.support.virtual_proxy import VirtualProxy

pytestmark = pytest.mark.extended


@pytest.mark.sweep
@pytest.mark.parametrize(
    "requests", ["INCR n", "GET k, INCR n", "MULTI, INCR n, EXEC", SCRIPT, "BLPOP jobs 0"]
)
def test_the_retries_of_a_client_leave_no_copies(outage: Outage, requests: str) -> None:
    assert outage.read("RPUSH jobs a b c d e") == 5
    outage.hang_disks(HELD_MS)
    for _ in range(3):
        outage.codes(*requests.split(", "), ms=2_000)
        outage.half_close()
        outage.cluster.advance(100)
        assert outage.is_closed
        outage.client = outage.connect()
    outage.client.send("INCR n")
    assert outage.release_disks() == [1]
    assert (outage.read("GET n"), outage.read("LLEN jobs")) == (b"1", 5)


def test_a_client_whose_write_is_in_the_log_frees_its_place(outage: Outage) -> None:
    outage.cluster.automatic_disk = False
    leader = outage.cluster.leader()
    before = len(leader.server.clients.all)
    outage.client.send("INCR n")
    outage.half_close()
    outage.cluster.advance(OUTAGE_MS + 500)
    assert outage.is_closed
    assert len(leader.server.clients.all) == before - 1
    outage.release_disks()
    assert outage.read("GET n") == b"1"


def test_a_leader_that_does_not_forward_drops_its_clients_too(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "leader", on_follower_write="reject")
    outage.hang_disks(OUTAGE_MS)
    outage.client.send("INCR n")
    outage.half_close()
    outage.cluster.advance(500)
    outage.release_disks()
    assert outage.is_closed
    assert outage.read("GET n") is None


@pytest.mark.parametrize("way", ["proxy", "leader"])
def test_an_election_without_a_commit_does_not_end_the_outage(make_cluster: Maker, way: str) -> None:
    """The node that restores the majority is slow to store the entry, as if it first needed a snapshot."""
    outage = Outage(make_cluster, way)
    cluster = outage.cluster
    outage.begin()
    cluster.advance(1_000)
    assert outage.codes("INCR n") == []
    cluster.boot("node3")
    outage.elect_without_commit()
    cluster.advance(300)
    outage.half_close()
    cluster.advance(500)
    assert outage.is_closed
    outage.release_disks()
    assert outage.read("GET n") is None


# -- whom it must not hurt


def test_reads_go_on_also_for_a_client_that_half_closes(outage: Outage) -> None:
    outage.hang_disks(OUTAGE_MS)
    if outage.proxy is not None:
        outage.proxy.connect_s = 0.1
    outage.client = outage.connect()
    outage.client.send("GET k")
    outage.half_close()
    assert outage.codes(ms=500) == [b"v"]


def test_a_held_write_does_not_reach_the_failover_timeout(outage: Outage) -> None:
    outage.hang_disks(HELD_MS)
    assert outage.codes("INCR n", "GET n", ms=15_000) == []
    assert outage.release_disks() == [1, b"1"]


def test_a_held_write_does_not_count_as_idle_time(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy", timeout=5)
    outage.hang_disks(HELD_MS)
    assert outage.codes("INCR n", ms=8_000) == []
    assert outage.release_disks() == [1]
    outage.cluster.advance(7_000)
    assert outage.is_closed


def test_a_read_that_needs_an_entry_waits_for_the_disks(outage: Outage) -> None:
    assert outage.read("SET soon 1 PX 1000") == b"OK"
    outage.hang_disks(HELD_MS)
    assert outage.codes("GET soon", ms=12_000) == []
    assert outage.release_disks() == [None]


def test_a_held_write_is_not_blamed_for_lost_leaders(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "proxy")
    cluster = outage.cluster
    for _ in range(2):
        outage.hang_disks(HELD_MS)
        if not outage.proxy or not outage.proxy.proxy.waiting_clients():
            outage.client.send("INCR n")
        cluster.advance(200)
        leader = cluster.leader().id
        outage.kill(leader)
        cluster.boot(leader)
        outage.elect_without_commit()
    assert outage.release_disks() == [1]


@pytest.mark.sweep
@pytest.mark.parametrize("sync_ms", [700, 3_000, 5_000])
def test_steadily_slow_disks_serve_a_patient_client(outage: Outage, sync_ms: int) -> None:
    cluster = outage.cluster
    cluster.automatic_disk = False
    busy = cluster.leader().client()
    replies = []
    for number in range(12):
        if number < 4:
            outage.client.send("INCR n")
        for _ in range(4):
            busy.send("INCR other")
            cluster.advance(sync_ms / 4)
        for node in cluster.nodes.values():
            node.finish()
        replies += outage.codes(ms=0)
    assert replies == [1, 2, 3, 4]


def test_a_half_closed_client_loses_nothing_while_slow_commits_go_on(outage: Outage) -> None:
    cluster = outage.cluster
    cluster.automatic_disk = False
    busy = cluster.leader().client()
    busy.send("INCR other")
    cluster.advance(HELD_MS)
    outage.client.send("INCR n", "SELECT 0", "INCR n")
    outage.half_close()
    for _ in range(8):
        for node in cluster.nodes.values():
            node.finish()
        busy.send("INCR other")
        cluster.advance(1_400)
    assert outage.codes(ms=0) == [1, b"OK", 2]


def test_a_handover_goes_on_while_writes_are_held(outage: Outage) -> None:
    cluster = outage.cluster
    outage.hang_disks(HELD_MS)
    outage.client.send("INCR n")
    cluster.advance(100)
    operator = cluster.leader().client().send("RAFT TRANSFER node3")
    assert outage.release_disks() == [1]
    assert (operator.take(), cluster.leader().id) == ([b"OK"], "node3")


def test_clients_of_a_leader_that_cannot_commit_count_as_waiting(outage: Outage) -> None:
    outage.hang_disks(HELD_MS)
    outage.codes("INCR n", ms=2_000)
    [info] = outage.survivor.client().ask("INFO clients health")
    if outage.proxy is not None:
        assert b",waiting=1," in info
    else:
        assert b"ironkv_clients_waiting_for_leader:0\r\n" not in info


# -- a proxy that starts in an outage


def test_a_proxy_that_starts_in_an_outage_lets_connections_wait(make_cluster: Maker) -> None:
    outage = Outage(make_cluster, "leader")
    outage.begin()
    outage.cluster.advance(LONG_MS)
    outage.proxy = VirtualProxy(outage.cluster, failover_timeout_s=2)
    outage.client = outage.proxy.client()
    assert outage.codes("INCR n") == []
    assert outage.proxy.proxy.is_ready
    assert outage.end() == [1]
