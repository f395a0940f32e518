"""Temporary clusters. Tests that only send commands share one per module; others have their own.

The election timeouts are longer than the default. A short stall of a busy machine then does not depose a
leader in the middle of a test.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.testing import Cluster

CALM = {"raft": {"election_timeout_ms": 1_000}}
VERY_CALM = {"raft": {"election_timeout_ms": 3_000}}
REJECTING = {"server": {"on_follower_write": "reject"}}
"""Mode for clients that follow the leader. With `forward`, they stay at a node until it stops."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path, settings=CALM) as running:
        yield running


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path_factory.mktemp("shared"), settings=VERY_CALM) as running:
        yield running
