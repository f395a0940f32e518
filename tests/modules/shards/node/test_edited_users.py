"""An edit of the users in the settings, with shards: the voters of the first shard decide for all."""

from __future__ import annotations

from tests.features.acl.test_edited_users import APP, NEW_APP, restart, valid
from tests.modules.shards.node.virtual import Shards


def test_first_shard_decides(shards: Shards) -> None:
    server = {"users": f"{APP}\ngone on >p"}
    first = shards.add(server=server)
    second = shards.add(server=server)
    restart(second, users=NEW_APP)
    assert valid(first, "app", "old", "new") == valid(second, "app", "old", "new") == ["old"]
    restart(first, users=NEW_APP)
    for _ in range(2):
        for shard in (first, second):
            assert valid(shard, "app", "old", "new") == ["new"]
            assert valid(shard, "gone", "p") == []
        restart(second, **server)  # a whole shard with old settings undoes nothing
