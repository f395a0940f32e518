"""Libraries for JSON and search, unmodified. They read replies by position, and compare error texts."""

import sys
from pathlib import Path

import pytest

from ironkv.testing import Cluster
from tests.clients.conftest import programs
from tests.clients.crew import run
from tests.programs import NODE, REDISVL

pytestmark = pytest.mark.system


@pytest.fixture
def url(cluster: Cluster) -> str:
    """Return the URL of a follower. It forwards the writes, and answers the queries from its own indexes."""
    leader = cluster.wait_for_leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    return f"redis://127.0.0.1:{follower.port}/0"  # no other database has indexes


def test_redis_py_program_succeeds(url: str, tmp_path: Path) -> None:
    run([sys.executable, str(programs("python") / "redis_py_search.py"), url], tmp_path)


def test_redisvl_program_succeeds(url: str, tmp_path: Path) -> None:
    # -E ignores PYTHONPATH, where tools/oldest-libraries puts libraries that are built for Python 3.15.
    run([REDISVL.require(), "-E", str(programs("python") / "redisvl_search.py"), url], tmp_path)


@pytest.mark.parametrize("name", ["node_redis_4_search", "redis_om", "langchain"])
def test_node_program_succeeds(name: str, url: str, tmp_path: Path) -> None:
    run([NODE.require(), str(programs("node") / f"{name}.mjs"), url], tmp_path)
