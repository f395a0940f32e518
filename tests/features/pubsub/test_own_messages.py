"""Messages published by a client's own commands: sent after the reply, as in Redis since 7.2."""

import pytest

from ironkv.admin.client.connection import encode
from tests.support.virtual_cluster import Client, Maker, VirtualNode

SCRIPT = "redis.call('publish', 'c', 'one') redis.call('publish', 'c', 'two') return 'done'"


@pytest.fixture
def leader(make_cluster: Maker) -> VirtualNode:
    return make_cluster().boot().elect()


def told(client: Client, *requests: list[str]) -> bytes:
    before = len(client.transport.sent)
    client.raw(b"".join(map(encode, requests)))
    client.node.cluster.settle()
    return bytes(client.transport.sent[before:])


@pytest.mark.parametrize("command", [["EVAL", SCRIPT, "0"], ["EVAL", SCRIPT, "1", "k"]])
def test_messages_of_a_script_follow_its_reply(leader: VirtualNode, command: list[str]) -> None:
    client = leader.client()
    told(client, ["HELLO", "3"], ["SUBSCRIBE", "c"])
    message = b">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$3\r\n%b\r\n"
    messages = message % b"one" + message % b"two"
    assert told(client, command) == b"$4\r\ndone\r\n" + messages
    assert told(client, ["MULTI"], command, ["EXEC"]).endswith(b"*1\r\n$4\r\ndone\r\n" + messages)


def test_keyspace_events_follow_the_reply(leader: VirtualNode) -> None:
    client = leader.client()
    other = leader.client()
    told(client, ["CONFIG", "SET", "notify-keyspace-events", "KEA"], ["HELLO", "3"])
    told(client, ["SUBSCRIBE", "__keyevent@0__:set"])
    event = b">3\r\n$7\r\nmessage\r\n$18\r\n__keyevent@0__:set\r\n$1\r\nk\r\n"
    assert told(client, ["SET", "k", "1"]) == b"+OK\r\n" + event
    before = len(client.transport.sent)
    told(other, ["SET", "k", "2"])
    assert client.transport.sent[before:] == event, "another's does not wait"


def test_messages_keep_their_order(leader: VirtualNode) -> None:
    """Later messages of the same loop iteration do not overtake a message that waits for a reply."""
    client = leader.client()
    other = leader.client()
    told(client, ["HELLO", "3"], ["SUBSCRIBE", "c"])
    before = len(client.transport.sent)
    client.raw(encode(["SET", "k", "1"]))
    other.raw(encode(["SET", "x", "1"]) + encode(["EVAL", SCRIPT, "0"]) + encode(["PUBLISH", "c", "three"]))
    leader.cluster.settle()
    heard = bytes(client.transport.sent[before:])
    assert heard.startswith(b"+OK\r\n")
    assert [heard.find(word) for word in (b"one", b"two", b"three")] == sorted(
        heard.find(word) for word in (b"one", b"two", b"three")
    )
    assert b"three" in heard
