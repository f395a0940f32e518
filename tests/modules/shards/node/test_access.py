"""Permissions for changing the state that all shards share: users, functions and encoding limits."""

from dataclasses import replace

import pytest

from ironkv.features.acl.authorization import Guard
from ironkv.modules.shards.machine.effects import SharedUpdate
from ironkv.modules.shards.node.messages import Heartbeat
from ironkv.modules.shards.node.shared import STALE
from ironkv.state.tables.users import User
from tests.support.slot_moves import parts_of
from tests.support.virtual_cluster import Client
from tests.support.virtual_shards import Shard, Shards

ADA = "ACL SETUSER ada on >secret +@all ~* &*"
NOT_REACHED = "-PARTIAL the change is stored, but these shards may still have the old users: shard2"


def test_deleted_user_cannot_create_itself_at_a_removed_shard(
    shards: Shards, first: Shard, second: Shard
) -> None:
    assert first.ask(ADA, "SHARDS REMOVE shard2") == [b"OK", b"OK"]
    shards.advance(200)
    assert first.ask("ACL DELUSER ada") == [1]
    login, change = second.ask("AUTH ada secret", ADA)
    assert login == b"OK"
    assert "was removed or is not added yet" in change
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


def as_user(shard: Shard, name: str = "ada") -> Client:
    client = shard.client()
    assert client.ask(f"AUTH {name} secret") == [b"OK"]
    return client


@pytest.mark.parametrize(
    "command",
    [
        "ACL DELUSER bob",
        "FUNCTION FLUSH",
        "FUNCTION DELETE a",
        "CONFIG SET requirepass mine",
        "CONFIG SET set-max-intset-entries 7",
    ],
)
def test_shard_that_lacks_a_revocation_changes_nothing(
    shards: Shards, first: Shard, second: Shard, command: str
) -> None:
    first.ask(ADA, "ACL SETUSER bob")
    shards.passes = lambda envelope, to: type(envelope.body) is not SharedUpdate
    first.ask("ACL SETUSER ada resetpass >new")
    applied = first.leader().keyspace.counters.changes, parts_of(first).own.shared
    ada = as_user(second).send(command)
    shards.advance(2_200)
    assert ada.take() == ["-TRYAGAIN this node does not have the current users of the cluster"]
    assert (first.leader().keyspace.counters.changes, parts_of(first).own.shared) == applied


@pytest.mark.parametrize(("meanwhile", "reply"), [("bob", b"OK"), ("ada resetpass", STALE.wire)])
def test_request_is_repeated_when_its_node_catches_up_unless_its_user_has_changed(
    shards: Shards, first: Shard, second: Shard, meanwhile: str, reply: bytes
) -> None:
    first.ask(ADA)
    shards.passes = lambda envelope, to: type(envelope.body) is not SharedUpdate
    first.ask(f"ACL SETUSER {meanwhile}")
    ada = as_user(second).send("ACL SETUSER eve")
    shards.advance(300)
    assert ada.take() == []
    shards.passes = lambda envelope, to: True
    shards.advance(1_000)
    assert ada.take() == [reply if reply == b"OK" else reply.decode().strip()]
    assert (b"eve" in first.leader().keyspace.tables.users) == (reply == b"OK")


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["cut off", "frozen", "none"])
def test_shard_that_has_skipped_a_deletion_closes_the_connections_of_that_user(
    shards: Shards, first: Shard, second: Shard, fault: str
) -> None:
    first.ask(ADA, "ACL SETUSER bob on >secret +@all")
    shards.advance(4_000)
    ada = as_user(second)
    bob = as_user(second, "bob")
    if fault == "none":  # as in Redis, a new password alone closes nothing
        assert first.ask("ACL SETUSER ada resetpass >new") == [b"OK"]
    else:
        shards.passes = lambda envelope, to: fault == "frozen" and type(envelope.body) is Heartbeat
        for node in second.nodes.values() if fault == "frozen" else ():
            node.pause()
        shards.advance(1_000)
        admin = first.client().send("ACL DELUSER ada", "ACL SETUSER ada on >new +@all")
        shards.advance(4_500)
        assert admin.take() == [NOT_REACHED] * 2
        shards.passes = lambda envelope, to: True
        for node in second.nodes.values() if fault == "frozen" else ():
            node.resume()
    shards.advance(4_000)
    assert second.leader().keyspace.tables.users == first.leader().keyspace.tables.users
    assert ada.transport.aborted == (fault != "none")
    assert bob.ask("PING") == [b"PONG"]


