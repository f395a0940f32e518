"""Heavy commands with default settings: they delay other clients, but cause no election."""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench import busy
from ironkv.admin.client.connection import Client
from ironkv.testing import TIMEOUT, Cluster, Node, NodeSet, Server
from tests.server.long_reads import is_ended
from tests.support.proxy_process import running_proxy

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def default_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path_factory.mktemp("default"), settings=busy.SETTINGS) as running:
        yield running


@pytest.mark.nightly
@pytest.mark.parametrize(
    "name", ["EVAL of 6,000,000 iterations", "SET of 32 MB", "DEL of 50,000 keys", "DEBUG SLEEP 2"]
)
def test_heavy_commands_cause_no_election(default_cluster: Cluster, name: str) -> None:
    case = next(case for case in busy.CASES if case.name == name)
    outcome = busy.run(default_cluster, case, 1)
    assert not outcome.elections
    assert not outcome.errors


def term_of(node: Node) -> int:
    facts = node.facts(30.0)
    assert facts is not None
    return facts.term


@pytest.mark.slow
@pytest.mark.parametrize(
    ("way", "in_transaction"),
    [
        ("proxy", False),
        ("leader", True),
        pytest.param("leader", False, marks=pytest.mark.nightly),
        pytest.param("follower", True, marks=pytest.mark.nightly),
        pytest.param("proxy", True, marks=pytest.mark.nightly),
    ],
)
def test_long_read_ends_with_an_error_and_causes_no_election(
    default_cluster: Cluster, tmp_path: Path, way: str, in_transaction: bool
) -> None:
    leader = default_cluster.wait_for_leader()
    read = ("SORT_RO", "list", "BY", "nosort", *["GET", "key:*"] * 5_000)  # 50 million lookups
    with contextlib.ExitStack() as stack:
        admin = stack.enter_context(leader.connect())
        admin.call("DEL", "count", "list")
        admin.call("RPUSH", "list", *range(10_000))
        term = term_of(leader)
        port = default_cluster.followers(leader)[0].port if way == "follower" else leader.port
        if way == "proxy":
            # The read gets 5 s of processor time, which take much longer on a busy machine.
            proxy = running_proxy([("127.0.0.1", port)], tmp_path / "proxy.log", "--failover-timeout", "60")
            port = stack.enter_context(proxy)
        client = stack.enter_context(Client("127.0.0.1", port, 60.0))
        if in_transaction:
            replies = client.pipeline([("MULTI",), ("INCR", "count"), read, ("INCR", "count"), ("EXEC",)])
            error = str(replies[-1]).removeprefix("EXECABORT Transaction discarded because of: ")
            assert admin.call("EXISTS", "count") == 0
        else:
            (error,) = client.pipeline([read])
        assert is_ended(error), str(error)[:200]
        assert term_of(leader) == term


ENDLESS_LOOKUP = """
from ironkv.interruption import interruptible
from ironkv.state.keyspace.database import Database

@interruptible
def hang(*arguments):
    while True:
        pass

Database.find = hang
"""
"""Start-up code for a node in which a read never ends."""


@pytest.mark.system
def test_a_single_server_ends_a_long_read(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(ENDLESS_LOOKUP)
    settings = {"limits": {"max_read_work_ms": 100}}
    server = Server(parent=tmp_path, settings=settings, environment={"PYTHONPATH": str(tmp_path)})
    with server, server.connect() as client:
        (error,) = client.pipeline([("SCARD", "key")])
        assert is_ended(error), str(error)[:200]


@pytest.mark.parametrize(
    ("stopped", "limit_s"),
    [
        pytest.param(True, TIMEOUT, id="SIGSTOP"),
        # The promised time holds only while no other test runs. Behind a read it takes up to 3.7 s.
        pytest.param(True, 4.0, id="SIGSTOP, in time", marks=pytest.mark.nightly),
        pytest.param(False, 4.0, id="DEBUG SLEEP, in time", marks=pytest.mark.nightly),
    ],
)
def test_leader_with_a_blocked_event_loop_is_replaced(tmp_path: Path, stopped: bool, limit_s: float) -> None:
    with Cluster(parent=tmp_path, settings=busy.SETTINGS) as cluster:
        leader = cluster.wait_for_leader()
        others = NodeSet(cluster.followers(leader))  # a query of the leader would wait for its timeout
        with leader.connect() as client:
            began = time.monotonic()
            if stopped:
                leader.pause()
            else:
                client.send(("DEBUG", "SLEEP", 30))
            others.wait_for_leader()
            assert 2.0 < time.monotonic() - began < limit_s
