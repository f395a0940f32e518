"""The real signal ends a trial on real nodes, and the refusal reaches its client on every way."""

from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client
from ironkv.testing import Cluster
from tests.server.slow_writes import ENDED
from tests.support.proxy_process import running_proxy

pytestmark = pytest.mark.system

ENDLESS_WRITE = """
from ironkv.state.keyspace.database import Database

def notify(database, event, key, *more, original=Database.notify):
    while key == b"hangs":
        pass
    original(database, event, key, *more)

Database.notify = notify
"""
"""Start-up code for nodes in which a write of one key never ends. In the log, it would stop all of them."""


def test_signal_ends_a_write_that_hangs(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(ENDLESS_WRITE)
    settings = {"limits": {"max_write_work_ms": 200}}
    hanging = ("SETRANGE", "hangs", "1000000", "x")
    ways: list[list[tuple[str, ...]]] = [
        [hanging],
        [("MULTI",), ("INCR", "count"), hanging, ("EXEC",)],
        [("EVAL", "redis.call('INCR', 'count') redis.pcall(unpack(ARGV))", "0", *hanging)],
    ]
    with Cluster(parent=tmp_path, settings=settings, environment={"PYTHONPATH": str(tmp_path)}) as cluster:
        leader = cluster.wait_for_leader()
        with running_proxy(cluster.addresses, tmp_path / "proxy.log") as proxy_port:
            for port in (leader.port, cluster.followers(leader)[0].port, proxy_port):
                with Client("127.0.0.1", port, 30.0) as client:
                    for requests in ways:
                        client.call("DEL", "count")
                        replies = client.pipeline([("INCR", "count"), *requests, ("INCR", "count")])
                        assert ENDED[1:] in str(replies[-2]), (port, replies)
                        assert (replies[0], replies[-1]) == (1, 2)
                    assert client.call("EXISTS", "hangs") == 0
        for node in cluster.followers(leader):  # none of them hangs in the write
            with node.connect() as client:
                assert client.call("GET", "count") == b"2"
