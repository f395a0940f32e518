"""What clients can ask for to find the next leader: CLIENT CAPA redirect and CLIENT MAINT_NOTIFICATIONS."""

import pytest

from tests.support.virtual_cluster import Maker


def test_clients_that_follow_redirects_get_the_leaders_address(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    client = cluster.nodes["node2"].client()
    assert client.ask("CLIENT CAPA unknown")[0] == b"OK"
    assert str(client.ask("SET a 1")[0]).startswith("-NOTLEADER")
    host, port = cluster.nodes["node2"].address_book.clients["node1"]
    assert client.ask("CLIENT CAPA redirect", "SET a 1") == [b"OK", f"-REDIRECT {host}:{port}"]
    assert str(client.ask("RESET", "SET a 1")[1]).startswith("-NOTLEADER")


@pytest.mark.parametrize(
    ("mode", "port", "library", "moves"),
    [
        ("reject", 7002, "redis-py", False),
        ("reject", 7001, "redis-py", True),
        ("reject", 7001, "redis-py(django-redis_v6.0.0)", True),
        ("readonly", 7001, "ioredis", False),
        ("readonly", 7001, "node-redis", False),
        ("reject", 7001, "an-untested-library", False),
        ("forward", 7001, "redis-py", False),
    ],
)
def test_clients_stay_if_moving_would_not_help(
    make_cluster: Maker, mode: str, port: int, library: str, moves: bool
) -> None:
    """Redis-py uses only the host of MOVING. With `forward`, the former leader still serves its clients."""
    cluster = make_cluster(on_follower_write=mode).boot()
    old = cluster.elect("node1")
    client = old.client()
    client.ask("HELLO 3", f"CLIENT SETINFO LIB-NAME {library}", "CLIENT MAINT_NOTIFICATIONS ON")
    old.address_book.clients.update(node1=("10.0.0.1", 7001), node2=("10.0.0.2", port))
    assert old.client().ask("RAFT TRANSFER node2") == [b"OK"]
    cluster.advance(200)
    assert cluster.leader().id == "node2"
    assert [message[3] for message in client.take()] == [b"10.0.0.2:%d" % port] * moves


def test_stopping_node_sends_its_clients_to_an_announced_address(make_cluster: Maker) -> None:
    """Without such an address, a client may know a load balancer only."""
    cluster = make_cluster(on_follower_write="forward").boot()
    cluster.elect("node2")
    node = cluster.nodes["node1"]
    client = node.client()
    client.ask("HELLO 3", "CLIENT SETINFO LIB-NAME redis-py", "CLIENT MAINT_NOTIFICATIONS ON")
    assert not node.features.announcements.send_away()
    node.address_book._announced = {f"node{n}": (f"db{n}.example", 6379) for n in (1, 2, 3)}
    node.address_book.set_members(node.address_book.rules, node.address_book.applied)
    assert node.features.announcements.send_away()
    cluster.advance(10)
    assert [message[3] for message in client.take()] == [b"db2.example:6379"]


def test_former_leader_sends_its_clients_to_the_next_one(make_cluster: Maker) -> None:
    cluster = make_cluster().boot()
    old = cluster.elect("node1")
    old.address_book.clients.update(node1=("10.0.0.1", 7001), node2=("10.0.0.2", 7001))
    told, without_address, silent, off = (old.client() for _ in range(4))
    for client in (told, without_address, silent, off):
        client.ask("HELLO 3", "CLIENT SETINFO LIB-NAME redis-py")
    assert told.ask("CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type external-ip") == [b"OK"]
    assert without_address.ask("CLIENT MAINT_NOTIFICATIONS ON moving-endpoint-type none") == [b"OK"]
    assert off.ask("CLIENT MAINT_NOTIFICATIONS ON", "CLIENT MAINT_NOTIFICATIONS OFF") == [b"OK", b"OK"]
    assert str(off.ask("CLIENT MAINT_NOTIFICATIONS MAYBE")[0]) == "-ERR syntax error"
    assert old.client().ask("RAFT TRANSFER node2") == [b"OK"]
    cluster.advance(200)
    assert cluster.leader().id == "node2"
    ((word, _, valid_s, address),) = told.take()
    assert (word, valid_s, address) == (b"MOVING", 30, b"10.0.0.2:7001")
    assert without_address.take()[0][3] is None
    assert silent.take() == off.take() == []
