"""Virtual nodes with a proxy in front of them."""

import pytest

from tests.node.conftest import make_cluster  # noqa: F401
from tests.support.virtual_cluster import Cluster, Maker
from tests.support.virtual_proxy import Application, VirtualProxy


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:  # noqa: F811
    """Return three nodes, of which node2 leads. So the proxy must learn its address."""
    made = make_cluster().boot()
    made.elect("node2")
    return made


@pytest.fixture
def proxy(cluster: Cluster) -> VirtualProxy:
    return VirtualProxy(cluster)


@pytest.fixture
def app(proxy: VirtualProxy) -> Application:
    return proxy.client()
