"""A limit that no setting raises aborts the whole transaction or script, like any other limit."""

from typing import Any

import pytest

from ironkv.state.commands.acl import acl
from ironkv.state.commands.scripting import eval as scripts
from ironkv.state.commands.scripting import function_libraries
from tests.support.virtual_cluster import Maker, encode
from tests.support.virtual_proxy import VirtualProxy

LIBRARY = b"#!lua name=lib\nredis.register_function('f', function() return 1 end)"
ON_KEYS = [
    ("BF.RESERVE bf 0.001 1000000000", "may have 512 MB"),
    ("BF.INSERT bf CAPACITY 1000000000 ERROR 0.001 ITEMS a", "may have 512 MB"),
    ("SRANDMEMBER set -2000000000", "at most 1000000"),
    ("HRANDFIELD hash -2000000000", "at most 1000000"),
    ("ZRANDMEMBER zset -2000000000", "at most 1000000"),
]
ON_TABLES = [
    ("ACL SETUSER ann on", "above the limit"),
    ([b"FUNCTION", b"LOAD", LIBRARY], "above the limit"),
    ([b"SCRIPT", b"LOAD", b"return 1"], "above the limit"),
    ([b"FUNCTION", b"LOAD", LIBRARY + b" " * (4 << 20)], "has more than"),
    ([b"EVAL", b" " * (4 << 20) + b"return 1", b"0"], "has more than"),
]


@pytest.fixture(params=["leader", "follower", "proxy"])
def client(request: pytest.FixtureRequest, make_cluster: Maker, monkeypatch: pytest.MonkeyPatch) -> Any:
    cluster = make_cluster(on_follower_write="forward").boot()
    leader = cluster.elect()
    if request.param == "proxy":
        made: Any = VirtualProxy(cluster).client()
    else:
        made = (leader if request.param == "leader" else cluster.followers()[0]).client()
    made.ask("RPUSH q job", "SADD set a", "HSET hash a 1", "ZADD zset 1 a")
    monkeypatch.setattr(acl, "USERS_BYTES", 10)
    monkeypatch.setattr(function_libraries, "LIBRARIES_BYTES", 10)
    monkeypatch.setattr(scripts, "LOADED_SCRIPTS_BYTES", 10)
    return made


@pytest.mark.sweep
@pytest.mark.parametrize(("command", "limit"), ON_KEYS + ON_TABLES)
def test_a_transaction_changes_nothing(client: Any, command: Any, limit: str) -> None:
    client.send("MULTI", "LPOP q")
    client.raw(encode(command.split() if isinstance(command, str) else command))
    reply = client.ask("EXEC")[-1]
    assert str(reply).startswith("-EXECABORT")
    assert limit in reply
    assert client.ask("LLEN q") == [1]


@pytest.mark.sweep
@pytest.mark.parametrize(("command", "limit"), ON_KEYS)
def test_a_script_changes_nothing(client: Any, command: str, limit: str) -> None:
    script = b"redis.call('LPOP', 'q') redis.pcall(unpack(ARGV)) return 1"
    client.raw(encode([b"EVAL", script, b"0", *command.encode().split()]))
    reply, length = client.ask("LLEN q")
    assert limit in str(reply)
    assert length == 1
