"""The cluster on which the remedies run."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.testing import Cluster
from tests.guides.history import cluster_with_history


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with cluster_with_history(tmp_path) as running:
        yield running
