"""A virtual cluster whose link to the source is played by the test."""

import pytest

from ironkv.modules.migration.node.source import SourceLink
from ironkv.system import clock
from tests.support.virtual_cluster import Cluster, Maker


@pytest.fixture
def cluster(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    monkeypatch.setattr(SourceLink, "run", lambda link: None)
    monkeypatch.setattr(clock, "may_stop", lambda: False)
    cluster = make_cluster(on_follower_write="forward")
    cluster.boot().elect("node1")
    return cluster.advance(1_200)
