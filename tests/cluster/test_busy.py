"""Heavy commands with default settings: they delay other clients, but cause no election."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench import busy
from ironkv.testing import Cluster, NodeSet


@pytest.fixture(scope="module")
def default_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path_factory.mktemp("default"), settings=busy.SETTINGS) as running:
        yield running


@pytest.mark.parametrize(
    "name", ["EVAL of 6,000,000 iterations", "SET of 32 MB", "DEL of 50,000 keys", "DEBUG SLEEP 2"]
)
def test_heavy_commands_cause_no_election(default_cluster: Cluster, name: str) -> None:
    case = next(case for case in busy.CASES if case.name == name)
    outcome = busy.run(default_cluster, case, 1)
    assert not outcome.elections
    assert not outcome.errors


@pytest.mark.alone
@pytest.mark.parametrize(
    "stopped",
    # Behind a read it takes up to 3.7 s, so one split vote exceeds the limit.
    [pytest.param(False, id="DEBUG SLEEP", marks=pytest.mark.nightly), pytest.param(True, id="SIGSTOP")],
)
def test_leader_with_a_blocked_event_loop_is_replaced(tmp_path: Path, stopped: bool) -> None:
    with Cluster(parent=tmp_path, settings=busy.SETTINGS) as cluster:
        leader = cluster.wait_for_leader()
        others = NodeSet(cluster.followers(leader))  # a query of the leader would wait for its timeout
        with leader.connect() as client:
            if stopped:
                leader.pause()
            else:
                client.send(("DEBUG", "SLEEP", 30))
            began = time.monotonic()
            others.wait_for_leader()
            assert 2.0 < time.monotonic() - began < 4.0
