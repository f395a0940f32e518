"""Lua scripts and function libraries on virtual nodes."""

from typing import Any, Final

from ironkv.admin.client.connection import encode
from ironkv.state.keyspace import slot_codec
from tests.support.virtual_cluster import Client, Cluster

LONG = "for i = 1, 60 do string.match(string.rep(':', 500), '.*:') end "
"""Prefix that makes a script run in a thread. Each such match polls, which advances the clock by 2 ms."""
LONG_SCRIPT: Final = (
    "EVAL for--[[]]i=1,3e6--[[]]do--[[]]end;return(redis.call('rpush',KEYS[1],'work')) 1 steps"
)


def send_script(client: Client, text: str, *keys: str, command: str = "EVAL") -> None:
    client.raw(encode([command, text, str(len(keys)), *keys]))


def run(client: Client, text: str, *keys: str, command: str = "EVAL") -> Any:
    """Send a script, settle the cluster, and return the reply, or None if there is none yet."""
    send_script(client, text, *keys, command=command)
    client.node.cluster.settle()
    (reply,) = client.take() or [None]
    return reply


def all_equal(cluster: Cluster) -> bool:
    cluster.advance(200)
    assert not any(node.state_machine.failed_effects for node in cluster.nodes.values())
    return len({slot_codec.digest_of_keyspace(node.keyspace) for node in cluster.nodes.values()}) == 1


def ask(client: Client, *words: str) -> Any:
    """Send one request, whose words may contain spaces, and return the reply."""
    client.raw(encode(words))
    client.node.cluster.settle()
    return client.take()[-1]


def library(name: str, size: int) -> bytes:
    """Return the text of a library with this many bytes, and one function of the same name."""
    text = f"#!lua name={name}\nredis.register_function('{name}', function() return {size} end) --"
    return text.encode().ljust(size, b"x")
