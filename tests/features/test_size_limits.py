"""Users, libraries and cached scripts have limits in total."""

import hashlib

import pytest

from ironkv.state.commands.acl import acl
from ironkv.state.commands.scripting import eval, function_libraries
from ironkv.state.commands.scripting.effects import LIBRARIES, SCRIPT, apply_effects
from ironkv.state.rdb.payload import dump_libraries
from ironkv.state.tables import scripts
from tests.support.scripts import library
from tests.support.virtual_cluster import Cluster, Maker, VirtualNode

LIMIT = 10_000
ABOVE = f"above the limit of {LIMIT}"


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(acl, "USERS_BYTES", LIMIT)
    monkeypatch.setattr(function_libraries, "LIBRARIES_BYTES", LIMIT)
    monkeypatch.setattr(eval, "LOADED_SCRIPTS_BYTES", LIMIT)
    monkeypatch.setattr(scripts, "LOADED_SCRIPTS_BYTES", LIMIT)
    monkeypatch.setattr(scripts, "EVALUATED_SCRIPTS_BYTES", LIMIT)


def script(number: int) -> bytes:
    return (b"return %d --" % number).ljust(4_000, b"x")


def sha_of(text: bytes) -> bytes:
    return hashlib.sha1(text).hexdigest().encode()


def user(name: str, size: int = 4_000) -> str:
    return f"ACL SETUSER {name} resetkeys ~{'k' * size}"


def test_users_are_limited_also_in_pipelines_and_transactions(cluster: Cluster, leader: VirtualNode) -> None:
    clients = [leader.client() for _ in range(3)]
    cluster.automatic_disk = False  # so all three are admitted before one is applied
    for client, name in zip(clients, "abc", strict=True):
        client.send(user(name))
    cluster.automatic_disk = True
    cluster.advance(200)
    assert [ABOVE in str(client.take()) for client in clients] == [False, False, True]
    for extra in ("PING", "EVAL return 0"):
        refused = leader.client().ask("MULTI", user("c"), extra, "EXEC")[-1]
        assert (refused[:10], ABOVE in refused) == ("-EXECABORT", True)
    assert leader.client().ask(user("a", 10), user("c")) == [b"OK", b"OK"]
    assert {len(node.keyspace.tables.users) for node in cluster.advance(100).nodes.values()} == {3}


def test_users_above_the_limit_can_be_reduced(make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> None:
    node = make_cluster(1).boot().elect()
    with monkeypatch.context() as patch:
        patch.setattr("ironkv.state.commands.acl.acl.USERS_BYTES", 1 << 30)
        assert node.client().ask(*map(user, "abcd")) == [b"OK"] * 4
    replies = node.client().ask(user("e", 1), "ACL SETUSER a on", user("b", 3_000), "ACL DELUSER c")
    assert ABOVE in replies[0]
    assert replies[1:] == [b"OK", b"OK", 1]


def test_libraries_are_limited_on_every_path(node: VirtualNode) -> None:
    client = node.client()
    assert [client.call(b"FUNCTION", b"LOAD", library(name, 4_000)) for name in "ab"] == [b"a", b"b"]
    third = library("c", 4_000)
    assert ABOVE in client.call(b"FUNCTION", b"LOAD", third)
    assert ABOVE in client.call(b"FUNCTION", b"RESTORE", dump_libraries([third]))
    many = dump_libraries(library(name, 4_000) for name in "cde")
    assert ABOVE in client.call(b"FUNCTION", b"RESTORE", many, b"FLUSH")
    described = b"#!lua name=d\nredis.register_function{function_name='d', callback=function() end, "
    assert ABOVE in client.call(b"FUNCTION", b"LOAD", described + b"description=('x'):rep(4000)}")
    assert client.call(b"FUNCTION", b"LOAD", b"REPLACE", library("a", 5_000)) == b"a"
    client.ask("FUNCTION DELETE a", "MULTI")
    for name in "ce":
        client.call(b"FUNCTION", b"LOAD", library(name, 4_000))
    refused = client.call(b"EXEC")
    assert (refused[:10], ABOVE in refused) == ("-EXECABORT", True)
    assert [each.name for each in node.keyspace.tables.libraries] == [b"b"]


def test_libraries_above_the_limit_work_and_can_be_reduced(node: VirtualNode) -> None:
    old = [[name.encode(), library(name, 6_000), [[name.encode(), None, []]]] for name in "abc"]
    apply_effects(node.keyspace.database(0), [b"EFFECTS", [[LIBRARIES, False, old]]], 0)
    client = node.client()
    assert client.ask("FCALL a 0") == [6_000]
    assert client.call(b"FUNCTION", b"RESTORE", client.call(b"FUNCTION", b"DUMP"), b"FLUSH") == b"OK"
    assert client.call(b"FUNCTION", b"LOAD", b"REPLACE", library("a", 5_000)) == b"a"
    assert ABOVE in client.call(b"FUNCTION", b"LOAD", b"REPLACE", library("a", 5_001))
    assert client.ask("FUNCTION DELETE b") == [b"OK"]


def test_loaded_scripts_are_refused_and_evaluated_ones_make_room(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    replies = [client.call(b"SCRIPT", b"LOAD", script(number)) for number in range(3)]
    assert [ABOVE in str(reply) for reply in replies] == [False, False, True]
    assert [client.call(b"EVAL", script(number), b"0") for number in range(2, 6)] == [2, 3, 4, 5]
    assert ABOVE in client.call(b"SCRIPT", b"LOAD", script(5))
    for node in cluster.advance(100).nodes.values():
        assert [*node.keyspace.tables.scripts.texts] == [sha_of(script(number)) for number in (0, 1, 4, 5)]


def test_scripts_of_a_migration_beyond_the_limit_count_as_evaluated(node: VirtualNode) -> None:
    effects = [[SCRIPT, sha_of(script(number)), script(number), True] for number in range(6)]
    apply_effects(node.keyspace.database(0), [b"EFFECTS", effects], 0)
    assert [*node.keyspace.tables.scripts.texts.values()] == [script(number) for number in (0, 1, 4, 5)]


def test_refused_libraries_do_not_stay_in_memory(node: VirtualNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(eval, "KNOWN_BYTES", 4 * LIMIT)
    for number in range(20):
        assert ABOVE in node.client().call(b"FUNCTION", b"LOAD", library(f"f{number}", LIMIT))
    assert function_libraries.code_of.cache_info().currsize <= 4  # type: ignore[attr-defined]
