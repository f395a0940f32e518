"""Pub/sub compared with a real redis-server: after each command, the bytes that every client receives."""

import random
from typing import Any

import pytest

from tests.state.commands.oracle import Oracle
from tests.state.commands.wire import meaning
from tests.support.pubsub_beside_redis import CLIENTS, Ours, Theirs, _replies
from tests.support.virtual_cluster import Cluster, Maker

STEPS = 250


@pytest.fixture
def cluster(make_cluster: Maker) -> Cluster:
    cluster = make_cluster(size=1).boot()
    cluster.elect()
    return cluster


def _comparable(words: list[bytes], data: bytes) -> Any:
    """Return all replies, without their order where Redis has that of a hash table.

    This concerns the patterns that match one message, and UNSUBSCRIBE without names.
    """
    name = words[0].upper()
    replies = _replies(data)
    if (
        name == b"PUBSUB"
        and len(replies) == 1
        and words[-1 if len(words) == 1 else 1].upper().endswith(b"CHANNELS")
    ):
        found = meaning(replies[0])
        return sorted(found) if isinstance(found, list) else found
    if name.endswith(b"UNSUBSCRIBE") and len(words) == 1:
        found = [meaning(reply) for reply in replies]
        if all(isinstance(each, list) for each in found):
            return sorted(str(each[1]) for each in found), [(each[0], each[2]) for each in found]
    return [b"pmessage" in each or each for each in replies], sorted(replies)


NAMES = [b"a", b"b", b"ab", b"", b"a*", b"\xff\r\n", b"news.1", b"news.2"]
PATTERNS = [b"*", b"a*", b"?", b"[ab]", b"news.*", b"", b"a\\*", b"*b", b"[^a]", b"a", b"\xff*"]


def _command(chance: random.Random) -> list[bytes]:
    def some(names: list[bytes], minimum: int = 1) -> list[bytes]:
        return [chance.choice(names) for _ in range(chance.randint(minimum, 3))]

    message = chance.choice([b"", b"m", b"x" * 40, b"\r\n+OK\r\n"])
    kind = chance.choices(
        ["sub", "psub", "ssub", "unsub", "punsub", "sunsub", "publish", "spublish", "look", "other"],
        [10, 8, 5, 8, 6, 4, 25, 6, 8, 14],
    )[0]
    match kind:
        case "sub":
            return [chance.choice([b"SUBSCRIBE", b"subscribe"]), *some(NAMES)]
        case "psub":
            return [b"PSUBSCRIBE", *some(PATTERNS)]
        case "ssub":
            return [b"SSUBSCRIBE", *some(NAMES)]
        case "unsub":
            return [b"UNSUBSCRIBE", *some(NAMES, 0)]
        case "punsub":
            return [b"PUNSUBSCRIBE", *some(PATTERNS, 0)]
        case "sunsub":
            return [b"SUNSUBSCRIBE", *some(NAMES, 0)]
        case "publish":
            return [b"PUBLISH", chance.choice(NAMES), message]
        case "spublish":
            return [b"SPUBLISH", chance.choice(NAMES), message]
        case "look":
            return chance.choice(
                [
                    [b"PUBSUB", b"CHANNELS"], [b"PUBSUB", b"CHANNELS", chance.choice(PATTERNS)],
                    [b"PUBSUB", b"NUMSUB", *some(NAMES, 0)], [b"PUBSUB", b"NUMPAT"],
                    [b"PUBSUB", b"SHARDCHANNELS"], [b"PUBSUB", b"shardchannels", chance.choice(PATTERNS)],
                    [b"PUBSUB", b"SHARDNUMSUB", *some(NAMES, 0)], [b"PUBSUB"], [b"PUBSUB", b"nosuch"],
                    [b"PUBSUB", b"channels", b"a", b"b"], [b"PUBSUB", b"NUMPAT", b"a"],
                ]
            )  # fmt: skip
    return chance.choice(
        [
            [b"PING"], [b"PING", b"x"], [b"PING", b"x", b"y"], [b"RESET"], [b"CLIENT", b"REPLY", b"OFF"],
            [b"CLIENT", b"REPLY", b"ON"], [b"CLIENT", b"REPLY", b"SKIP"], [b"MULTI"], [b"EXEC"], [b"DISCARD"],
            [b"SET", b"k", b"1"], [b"GET", b"k"], [b"SELECT", b"3"], [b"PUBLISH", b"a"], [b"SUBSCRIBE"],
            [b"CLIENT", b"GETNAME"], [b"ECHO", b"e"], [b"nosuch", b"x"], [b"EXEC"],
            [b"CONFIG", b"GET", b"nosuch"],
        ]
    )  # fmt: skip


@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(12))
def test_random_commands_of_several_clients(cluster: Cluster, oracle: Oracle, seed: int) -> None:
    chance = random.Random(seed)
    ours = Ours(cluster)
    theirs = Theirs(oracle)
    done: list[Any] = []
    queueing: set[int] = set()
    try:
        for side in (ours, theirs):
            side.step(0, [b"HELLO", b"3"])
        for _ in range(STEPS):
            who = chance.randrange(CLIENTS)
            words = _command(chance)
            if chance.random() < 0.03 and who not in queueing:
                words = [b"HELLO", chance.choice([b"2", b"3"])]
            if who in queueing and words[:2] == [b"CLIENT", b"REPLY"]:
                continue  # with replies off in EXEC, Redis sends only the header of an array
            if words[0] == b"MULTI":
                queueing.add(who)
            elif words[0] in (b"EXEC", b"DISCARD", b"RESET"):
                queueing.discard(who)
            done.append((who, words))
            mine, expected = ours.step(who, words), theirs.step(who, words)
            if words[0] == b"HELLO" and not expected[who].startswith((b"-", b"+QUEUED")):
                continue
            for place, (one, other) in enumerate(zip(mine, expected, strict=True)):
                context = f"client {place}, after {done[-25:]}\n Redis  {other!r}\n IronKV {one!r}"
                assert _comparable(words, one) == _comparable(words, other), context
    finally:
        theirs.close()