@pytest.mark.sweep
@pytest.mark.parametrize(
    "change", ["ACL DELUSER ada", "ACL SETUSER ada resetpass", "CONFIG SET requirepass pw"]
)
def test_reply_names_the_shard_that_a_change_of_users_has_not_reached(
    shards: Shards, first: Shard, second: Shard, change: str
) -> None:
    assert first.ask(ADA) == [b"OK"]
    shards.passes = lambda envelope, to: type(envelope.body) is not SharedUpdate
    admin = first.client().send(change)
    shards.advance(2_200)
    assert admin.take() == [NOT_REACHED]
    stale = as_user(second)
    shards.passes = lambda envelope, to: True
    shards.advance(1_000)
    assert admin.ask(change)[0] in (0, b"OK")
    assert stale.transport.aborted == ("ada" in change)


def test_first_shard_checks_the_rights_of_the_user(shards: Shards, first: Shard, second: Shard) -> None:
    first.ask("ACL SETUSER ada on >secret +config|set")
    ada = as_user(second)
    assert ada.ask("CONFIG SET set-max-intset-entries 7") == [b"OK"]
    (connection,) = (each for each in second.leader().server.clients.all if each.user == b"ada")
    connection.leave(Guard)  # as if its node had made a mistake
    assert ada.ask("ACL SETUSER ada +@all") == [
        "-NOPERM User ada has no permissions to run the 'acl|setuser' command"
    ]


def test_user_cannot_create_itself_behind_its_deletion(shards: Shards, first: Shard, second: Shard) -> None:
    first.ask(ADA)
    ada = as_user(second)
    first.automatic_disk = False
    administrator = first.client().send("ACL DELUSER ada")
    shards.settle()
    ada.send(ADA)
    shards.settle()
    first.automatic_disk = True
    shards.advance(300)
    assert administrator.take() == [1]
    assert first.ask("ACL USERS") == [[b"default"]]


def test_user_can_delete_itself(first: Shard, second: Shard) -> None:
    first.ask(ADA)
    assert as_user(second).ask("ACL DELUSER ada") == [1]


def test_many_clients_change_users_at_once(shards: Shards, first: Shard, second: Shard) -> None:
    nodes = [*first.nodes.values(), *second.nodes.values()]
    clients = [
        node.client().send(*(f"ACL SETUSER u{n}-{i}" for i in range(5))) for n, node in enumerate(nodes)
    ]
    shards.advance(4_000)
    assert [client.take() for client in clients] == [[b"OK"] * 5] * 6


@pytest.mark.parametrize(("passwords", "is_accepted"), [("", False), ("other", False), ("new old", True)])
def test_node_without_the_password_of_the_first_shard_changes_nothing(
    first: Shard, second: Shard, passwords: str, is_accepted: bool
) -> None:
    first.leader().settings.server.requirepass = "old"
    section = second.leader().settings.server
    section.requirepass, _, section.previous_requirepass = passwords.partition(" ")
    reply = second.ask(f"AUTH default {section.requirepass or 'any'}", ADA)[1]
    assert reply == b"OK" if is_accepted else "same server.requirepass" in reply


def test_removed_member_changes_nothing(shards: Shards, first: Shard, second: Shard) -> None:
    gone = second.followers()[0]
    second.cut |= {pair for name in second.names for pair in ((name, gone.id), (gone.id, name))}
    second.client().send(f"RAFT REMOVE {gone.id}")
    shards.advance(300)
    client = gone.client().send(ADA)
    shards.advance(2_200)
    assert client.take()[0].startswith("-TRYAGAIN")


def test_removed_shard_publishes_to_nobody(shards: Shards, first: Shard, second: Shard) -> None:
    listener = first.client()
    listener.ask("SUBSCRIBE news")
    first.ask("SHARDS REMOVE shard2")
    second.ask("PUBLISH news forged")
    assert listener.take() == []


def test_only_the_first_shard_sends_users(shards: Shards, first: Shard, second: Shard) -> None:
    third = shards.add()
    image = replace(parts_of(first).own.shared, users=(User(b"eve"),)).encode()
    third.leader().do(
        lambda: parts_of(third).directory.to_leader(third.sharding.map.shards[1], SharedUpdate(999, image))
    )
    assert second.settle().ask("ACL USERS") == [[b"default"]]


def test_joining_shard_does_not_lose_its_password(shards: Shards, first: Shard) -> None:
    new = shards.start()
    client = new.client()
    client.ask("CONFIG SET requirepass secret")
    client.call(b"SHARDS", b"JOIN", b"shard2", new.token, *first.ask("SHARDS MAP"))
    first.ask(b"SHARDS ADD shard2 " + new.token)
    shards.advance(1_000)
    assert "NOAUTH" in new.ask("PING")[0]
    assert b"would remove the password" in client.ask("INFO cluster")[0]
    first.ask("CONFIG SET requirepass other")
    shards.advance(1_000)
    assert b"shard_users_obstacle:\r\n" in new.ask("AUTH other", "INFO cluster")[1]
