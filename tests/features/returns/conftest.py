"""A virtual cluster that node2 leads, and workers at its proxy, at a follower and at the leader."""

import pytest

from tests.features.returns.workers import WAYS, Site
from tests.node.conftest import make_cluster as make_cluster


@pytest.fixture(params=WAYS)
def site(request, make_cluster) -> Site:
    return Site(make_cluster(on_follower_write="forward").boot(), request.param)
