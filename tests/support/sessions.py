"""A client that sends request groups in a session, as the proxy does."""

import pytest

from tests.support.virtual_cluster import Client, Cluster, Maker


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster().boot()
    cluster.elect("node1")
    return cluster


class Sender:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.session = self.client().ask("IRONKV SESSION-OPEN")[0].decode()

    def client(self) -> Client:
        return self.cluster.leader().client()

    def head(self, run: int, count: int) -> str:
        return f"IRONKV SESSION-RUN {self.session} {self.cluster.leader().core.term} 0 {run} {count}"

    def resume(self, run: int) -> str:
        return f"IRONKV SESSION-RESUME {self.session} 0 {run}"
