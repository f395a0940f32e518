"""`ironkv cluster test`: runs real commands on the cluster for a few seconds and prints a score.

The docstrings of the checks are their titles in the output.
"""

import contextlib
import itertools
import secrets
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from ironkv.admin.client.connection import Client, ErrorReply, InvalidReply
from ironkv.admin.local.cluster import NeverHappened, NodeSet, wait_for
from ironkv.admin.local.nodes import Node
from ironkv.state.slots import slot_of

TIMEOUT = 5.0


class CheckFailed(Exception):
    """An unexpected reply."""


def expect(found: object, wanted: object, what: str) -> None:
    if found != wanted:
        raise CheckFailed(f"{what}: expected {wanted!r}, got {found!r}")


@dataclass(slots=True)
class Subject:
    """Context of the checks: the cluster, a connection to its leader, and a prefix for their keys."""

    cluster: NodeSet
    leader: Node
    client: Client
    prefix: str

    def key(self, name: str) -> str:
        return self.prefix + name


def every_node_answers(on: Subject) -> None:
    """Ping every node."""
    for node in on.cluster.nodes:
        with node.connect(TIMEOUT) as client:
            expect(client.call("PING"), "PONG", node.id)


def set_and_get(on: Subject) -> None:
    """Set and get a key."""
    expect(on.client.call("SET", on.key("a"), "hello"), "OK", "SET")
    expect(on.client.call("GET", on.key("a")), b"hello", "GET")


def any_bytes(on: Subject) -> None:
    """Store keys and values of arbitrary bytes."""
    value = bytes(range(256)) + b"\r\n$5\r\n"
    key = on.prefix.encode() + b"\0\r\n\xff"
    expect(on.client.call("SET", key, value), "OK", "SET")
    expect(on.client.call("GET", key), value, "GET")


def counting(on: Subject) -> None:
    """Run INCR in a pipeline."""
    replies = on.client.pipeline([("INCR", on.key("n"))] * 100)
    expect(replies, list(range(1, 101)), "INCR")


def time_to_live(on: Subject) -> None:
    """Set and read a time to live."""
    key = on.key("ttl")
    on.client.call("SET", key, "x")
    expect(on.client.call("TTL", key), -1, "TTL before")
    expect(on.client.call("EXPIRE", key, 100), 1, "EXPIRE")
    left = on.client.call("TTL", key)
    if not isinstance(left, int) or not 90 <= left <= 100:
        raise CheckFailed(f"TTL after: expected 100, got {left!r}")


def expiry(on: Subject) -> None:
    """Wait until a key expires."""
    key = on.key("brief")
    on.client.call("SET", key, "x", "PX", 1_000)
    expect(on.client.call("EXISTS", key), 1, "EXISTS before the expiry")
    wait_for(lambda: on.client.call("EXISTS", key) == 0, "the key is gone", TIMEOUT)


def answer_of_follower(follower: Client, key: str, leader: Node) -> str:
    """Return the reply to a write of `key` that a follower's `on_follower_write` requires."""
    found = follower.call("CONFIG", "GET", "server.on_follower_write")
    mode = found[1] if isinstance(found, list) and len(found) == 2 else found
    answers = {
        b"reject": f"NOTLEADER not leader: the leader is {leader.id} at {leader.address}"
        " (with server.on_follower_write = forward, every node takes writes)",
        b"redirect": f"MOVED {slot_of(key.encode())} {leader.address}",
        b"readonly": "READONLY You can't write against a read only replica.",
        b"forward": "OK",
    }
    if not isinstance(mode, bytes) or mode not in answers:
        raise CheckFailed(f"CONFIG GET server.on_follower_write: {found!r}")
    return answers[mode]


def writes_on_followers(on: Subject) -> None:
    """Check how followers answer a write."""
    key = on.key("followers")
    refused = True
    for node in on.cluster.nodes:
        if node is not on.leader:
            with node.connect(TIMEOUT) as client:
                wanted = answer_of_follower(client, key, on.leader)
                expect(str(client.pipeline([("SET", key, "x")])[0]), wanted, node.id)
                refused = wanted != "OK"
    expect(on.client.call("EXISTS", key), 0 if refused else 1, "EXISTS")


def replicated(on: Subject) -> None:
    """Read each write back from every node."""
    for i in range(20):
        on.client.call("SET", on.key("copy"), i)
        for node in on.cluster.nodes:
            with node.connect(TIMEOUT) as client:
                expect(client.call("GET", on.key("copy")), str(i).encode(), node.id)


