"""Command line of the console: the same text as redis-cli, and writes only with a token."""

import subprocess
import urllib.error
import urllib.request
from typing import Any

import pytest

from ironkv.testing import Cluster, Node
from ironkv.web import command_line
from ironkv.web.replies import TruncatedString, decode
from tests.programs import ANY_REDIS
from tests.web.conftest import TOKEN, get, post

SHOWN = [
    "FLUSHALL", "SET greeting hello", "GET greeting", "GET none",
    "SET binary \"a\\x00\\xff\\n\\\"\"", "GET binary",
    "DEL list hash zset stream empty", "RPUSH list a b c d e f g h i j k", "LRANGE list 0 -1",
    "LRANGE none 0 -1", "HSET hash f v g w", "HGETALL hash", "ZADD zset 1.5 a 2 b",
    "ZRANGE zset 0 -1 WITHSCORES",
    "XADD stream 1-1 f v", "XADD stream 2-1 g w h x", "XRANGE stream - +", "INCR greeting", "NONSENSE a b",
    "GET", "COMMAND GETKEYS MSET a b c d", "TYPE list", "SCAN 0 COUNT 1000 MATCH greet*", "CLUSTER MYID x",
]  # fmt: skip


def type_in(node: Node, line: str, token: str | None = None, **more: Any) -> Any:
    """Type a line into the console of a node, and return the answer."""
    return post(node, "/api/command", token, line=line, **more).json


@pytest.mark.system
@pytest.mark.slow
def test_replies_look_as_in_redis_cli(with_token: Cluster) -> None:
    node = with_token.wait_for_leader()
    typed = "\n".join(SHOWN)
    command = [ANY_REDIS.require().program("cli"), "-p", str(node.port), "--no-raw"]
    redis_cli = subprocess.run(command, input=typed, capture_output=True, text=True, check=True, timeout=60)
    shown = [type_in(node, line, TOKEN)["reply"] for line in SHOWN]
    assert "\n".join(shown) == redis_cli.stdout.replace("\n\n", "\n").rstrip("\n")


@pytest.mark.system
def test_writes_need_a_token_and_reads_do_not(watched: Cluster) -> None:
    leader = watched.wait_for_leader()
    with leader.connect() as client:
        client.call("SET", "seen", "yes")
    for node in watched.nodes:
        assert type_in(node, "GET seen")["reply"] == '"yes"'
        assert type_in(node, "ping")["reply"] == "PONG"
        for line in (
            "SET seen no",
            "FLUSHALL",
            "CONFIG SET timeout 1",
            "EVAL_RO x 0",
            "SHUTDOWN",
            "DEBUG SLEEP 9",
        ):
            assert "needs the setting http.token" in type_in(node, line)["reply"], line
    with leader.connect() as client:
        assert client.call("GET", "seen") == b"yes"


@pytest.mark.system
def test_other_sites_cannot_send_commands(watched: Cluster) -> None:
    """A browser sends JSON to another site only if that site allows it."""
    node = watched.nodes[0]
    url = f"http://127.0.0.1:{node.settings.http_port}/api/command"
    with pytest.raises(urllib.error.HTTPError, match="415") as refusal:
        urllib.request.urlopen(urllib.request.Request(url, data=b'{"line": "PING"}'), timeout=30)
    refusal.value.close()


@pytest.mark.system
def test_any_node_runs_writes_on_the_leader(with_token: Cluster) -> None:
    leader = with_token.wait_for_leader()
    for node in with_token.nodes:
        assert type_in(node, f"SET by:{node.id} 1", TOKEN)["reply"] == "OK"
        assert type_in(node, f"INCR by:{node.id}", TOKEN)["reply"] == "(integer) 2", "it ran once"
    with leader.connect() as client:
        assert client.call("EXISTS", *(f"by:{node.id}" for node in with_token.nodes)) == 3


@pytest.mark.system
def test_selected_database_lasts(with_token: Cluster) -> None:
    node = with_token.wait_for_leader()
    assert type_in(node, "SELECT 3", TOKEN) == {"reply": "OK", "db": 3}
    assert type_in(node, "SET here 1", TOKEN, db=3) == {"reply": "OK", "db": 3}
    assert type_in(node, "EXISTS here", TOKEN, db=0)["reply"] == "(integer) 0"


@pytest.mark.system
def test_commands_of_lasting_connections_are_explained(with_token: Cluster) -> None:
    node = with_token.wait_for_leader()
    for line in ("MULTI", "SUBSCRIBE news", "MONITOR", "CLIENT REPLY OFF"):
        assert "use redis-cli" in type_in(node, line, TOKEN)["reply"], line
    assert type_in(node, 'GET "open', TOKEN)["reply"] == "Invalid argument(s)"
    assert type_in(node, "CLIENT LIST", TOKEN)["reply"].startswith("id=")
    assert "\n" in type_in(node, "INFO server", TOKEN)["reply"], "text for people is not quoted"


@pytest.mark.system
def test_blocking_command_ends_when_its_reply_arrives(with_token: Cluster) -> None:
    node = with_token.wait_for_leader()
    assert type_in(node, "BLPOP nothing 0.05", TOKEN)["reply"] == "(nil)"
    with node.connect() as client:
        assert b"console:" not in client.call("CLIENT", "LIST")  # type: ignore[operator]


@pytest.mark.system
def test_every_command_has_a_usage(watched: Cluster) -> None:
    usages = get(watched.nodes[0], "/api/commands").json
    assert usages["GET"]["syntax"] == "key"
    assert usages["CONFIG GET"]["syntax"].startswith("parameter")
    assert len(usages) > 300


def test_long_replies_are_refused_and_not_cut() -> None:
    wire = b"*4\r\n$3\r\nabc\r\n*2\r\n:12\r\n$-1\r\n+OK\r\n$0\r\n\r\n"
    assert decode(wire) == ([b"abc", [12, None], "OK", b""], True)
    for size in range(len(wire)):
        assert "too long" in command_line.printed(decode(wire[:size])), size
    assert decode(wire[:10]) == ([TruncatedString(b"ab", 3)], False)
    assert decode(wire[:19]) == ([b"abc", []], False), "the beginning of 12 is not 1"
