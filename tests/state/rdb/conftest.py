"""Clusters for imports."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.testing import Cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path, settings={"raft": {"election_timeout_ms": 1_000}}) as running:
        yield running
