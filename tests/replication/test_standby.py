"""A standby: a member that stays a learner, behind a slow link that breaks."""

import pytest

from ironkv.admin.client.connection import info, maps
from ironkv.raft.configuration import Configuration
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

FAR = "node4"
ADD = f"RAFT ADD {FAR} 10.0.0.1 7003 8003"


def order(cluster: Cluster, request: str) -> object:
    client = cluster.leader().client().send(request)
    cluster.advance(1000)
    (reply,) = client.take()
    return reply


def votes(node: VirtualNode) -> list[str]:
    return [each["vote"] for each in maps(node.client().ask("RAFT MEMBERS")[0])]


def with_standby(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(4).boot()
    cluster.elect("node1")
    assert "is a voter" in str(order(cluster, f"{ADD} STANDBY"))
    assert order(cluster, f"RAFT REMOVE {FAR}") == order(cluster, f"{ADD} standby") == b"OK"
    return cluster


def lag_ms(node: VirtualNode) -> int:
    return int(info(node.client().ask("INFO raft")[0])["raft_standby_lag_ms"])


def test_standby_stays_a_learner_until_an_operator_promotes_it(make_cluster: Maker) -> None:
    cluster = with_standby(make_cluster)
    assert "not a voter" in str(order(cluster, f"RAFT TRANSFER {FAR}"))
    assert order(cluster, ADD.replace("7003", "7103")) == order(cluster, "RAFT SNAPSHOT") == b"OK"
    cluster.crash("node1")
    cluster.elect()
    cluster.boot("node1").elect("node1")
    assert order(cluster, "SET a 1") == b"OK"
    assert all(votes(node) == ["voter"] * 3 + ["standby"] for node in cluster.nodes.values())
    assert order(cluster, f"RAFT PROMOTE {FAR}") == b"OK"
    assert votes(cluster.leader()) == ["voter"] * 4
    assert b"standby" not in cluster.leader().core.configuration.encode()


@pytest.mark.extended
def test_slow_and_broken_link_delays_no_commit_and_shows_as_lag(make_cluster: Maker) -> None:
    cluster = with_standby(make_cluster)
    post = cluster.post
    far = cluster.nodes[FAR]
    writer = cluster.leader().client()

    def slowly(sender: str, to: str, frame: bytes) -> None:
        cluster.at(150 if FAR in (sender, to) else 0, lambda: post(sender, to, frame))

    def write(count: int) -> None:
        for _ in range(count):
            assert type(writer.ask("INCR n")[0]) is int, "it is answered without any time passing"
            cluster.advance(20)

    cluster.post = slowly  # type: ignore[method-assign]
    reader = far.client()
    term = cluster.leader().core.term
    write(100)
    assert 300 <= lag_ms(far) <= 900
    assert 85 <= int(reader.ask("READONLY", "GET n")[1]) < 100
    cluster.isolate(FAR)
    write(200)
    assert lag_ms(far) >= 4000
    assert int(reader.ask("GET n")[0]) <= 100
    cluster.heal(lose=True)
    write(100)
    cluster.advance(1000)
    assert reader.ask("GET n") == [b"400"]
    assert lag_ms(far) <= 900
    assert cluster.leader().core.term == term


def test_configuration_keeps_its_standbys() -> None:
    wanted = Configuration(frozenset("a")).with_learner("b").as_standby("b")
    assert Configuration.decode(wanted.encode()) == wanted
    assert wanted.without("b") == Configuration(frozenset("a"))
