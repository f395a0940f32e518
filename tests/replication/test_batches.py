"""Batches: clients that wait for replies share one full entry."""

from heapq import heappop

from tests.support.virtual_cluster import Client, Cluster, Maker, VirtualNode


def _busy(make_cluster: Maker) -> tuple[Cluster, VirtualNode, list[Client]]:
    """Return a cluster whose last entry had the writes of five clients."""
    cluster = make_cluster().boot()
    leader = cluster.elect()
    clients = [leader.client() for _ in range(5)]
    for client in clients:
        client.send("INCR k")
    cluster.settle()
    assert all(client.take() for client in clients)
    return cluster, leader, clients


def _iterate(cluster: Cluster) -> None:
    """Run one iteration of the event loops: the work that is due now, but not what it schedules."""
    due = sum(at <= cluster.now for at, *_ in cluster._events)
    for _, _, work in [heappop(cluster._events) for _ in range(due)]:
        work()


def test_writes_of_consecutive_turns_share_an_entry(make_cluster: Maker) -> None:
    cluster, leader, clients = _busy(make_cluster)
    before = leader.core.last_index
    for client in clients:
        client.send("INCR k")
        _iterate(cluster)
    cluster.settle()
    assert leader.core.last_index == before + 1
    assert sorted(client.take()[0] for client in clients) == [6, 7, 8, 9, 10]


def _send_behind_an_entry(cluster: Cluster, leader: VirtualNode, clients: list[Client]) -> int:
    """Let the last client send while an entry of the others is in flight. Return the index of this entry."""
    cluster.isolate(leader.id)
    for client in clients[:4]:
        client.send("INCR k")
    cluster.settle()
    before = leader.core.last_index
    clients[4].ask("INCR k")
    return before


def test_small_batch_waits_for_the_entry_in_flight(make_cluster: Maker) -> None:
    cluster, leader, clients = _busy(make_cluster)
    before = _send_behind_an_entry(cluster, leader, clients)
    assert leader.core.last_index == before
    cluster.heal()
    cluster.settle()
    assert clients[4].take() == [10]
    assert leader.core.last_index == before + 1


def test_clients_behind_an_entry_join_its_clients(make_cluster: Maker) -> None:
    cluster, leader, clients = _busy(make_cluster)
    _send_behind_an_entry(cluster, leader, clients)
    cluster.heal()
    before = leader.core.last_index
    while leader.state_machine.applied < before:  # without an iteration of the event loops
        for pair in [*cluster.wires]:
            cluster.deliver(*pair)
        for node in cluster.nodes.values():
            node.finish()
    for client in clients[:4]:
        assert client.take()
        client.send("INCR k")
        _iterate(cluster)
    cluster.settle()
    assert leader.core.last_index == before + 1, "one entry for all five"


def test_small_batch_does_not_wait_for_distant_nodes(make_cluster: Maker) -> None:
    """If a commit takes long, a second entry in flight saves more time than a full one."""
    cluster, leader, clients = _busy(make_cluster)
    leader.proposals.stats.last_commit_ms = 20.0
    before = _send_behind_an_entry(cluster, leader, clients)
    assert leader.core.last_index == before + 1
    cluster.heal()
    cluster.settle()
    assert clients[4].take() == [10]
