"""Keys and writers at the source of a migration, and the comparison of both servers afterwards."""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import Any, Final

import hiredis

from ironkv.admin.client.connection import Argument, Client, ErrorReply, encode, info
from ironkv.testing import TIMEOUT, Cluster, Node, wait_for
from tests.modules.migration.source_server import SourceServer

Command = list[Argument]

BATCH: Final = 50
"""Writes that a writer sends at once."""
CHUNK: Final = 2_000
"""Keys that are written or compared at once."""
VOLATILE_S: Final = 2
"""Maximum seconds until a key of `Load` expires."""
READS: Final[dict[str, list[Command]]] = {
    "string": [["GET"]], "list": [["LRANGE", 0, -1]], "hash": [["HGETALL"]], "set": [["SMEMBERS"]],
    "zset": [["ZRANGE", 0, -1, "WITHSCORES"]],
    "stream": [["XRANGE", "-", "+"], ["XINFO", "GROUPS"]],
}  # fmt: skip


_CREATE: Final[tuple[Callable[[str, int], Command], ...]] = (
    lambda key, n: ["SET", key, f"value {n}"],
    lambda key, n: ["SET", key, n],
    lambda key, n: ["HSET", key, "name", f"user {n}", "visits", n, "score", n / 8],
    lambda key, n: ["RPUSH", key, *range(n, n + n % 9 + 1)],
    lambda key, n: ["SADD", key, *range(n, n + 5)],
    lambda key, n: ["SADD", key, "a", "b", f"member {n}"],
    lambda key, n: ["ZADD", key, n, "a", n / 8, "b", -1, "c"],
    lambda key, n: ["XADD", key, f"{n}-1", "n", n],
    lambda key, n: ["PFADD", key, n, n + 1],
    lambda key, n: ["GEOADD", key, n % 180, n % 85, "place"],
)  # fmt: skip
"""Commands that create a key, by kind."""
_CHANGE: Final[tuple[Callable[[str, int], Command], ...]] = (
    lambda key, n: ["APPEND", key, n % 7],
    lambda key, n: ["INCRBY", key, 3],
    lambda key, n: ["HINCRBY", key, "visits", 1],
    lambda key, n: ["RPUSH", key, n],
    lambda key, n: ["SPOP", key],
    lambda key, n: ["DEL", key],
    lambda key, n: ["ZINCRBY", key, "0.1", "b"],
    lambda key, n: ["XADD", key, "*", "n", n],
    lambda key, n: ["EXPIRE", key, 90_000],
    lambda key, n: ["PERSIST", key],
)
"""Commands that change a key of the same kind. Most have another result if they run twice, or not at all."""


def _command(commands: Sequence[Callable[[str, int], Command]], n: int) -> Command:
    """Return the command for key `n`. Half of the keys are plain strings."""
    kind = n // 2 % len(commands) if n % 2 else n // 2 % 2
    return commands[kind](f"key {n}", n)


