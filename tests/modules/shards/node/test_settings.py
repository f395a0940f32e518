"""Each shard has its own settings of the cluster, whereas the password is that of all shards."""

from tests.support.settings import shown
from tests.support.users import valid
from tests.support.virtual_shards import Shards


def test_change_reaches_the_nodes_of_one_shard(shards: Shards) -> None:
    first = shards.add(1)
    second = shards.add(3)
    client = second.followers()[0].client().send("CONFIG SET timeout 9 notify-keyspace-events Kg")
    second.advance(1_000)
    assert client.take() == [b"OK"]
    assert (shown(first, "timeout"), shown(second, "timeout")) == (["0"], ["9"] * 3)
    assert shown(first, "notify-keyspace-events") + shown(second, "notify-keyspace-events") == ["gK"] * 4
    client.send("CONFIG SET timeout 8 requirepass secret")
    second.advance(1_000)
    assert client.take() == [b"OK"]
    assert valid(first, "default", "secret", "x") == valid(second, "default", "secret", "x") == ["secret"]
