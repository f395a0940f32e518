"""Virtual nodes that restart with edited users in their settings."""

from tests.support.virtual_cluster import Cluster, Maker

ALL = "~* &* +@all"
APP = f"app on >old {ALL}"
NEW_APP = f"app on >new {ALL}"


def restart(cluster: Cluster, *names: str, **server: str) -> None:
    """Restart nodes, by default all, with these settings, and let one lead."""
    cluster.server = server
    for name in names or cluster.names:
        cluster.crash(name)
    cluster.boot(*names)
    if not any(node.leading for node in cluster.nodes.values()):
        cluster.elect("node1")
    cluster.advance(2_500)


def started(make_cluster: Maker, size: int = 3, **server: str) -> Cluster:
    cluster = make_cluster(size, server=server).boot()
    cluster.elect("node1")
    cluster.advance(200)
    return cluster


def ask(cluster: Cluster, *requests: str) -> list[object]:
    client = cluster.leader().client().send(*requests)
    cluster.advance(500)
    return client.take()


def valid(cluster: Cluster, user: str, *passwords: str) -> list[str]:
    """Return those of the passwords that work, which must be the same on all nodes."""
    found = []
    for node in cluster.nodes.values():
        client = node.client().send(*(f"AUTH {user} {each}" for each in passwords))
        cluster.advance(300)
        found.append([each for each, reply in zip(passwords, client.take(), strict=True) if reply == b"OK"])
    assert found == found[:1] * len(found)
    return found[0]
