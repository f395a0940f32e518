"""Libraries for JSON and search, unmodified. They read replies by position, and compare error texts."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from ironkv.testing import Cluster
from tests.clients.conftest import programs
from tests.clients.crew import run

pytestmark = pytest.mark.system


@pytest.mark.parametrize("name", ["redis_py_search", "redisvl_search"])
def test_program_succeeds_at_a_follower(name: str, cluster: Cluster, tmp_path: Path) -> None:
    """The follower forwards the writes, and answers the queries from its own indexes."""
    leader = cluster.wait_for_leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    url = f"redis://127.0.0.1:{follower.port}/0"  # no other database has indexes
    run([sys.executable, str(programs("python") / f"{name}.py"), url], tmp_path)
