"""One cluster that all client tests share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.tools.cluster import ThrowawayCluster

VERY_CALM = {"raft": {"election_timeout_ms": 3_000}}


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ThrowawayCluster]:
    with ThrowawayCluster(parent=tmp_path_factory.mktemp("clients"), settings=VERY_CALM) as running:
        yield running


def programs(folder: str) -> Path:
    return Path(__file__).with_name(folder)
