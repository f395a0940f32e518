"""The console's list of the hottest keys."""

from tests.support.virtual_cluster import VirtualNode


def load(node: VirtualNode, batch: int) -> None:
    """Let the node sample a pipeline that writes 1,000 new keys."""
    node.features.hot_keys.sample(0, [[b"SET", b"%d:%d" % (batch, number), b"v"] for number in range(1_000)])


def test_keys_that_pipelines_write_once_are_not_hot(leader: VirtualNode) -> None:
    hot_keys = leader.features.hot_keys
    for batch in range(100):
        load(leader, batch)
    assert hot_keys.hottest() == []
    for batch in range(100, 120):
        hot_keys.sample(0, [[b"GET", b"popular"]])
        load(leader, batch)
    assert [key for _, key, _ in hot_keys.hottest()] == [b"popular"]


def test_key_that_fills_pipelines_is_hotter_than_one_that_is_read_alone(leader: VirtualNode) -> None:
    hot_keys = leader.features.hot_keys
    for _ in range(10):
        hot_keys.sample(0, [[b"INCR", b"counter"]] * 100)
        hot_keys.sample(0, [[b"GET", b"popular"]])
    assert [key for _, key, _ in hot_keys.hottest()] == [b"counter", b"popular"]
