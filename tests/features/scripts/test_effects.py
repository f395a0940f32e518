"""Script effects: the log holds all changes by scripts and by transactions with scripts."""

from typing import Any

import pytest

from ironkv.admin.client.connection import encode
from ironkv.errors import CommandError
from ironkv.state.commands.table import TABLE
from tests.support.scripts import all_equal
from tests.support.virtual_cluster import Client, Cluster, VirtualNode

LIBRARY = "#!lua name={}\nredis.register_function('f', function() return '{}' end)"


def ask(client: Client, *requests: list[str]) -> list[object]:
    """Send requests in one chunk, and return the replies that need no time."""
    client.raw(b"".join(map(encode, requests)))
    client.node.cluster.settle()
    return client.take()


def test_user_changes_in_a_transaction_with_a_script_are_replicated(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    client.ask("ACL SETUSER old on nopass +@all")
    replies = ask(
        client,
        ["MULTI"],
        ["ACL", "SETUSER", "bob", "on", "nopass", "+@all"],
        ["ACL", "DELUSER", "old"],
        ["EVAL", "return 1", "0"],
        ["EXEC"],
    )
    cluster.advance(200)
    assert (replies + client.take())[-1] == [b"OK", 1, 1]
    for node in cluster.nodes.values():
        assert node.client().ask("ACL USERS") == [[b"bob", b"default"]]


def test_transaction_replaces_a_function_library(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    assert ask(client, ["FUNCTION", "LOAD", LIBRARY.format("one", 1)]) == [b"one"]
    second = ["FUNCTION", "LOAD", LIBRARY.format("two", 2)]
    replies = ask(client, ["MULTI"], ["FUNCTION", "DELETE", "one"], second, ["EXEC"])
    assert replies[-1] == [b"OK", b"two"]
    cluster.advance(200)
    for node in cluster.nodes.values():
        assert node.client().ask("FUNCTION LIST")[0][0][1] == b"two"


def test_script_flush_in_a_transaction_with_a_script_is_replicated(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    (sha,) = ask(client, ["SCRIPT", "LOAD", "return 5"])
    ask(client, ["MULTI"], ["EVAL", "return 1", "0"], ["SCRIPT", "FLUSH"], ["EXEC"])
    cluster.advance(200)
    assert all(sha not in node.keyspace.tables.scripts.texts for node in cluster.nodes.values())


def test_key_persisted_by_a_script_does_not_expire(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET k v PX 4000")
    assert ask(client, ["EVAL", "redis.call('persist', 'k') return redis.call('ttl', 'k')", "0"]) == [-1]
    client.ask("SET l v PX 4000")
    assert ask(client, ["PERSIST", "l"], ["EVAL", "return 1", "0"]) == [1, 1]
    cluster.advance(8000)
    assert client.ask("GET k", "GET l") == [b"v", b"v"]


def test_reads_after_a_readonly_script_use_the_current_time(cluster: Cluster, leader: VirtualNode) -> None:
    client = leader.client()
    client.ask("SET k v EX 100", "SET soon v PX 3500")
    cluster.advance(4000)
    assert ask(client, ["EVAL", "return 1", "0"], ["TTL", "k"], ["GET", "soon"]) == [1, 96, None]


@pytest.mark.parametrize(
    "script",
    [
        "redis.call('sort', 'l', 'store', 'd')",
        "redis.call('copy', 'l', 'd', 'db', '0')",
        "redis.call('select', '1') redis.call('rpush', 'd', '1') redis.call('move', 'd', '0')",
        "redis.call('select', '1') redis.call('rpush', 'd', '1') redis.call('swapdb', '0', '1')",
    ],
)
def test_a_blocked_client_is_served_first_whatever_filled_its_key(leader: VirtualNode, script: str) -> None:
    client = leader.client()
    blocked = leader.client()
    client.ask("RPUSH l 1")
    assert blocked.ask("BLPOP d 0") == []
    assert ask(client, ["EVAL", script, "0"], ["LPOP", "d"])[1] is None
    assert blocked.take() == [[b"d", b"1"]]


def test_logged_form_has_the_options_that_the_handler_has_parsed(
    cluster: Cluster, leader: VirtualNode
) -> None:
    client = leader.client()
    script = "redis.pcall('SET','a','v','EX','x','EX','100') return redis.pcall('RENAME','a','b')"
    assert ask(client, ["EVAL", script, "0"], ["TTL", "b"]) == [b"OK", 100]
    assert all_equal(cluster)


@pytest.mark.sweep
@pytest.mark.parametrize("error", [ZeroDivisionError(), CommandError("ERR too late")])
@pytest.mark.parametrize("form", ["script", "script in MULTI", "beside a script in MULTI"])
def test_exception_after_a_change_voids_the_run(
    cluster: Cluster, leader: VirtualNode, monkeypatch: pytest.MonkeyPatch, error: Exception, form: str
) -> None:
    def half_done(db: Any, args: list[bytes], now_ms: int) -> None:
        db.set(args[1], b"half")
        db.notify(b"set", args[1])
        raise error

    monkeypatch.setattr(TABLE[b"APPEND"], "handler", half_done)
    script = "redis.call('SET', 'x', 1) redis.pcall('APPEND', 'a', 'v') redis.call('RENAME', 'a', 'b')"
    requests = {
        "script": [["EVAL", script, "0"]],
        "script in MULTI": [["MULTI"], ["EVAL", script, "0"], ["RENAME", "a", "c"], ["EXEC"]],
        "beside a script in MULTI": [
            ["MULTI"], ["APPEND", "a", "v"], ["EVAL", "redis.call('RENAME', 'a', 'b')", "0"], ["EXEC"],
        ],
    }[form]  # fmt: skip
    replies = ask(leader.client(), *requests, ["EVAL", "return redis.call('DBSIZE')", "0"])
    is_refused = form != "script" and not isinstance(error, CommandError)
    prefix = "-EXECABORT Transaction discarded because of: " if is_refused else "-"
    assert replies[-2:] == [f"{prefix}ERR internal error, see the node's log", 0]
    assert all_equal(cluster)


@pytest.mark.parametrize("in_multi", [False, True])
def test_nested_selectors_fail_alike_at_any_depth_of_the_stack(
    cluster: Cluster, leader: VirtualNode, in_multi: bool
) -> None:
    client = leader.client()
    for depth in (2, *range(280, 340), 5000):
        request = ["ACL", "SETUSER", "u", "(" * depth + ">secret" + ")" * depth]
        replies = ask(client, *([["MULTI"], request, ["EXEC"]] if in_multi else [request]))
        cluster.advance(50)
        shown = str([*replies, *client.take()])
        assert "Syntax error" in shown
        assert "secret" not in shown