def same_state(on: Subject) -> None:
    """Wait until all nodes have applied the log."""
    on.cluster.wait_until_level(TIMEOUT)


def wrong_input(on: Subject) -> None:
    """Compare error messages with those of Redis."""
    key = on.key("text")
    on.client.call("SET", key, "abc")
    for command, wanted in (
        (("INCR", key), "ERR value is not an integer or out of range"),
        (("GET",), "ERR wrong number of arguments for 'get' command"),
        (("SET", key, "x", "NONSENSE"), "ERR syntax error"),
    ):
        expect(str(on.client.pipeline([command])[0]), wanted, " ".join(command))


def inline(on: Subject) -> None:
    """Send an inline command."""
    with on.leader.connect(TIMEOUT) as client:
        client.send_raw(b"PING\r\n")
        expect(client.read(), "PONG", "PING")


def resp3(on: Subject) -> None:
    """Switch to RESP3 with HELLO 3."""
    with on.leader.connect(TIMEOUT) as client:
        reply = client.call("HELLO", 3)
        expect(isinstance(reply, dict) and reply.get(b"proto"), 3, "HELLO 3")


CHECKS: tuple[Callable[[Subject], None], ...] = (
    every_node_answers,
    set_and_get,
    any_bytes,
    counting,
    time_to_live,
    expiry,
    writes_on_followers,
    replicated,
    same_state,
    wrong_input,
    inline,
    resp3,
)
ADVICE = "repeat this command with `status` in place of `test`"


def run(cluster: NodeSet, shard: str = "") -> dict[str, str]:
    """Run all checks and print one line each, then the score. Return the problem by check; empty: passed."""
    leader = cluster.leader()
    if leader is None:
        print(f"✗ there is no leader: {ADVICE}")
        print(f"score: 0 of {len(CHECKS)}")
        return {check.__name__: "there is no leader" for check in CHECKS}
    print(f"leader{shard and f' of {shard}'}: {leader.id} at {leader.address}")
    try:
        prefix = _prefix_in(leader) if shard else _prefix()
    except ErrorReply as error:
        print(f"✗ {error}: {ADVICE}")
        return {check.__name__: str(error) for check in CHECKS}
    if prefix is None:
        print("· this shard has no slots to test, so its checks are skipped")
        return {}
    problems = {}
    with _prepared(cluster, leader, prefix) as subject:
        for check in CHECKS:
            began = time.perf_counter()
            problem = problems[check.__name__] = _problem(check, subject)
            took = (time.perf_counter() - began) * 1000
            print(f"{'✅' if not problem else '❌'} {check.__doc__:<48} {took:7.1f} ms", flush=True)
            if problem:
                print(f"   {problem}")
    passed = sum(not problem for problem in problems.values())
    print(f"score: {passed} of {len(CHECKS)} ({100 * passed // len(CHECKS)} %)")
    return problems


def _problem(check: Callable[[Subject], None], on: Subject) -> str:
    try:
        check(on)
    except (CheckFailed, NeverHappened, OSError, ErrorReply, InvalidReply) as error:
        return f"{type(error).__name__}: {error}"
    return ""


def _prefix() -> str:
    return f"ironkv-quick-check:{secrets.token_hex(4)}:"


def _prefix_in(leader: Node) -> str | None:
    """Return a key prefix whose hash tag puts keys on this leader's shard; None if it owns no slots."""
    with leader.connect(TIMEOUT) as client:
        ranges: Any = client.call("CLUSTER", "SLOTS")
    for first, last, (_, port, *_), *_ in ranges:
        if port == leader.port:
            tag = next(each for each in itertools.count() if first <= slot_of(b"%d" % each) <= last)
            return f"{_prefix()}{{{tag}}}:"
    return None


@contextlib.contextmanager
def _prepared(cluster: NodeSet, leader: Node, prefix: str) -> Iterator[Subject]:
    with leader.connect(TIMEOUT) as client:
        try:
            yield Subject(cluster, leader, client, prefix)
        finally:
            with contextlib.suppress(OSError, ErrorReply, InvalidReply):
                names = ("a", "n", "ttl", "brief", "copy", "text", "followers")
                client.call("DEL", *(prefix + n for n in names), prefix.encode() + b"\0\r\n\xff")
