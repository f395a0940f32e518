"""A connection that subscribes at a virtual node as the proxy does."""

from typing import Any

import pytest

from tests.support.virtual_cluster import Client, Cluster, Maker


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    return cluster


def open_link(cluster: Cluster, node: str, *requests: str, name: str = "me") -> Client:
    client = cluster.nodes[node].client()
    client.ask("HELLO 3", f"IRONKV FEED {name}", *requests)
    return client


def messages(client: Client) -> list[Any]:
    return [each for each in client.take() if each[0] != b"progress"]


def report(client: Client) -> list[Any]:
    """Return [cluster id, letters of notify-keyspace-events, rows of the progress]."""
    pushed: list[Any] = client.ask("IRONKV FEED-PROGRESS")[-2]
    return pushed[1:]
