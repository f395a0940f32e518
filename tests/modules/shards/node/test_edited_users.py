"""An edit of the users in the settings, with shards: the voters of the first shard decide for all."""

import pytest

from tests.support.users import APP, NEW_APP, ask, restart, valid
from tests.support.virtual_shards import Shards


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


@pytest.mark.parametrize(("edited", "closed"), [(NEW_APP, ["old"]), (f"{APP} >new off", ["old", "new"])])
def test_edit_closes_the_logins_of_other_shards(shards: Shards, edited: str, closed: list[str]) -> None:
    server = {"users": f"{APP} >new"}
    first = shards.add(server=server)
    second = shards.add(server=server)
    restart(second, users=edited)
    clients = {each: second.leader().client().send(f"AUTH app {each}") for each in ("old", "new")}
    second.advance(500)
    assert [each.take() for each in clients.values()] == [[b"OK"]] * 2
    restart(first, users=edited)
    assert [password for password, each in clients.items() if each.transport.aborted] == closed


def test_command_closes_no_login_of_other_shards(shards: Shards) -> None:
    first = shards.add(server={"users": APP})
    second = shards.add(server={"users": APP})
    for old, new in (("old", "new"), ("new", "newer")):
        client = second.leader().client().send(f"AUTH app {old}")
        second.advance(500)
        assert ask(first, f"ACL SETUSER app resetpass >{new}") == [b"OK"]
        assert client.ask("PING") == [b"OK", b"PONG"]
