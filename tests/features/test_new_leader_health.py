"""What a new leader says about a follower that has confirmed nothing to it yet."""

from ironkv.web.node_stats import collect_stats
from tests.support.node_reports import fields
from tests.support.virtual_cluster import Maker


def test_follower_is_behind_only_since_the_election(make_cluster: Maker) -> None:
    cluster = make_cluster(3).boot()
    old = cluster.elect()
    cluster.advance(30_000)
    cluster.crash(old.id)
    new = cluster.elect()
    cluster.advance(3_000)
    behind = dict(each.split("=") for each in fields(new)["raft_behind_seconds"].split(","))
    assert int(behind[old.id]) in range(2, 6)
    lags = {each["id"]: each["lag"] for each in collect_stats(new)["nodes"]}
    assert lags.pop(old.id) is None
    assert set(lags.values()) == {0}
