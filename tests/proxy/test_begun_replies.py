"""A former leader finishes a large reply to a write, through a proxy or a follower, unless it is silent."""

import pytest

from tests.support.proxy_readers import Reader, call
from tests.support.stopping import VirtualStop
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.virtual_proxy import VirtualProxy

JOBS = [b"%d" % number * 1_000_000 for number in range(6)]


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    made = make_cluster(on_follower_write="forward").boot()
    made.elect("node2")
    return made


@pytest.fixture(params=["proxy", "follower"])
def reader(request: pytest.FixtureRequest, proxy: VirtualProxy) -> Reader:
    """Return a client that has stopped reading."""
    cluster = proxy.cluster
    call(cluster, b"RPUSH", b"jobs", *JOBS)
    made = Reader(cluster, proxy.client() if request.param == "proxy" else cluster.nodes["node1"].client())
    assert made.ask("INCR n") == [1]
    made.stop()
    return made


def transfer(cluster: Cluster, to: str = "node3") -> None:
    cluster.leader().client().send(f"RAFT TRANSFER {to}")
    cluster.advance(5_000)
    assert cluster.leader().id == to


@pytest.mark.parametrize("successor", ["node1", "node3"])
def test_slow_reader_gets_all_jobs_after_a_transfer(cluster: Cluster, reader: Reader, successor: str) -> None:
    reader.send("LPOP jobs 6", "LLEN jobs")
    transfer(cluster, successor)
    assert reader.read_all() == [JOBS, 0]
    assert reader.ask("INCR n") == [2]


def test_transaction_is_answered_after_a_transfer(cluster: Cluster, reader: Reader) -> None:
    reader.send("MULTI", "LRANGE jobs 0 -1", "DEL jobs", "EXEC")
    transfer(cluster)
    assert reader.read_all()[-1:] == [[JOBS, 1]]
    assert reader.ask("INCR n") == [2]


def test_former_leader_that_freezes_amid_the_reply_is_left(proxy: VirtualProxy, reader: Reader) -> None:
    cluster = proxy.cluster
    reader.send("LPOP jobs 6")
    transfer(cluster)
    cluster.nodes["node2"].pause()
    proxy.mute("node2")
    assert reader.read_all() == []
    cluster.advance(5_000)
    assert reader.read_all() == [JOBS]  # the next leader holds the reply of a pop, whatever its size


def test_stopping_leader_waits_for_a_slow_reader(proxy: VirtualProxy, reader: Reader) -> None:
    cluster = proxy.cluster
    reader.send("LPOP jobs 6")
    stop = VirtualStop(cluster.leader())
    cluster.advance(4_000)
    assert not stop.is_over
    assert reader.read_all() == [JOBS]
    cluster.advance(500)
    assert stop.is_over
