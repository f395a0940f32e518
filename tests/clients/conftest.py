"""One cluster that all client tests share."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.testing import Cluster

VERY_CALM = {"raft": {"election_timeout_ms": 3_000}}


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path_factory.mktemp("clients"), settings=VERY_CALM) as running:
        yield running


def programs(folder: str) -> Path:
    return Path(__file__).with_name(folder)
