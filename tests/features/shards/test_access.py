"""Who may change the users, functions and encoding limits of all shards."""

from __future__ import annotations

from tests.features.shards.virtual import Shard, Shards

ADA = "ACL SETUSER ada on >secret +@all ~* &*"


def test_deleted_user_cannot_create_itself_at_a_removed_shard(
    shards: Shards, first: Shard, second: Shard
) -> None:
    assert first.ask(ADA, "SHARDS REMOVE shard2") == [b"OK", b"OK"]
    shards.advance(200)
    assert first.ask("ACL DELUSER ada") == [1]
    login, change = second.ask("AUTH ada secret", ADA)
    assert login == b"OK"
    assert "not part of the cluster" in change
    assert first.ask("ACL USERS") == [[b"default"]]


def test_deleted_user_cannot_create_itself_at_a_node_that_is_cut_off(
    shards: Shards, first: Shard, second: Shard
) -> None:
    assert first.ask(ADA) == [b"OK"]
    shards.advance(200)
    stale = second.followers()[0]
    second.cut |= {pair for name in second.names for pair in ((name, stale.id), (stale.id, name))}
    assert first.ask("ACL DELUSER ada") == [1]
    ada = stale.client()
    assert ada.ask("AUTH ada secret") == [b"OK"]
    ada.send(ADA)
    shards.advance(2_200)
    assert ada.take() == ["-TRYAGAIN this node does not have the current users of the cluster"]
    assert first.ask("ACL USERS") == [[b"default"]]
