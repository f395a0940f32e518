"""Cluster clients during a rebalance. The campaign's action `clients` is the large version."""

import gc

import pytest

from ironkv.testing import ShardedCluster
from tests.modules.shards.campaign.libraries import check_with_redis_cli, working
from tests.modules.shards.campaign.router import ironkv
from tests.programs import ANY_REDIS, NODE


@pytest.mark.nightly
@pytest.mark.filterwarnings("ignore:unclosed <socket")  # redis-py drops connections when it renews its map
def test_cluster_clients_get_no_error_during_a_rebalance() -> None:
    NODE.require()
    ANY_REDIS.require()
    with ShardedCluster(1, size=1) as cluster, working(cluster, rest_ms=10):
        cluster.add_shard()
        ironkv("shards", "rebalance", "-p", cluster.nodes[0].port, "--yes")
        check_with_redis_cli(cluster)
    gc.collect()