def fill(source: SourceServer, keys: int, soon_s: int) -> float:
    """Write keys of all types. A third has a deadline, and a tenth of these expires within `soon_s` seconds.

    Return the monotonic time at which the last of these has expired.
    """
    with source.connect() as client:
        for first in range(0, keys, CHUNK):
            numbers = range(first, min(first + CHUNK, keys))
            commands = [_command(_CREATE, n) for n in numbers]
            commands += [
                ["EXPIRE", f"key {n}", 1 + n % soon_s if n % 10 == n // 10 % 10 else 86_400 + n]
                for n in numbers
                if n % 3 == 0
            ]
            _ask(client, commands)
            _ask(client, [["XGROUP", "CREATE", f"key {n}", "group", 0] for n in numbers if n % 100 == 15])
        client.call("SADD", "pool", *range(20_000))
        client.call("XGROUP", "CREATE", "stream", "group", 0, "MKSTREAM")
        client.call("SELECT", 7)
        client.call("SET", "elsewhere", "x", "EX", 100_000)
        code = "#!lua name=lib\nredis.register_function('f', function() return 7 end)"
        client.call("FUNCTION", "LOAD", code)
    return time.monotonic() + soon_s + 1


def wait_until_replaceable(cluster: Cluster, timeout_s: float = TIMEOUT) -> Node:
    """Wait until all nodes have what the leader has now, so that it may die. Return the leader."""
    leader = cluster.wait_for_leader(timeout_s)
    seen = leader.facts()
    commit = seen.commit if seen else 0

    def caught_up() -> bool:
        return all(
            facts and not facts.recovering and facts.applied >= commit for facts in cluster.facts().values()
        )

    wait_for(caught_up, "all nodes have the entries of the leader", timeout_s)
    return leader


class Load:
    """Writer at the source. Once the source refuses a write, it continues at the cluster."""

    def __init__(self, source: SourceServer, cluster: Cluster, keys: int, rate: int = 5_000) -> None:
        self._source = source
        self._cluster = cluster
        self._keys = keys
        self._rate = rate
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self.counter = 0
        """Value of the key `counter` in the newest reply of the source."""
        self.writes = 0
        self.error = ""
        self.began = time.monotonic()
        self.switch_s = 0.0
        """Seconds from the last write that the source accepted to the first one that the cluster accepted."""

    @property
    def rate(self) -> float:
        """Writes per second until now."""
        return self.writes / (time.monotonic() - self.began)

    def __enter__(self) -> Load:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _write(self) -> None:
        due = self.began = accepted = time.monotonic()
        with self._source.connect() as client:
            for number in count():
                if self._over.is_set():
                    return
                replies = client.pipeline([["MULTI"], ["INCR", "counter"], ["EXEC"], *self._batch(number)])
                if isinstance(replies[2], list):
                    self.counter = int(replies[2][0])  # type: ignore[arg-type]
                if refused := [reply for reply in replies if isinstance(reply, ErrorReply)]:
                    break
                accepted = time.monotonic()
                self.writes += BATCH
                due = max(due + BATCH / self._rate, accepted - 1.0)  # a pause is not made up for
                time.sleep(max(0.0, due - accepted))
        wait_for(self._has_moved, "the cluster accepts writes", pause=0.001)
        self.switch_s = time.monotonic() - accepted
        self.error = str(refused[0])

    def _has_moved(self) -> bool:
        """Write to the cluster. For some milliseconds, neither server accepts writes."""
        try:
            return self._cluster.write("SET", "mine", 1) == "OK"
        except ErrorReply as error:
            if error.code != "READONLY":
                raise
            return False

    def _batch(self, number: int) -> list[Command]:
        batch: list[Command] = [
            ["RPUSH", f"list {number % 50}", number], ["HINCRBY", "hash", number % 100, 1],
            ["ZINCRBY", "zset", "0.1", number % 100], ["XADD", "stream", "MAXLEN", 1000, "*", "n", number],
            ["SET", f"volatile {number}", number, "PX", 1 + number % (1_000 * VOLATILE_S)], ["SPOP", "pool"],
            ["XREADGROUP", "GROUP", "group", f"consumer {number % 3}", "COUNT", 1, "STREAMS", "stream", ">"],
        ]  # fmt: skip
        others = range(BATCH - len(batch) - 1)
        return batch + [_command(_CHANGE, (number * 7_919 + n * 104_729) % self._keys) for n in others]


def differences(theirs: Client, ours: Client) -> Iterator[str]:
    """Compare all keys by type, value and deadline. The servers must have no key that expires soon."""
    for database in range(16):
        cursor: Any = 0
        theirs.call("SELECT", database)
        ours.call("SELECT", database)
        while cursor != b"0":
            reply: Any = theirs.call("SCAN", cursor, "COUNT", CHUNK)
            cursor, keys = reply
            expected = _contents(theirs, keys)
            found = _contents(ours, keys)
            for key, one, other in zip(keys, expected, found, strict=True):
                if one != other:
                    yield f"{key!r} in database {database}: {str(one)[:300]} became {str(other)[:300]}"
    theirs.call("SELECT", 0)
    ours.call("SELECT", 0)
    sizes = [
        {name: value.partition(",")[0] for name, value in info(client.call("INFO", "keyspace")).items()}
        for client in (theirs, ours)
    ]
    if sizes[0] != sizes[1]:
        yield f"the numbers of keys differ: {sizes}"


def _contents(client: Client, keys: Sequence[bytes]) -> list[Any]:
    """Return the type, the deadline and the value of each key."""
    heads = _ask(client, [[name, key] for key in keys for name in ("TYPE", "PEXPIRETIME")])
    kinds = [kind.decode() for kind in heads[::2]]
    values = iter(
        _ask(
            client,
            [
                [*words[:place], key, *words[place:]]
                for key, kind in zip(keys, kinds, strict=True)
                for words in READS.get(kind, [])
                for place in [1 + (words[0] == "XINFO")]
            ],
        )
    )
    return [
        (kind, deadline, [_plain(kind, next(values)) for _ in READS.get(kind, [])])
        for kind, deadline in zip(kinds, heads[1::2], strict=True)
    ]


def _plain(kind: str, value: Any) -> Any:
    """Return a value without the order of a set, and without Redis 7.0's way to write 0.2.

    A consumer group has no `entries-read` and `lag`, because Redis does not replicate them.
    """
    if kind == "hash":
        return dict(zip(value[::2], value[1::2], strict=True))
    if kind == "zset":
        return list(zip(value[::2], map(float, value[1::2]), strict=True))
    if kind == "stream":
        return [each[:8] for each in value]
    return sorted(value) if kind == "set" else value


def _ask(client: Client, commands: Sequence[Sequence[Argument]]) -> list[Any]:
    """Run many commands, and return their replies. Much faster than `Client.pipeline`."""
    client.send_raw(b"".join(map(encode, commands)))
    reader = hiredis.Reader()
    replies: list[Any] = []
    while len(replies) < len(commands):
        reader.feed(client.socket.recv(1 << 20))
        while (reply := reader.gets()) is not False:
            if isinstance(reply, hiredis.ReplyError):
                raise AssertionError(f"{commands[len(replies)]}: {reply}")
            replies.append(reply)
    return replies
