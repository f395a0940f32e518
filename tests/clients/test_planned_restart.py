"""Planned restart: redis-py with default settings sees no error while all nodes restart in turn."""

import threading
import time
from collections.abc import Iterator
from itertools import pairwise

import pytest
import redis

from ironkv.admin.local.nodes import Node, NodeFileSettings
from ironkv.testing import NodeSet, free_ports, surroundings, wait_for
from tests.support.write_load import REST_S

HOSTS = [f"127.0.0.{number}" for number in (1, 2, 3)]
PAUSE_MAX_S = 2.0
"""Tests run beside each other. docs/performance.md has the measured pause."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeSet]:
    """Start three nodes with the same ports on different addresses, as on three machines."""
    directory = tmp_path_factory.mktemp("restart")
    port, cluster_port = free_ports(2)
    nodes = []
    for own in HOSTS:
        file = directory / f"{own}.toml"
        lines = [
            f'[node]\nid = "{own}"\ndata_dir = "{own}"',
            f'[server]\nbind = "{own}"\nport = {port}\non_follower_write = "forward"',
            f'[http]\nenabled = false\n[cluster]\nenabled = true\nname = "restart"\nport = {cluster_port}',
        ]
        lines += [
            f'[[cluster.nodes]]\nid = "{host}"\nhost = "{host}"\nannounce_host = "{host}"\n'
            f"port = {port}\ncluster_port = {cluster_port}"
            for host in HOSTS
        ]
        file.write_text("\n".join(lines) + "\n")
        nodes.append(Node(NodeFileSettings.read(file), directory, environment=surroundings()))
    cluster = NodeSet(nodes, is_new=True)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.stop()


class Counted:
    """What a client received: its replies, which must be 1, 2, 3 …, and the time (s) of each."""

    def __init__(self) -> None:
        self.replies: list[int | str] = []
        self.times: list[float] = []

    def add(self, reply: int | str) -> None:
        self.replies.append(reply)
        self.times.append(time.monotonic())

    def wait_for_more(self) -> None:
        wanted = len(self.replies) + 100
        wait_for(lambda: len(self.replies) >= wanted, "the client counts")

    @property
    def pause_s(self) -> float:
        return max(after - before for before, after in pairwise(self.times))


def restart_all(cluster: NodeSet, counted: Counted) -> None:
    """Restart the nodes as docs/upgrade.md says: each one once the last one is up to date again."""
    for node in cluster.nodes:
        counted.wait_for_more()
        assert node.stop()
        node.start()
        cluster.wait_until_level()
    counted.wait_for_more()


def check(counted: Counted, library: str) -> None:
    errors = [reply for reply in counted.replies if isinstance(reply, str)]
    assert errors == []
    assert counted.replies == list(range(1, len(counted.replies) + 1)), "each was done once"
    print(
        f"{library}: {len(counted.replies)} replies, no error, longest pause {1000 * counted.pause_s:.0f} ms"
    )
    assert counted.pause_s < PAUSE_MAX_S


@pytest.mark.nightly  # tests/cluster/test_rolling_restart.py does the same with our own client
def test_redis_py_sees_no_error(cluster: NodeSet) -> None:
    counted = Counted()
    over = threading.Event()

    def run() -> None:
        with redis.Redis(HOSTS[0], cluster.nodes[0].port) as client:
            while not over.is_set():
                try:
                    counted.add(client.incr("redis-py"))
                except redis.RedisError as error:
                    counted.add(repr(error))
                time.sleep(REST_S / 4)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        restart_all(cluster, counted)
    finally:
        over.set()
        thread.join()
    check(counted, "redis-py")
