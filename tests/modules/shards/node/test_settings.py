"""Each shard has its own settings of the cluster, whereas the password is that of all shards."""

from pathlib import Path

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


def test_acl_save_at_another_shard_also_writes_the_files_that_decide(shards: Shards, tmp_path: Path) -> None:
    files = [tmp_path / "first.acl", tmp_path / "second.acl"]
    for file in files:
        file.write_text("user app on >p\n")
    first, second = (shards.add(1, server={"aclfile": str(file)}) for file in files)
    for file in files:
        file.write_text("user app on >p\nuser bob on >p\n")
    client = second.client().send("ACL SETUSER bob on >p", "ACL DELUSER bob", "ACL SAVE")
    second.advance(1_000)
    assert client.take() == [b"OK", 1, b"OK"]
    assert ["bob" in file.read_text() for file in files] == [False, False]

    first.crash("node1")
    client.send("ACL SAVE")
    second.advance(10_000)
    assert str(client.take()[0]).startswith("-")
