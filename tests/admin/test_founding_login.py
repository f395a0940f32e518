"""The launchers repeat the founding command, with a password that an existing cluster may have replaced."""

import pytest

from ironkv.admin.client import founding
from ironkv.admin.client.access import Access
from ironkv.testing import Cluster

pytestmark = pytest.mark.system


@pytest.mark.parametrize("password", ["outdated", None])
def test_an_existing_cluster_is_recognized_without_a_login(password):
    with Cluster(1, settings={"cluster": {"enabled": True}, "server": {"requirepass": "present"}}) as cluster:
        assert founding.found(Access(port=cluster.nodes[0].port, password=password), 10) is False
