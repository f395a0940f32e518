"""CONFIG SET notify-keyspace-events goes through the log."""

from tests.support.virtual_cluster import Cluster, Maker

SET = "CONFIG SET notify-keyspace-events"


def shown(cluster: Cluster, name: str = "notify-keyspace-events") -> list[bytes]:
    return [node.client().ask(f"CONFIG GET {name}")[0][1] for node in cluster.nodes.values()]


def test_it_holds_on_all_nodes_through_a_failover_and_a_restart(make_cluster: Maker) -> None:
    cluster = make_cluster(3, on_follower_write="forward").boot()
    cluster.elect("node1")
    listener = cluster.nodes["node3"].client()
    listener.ask("SUBSCRIBE __keyevent@0__:set")
    assert cluster.nodes["node2"].client().ask(f"{SET} E$") == [b"OK"]
    assert shown(cluster) == [b"$E"] * 3
    cluster.crash("node1")
    cluster.elect("node2").client().ask("SET k v")
    cluster.boot("node1").advance(500)
    assert listener.take() == [[b"message", b"__keyevent@0__:set", b"k"]]
    assert shown(cluster) == [b"$E"] * 3


def test_an_empty_value_overrides_the_settings(make_cluster: Maker) -> None:
    cluster = make_cluster(3).boot()
    client = cluster.elect("node1").client()
    cluster.nodes["node2"].server.live_settings.change({"server.notify_keyspace_events": "KA"})
    assert shown(cluster) == [b"", b"AK", b""]
    assert client.call(*SET.encode().split(), b"") == b"OK"
    assert shown(cluster) == [b""] * 3


def test_it_may_come_with_other_parameters(make_cluster: Maker) -> None:
    cluster = make_cluster(3, on_follower_write="forward").boot()
    cluster.elect("node1")
    client = cluster.nodes["node2"].client()
    assert "Invalid event class" in str(client.ask(f"{SET} Q timeout 7")[0])
    assert client.ask(f"{SET} KA timeout 9 set-max-intset-entries 3") == [b"OK"]
    assert shown(cluster) == [b"AK"] * 3
    assert shown(cluster, "set-max-intset-entries") == [b"3"] * 3
    assert shown(cluster, "timeout") == [b"9"] * 3


def test_it_waits_for_the_first_entry_of_a_new_cluster(make_cluster: Maker) -> None:
    cluster = make_cluster(1)
    cluster.automatic_disk = False
    node = cluster.boot().nodes["node1"]
    for _ in range(100):
        if node.leading:
            break
        node.finish()
        cluster.advance(10)
    assert (node.leading, node.keyspace.feature_level) == (True, 1)
    client = node.client().send(f"{SET} KA")
    cluster.automatic_disk = True
    cluster.advance(200)
    assert (client.take(), node.keyspace.tables.keyspace_events) == ([b"OK"], "AK")
