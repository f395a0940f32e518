"""Relayed connections on real processes: the replies of a real Redis, and libraries that retry."""

import contextlib
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import redis

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import InvalidReply, info
from ironkv.proxy.cluster.link import encode
from ironkv.testing import Cluster, free_ports, wait_for
from tests.cluster.conftest import CALM
from tests.modules.migration.source_server import PASSWORD, SourceServer, running_source
from tests.programs import NODE, ROOT
from tests.support.migration_tools import migrate, succeeded
from tests.support.proxy_ports import proxy

pytestmark = [pytest.mark.system, pytest.mark.slow]

CONVERSATIONS = (
    "SUBSCRIBE a b a, PSUBSCRIBE p*, GET k, PING, UNSUBSCRIBE, UNSUBSCRIBE, SUBSCRIBE, PUNSUBSCRIBE, GET k",
    "SSUBSCRIBE a, SUBSCRIBE b, SUNSUBSCRIBE x y, RESET, GET k",
    "RPUSH l message a b, LRANGE l 0 -1, BLPOP l 0, BLPOP none 0.01, BLPOP l x, DEL l",
    "CLIENT REPLY OFF, SET n 1, CLIENT REPLY ON, CLIENT REPLY SKIP, INCR n, INCR n",
    "MULTI, BLPOP none 0, SELECT 1, EXEC, MULTI, NONSENSE, EXEC",
    "XREAD BLOCK 0 STREAMS n $, XREAD BLOCK 5 STREAMS none $, BLMPOP 0.01 1 none LEFT",
    "SETRANGE big 3000000 x, GET big, DEL big",
)


class Setup(NamedTuple):
    source: SourceServer
    cluster: Cluster
    port: int
    process: subprocess.Popen[str]
    words: list[object]
    """Command line of the proxy."""


@pytest.fixture
def relayed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Setup]:
    monkeypatch.setenv("IRONKV_PASSWORD", PASSWORD)
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    with (
        running_source(tmp_path / "redis") as source,
        Cluster(1, parent=tmp_path, settings=CALM | {"server": {"requirepass": PASSWORD}}) as cluster,
    ):
        (port,) = free_ports(1)
        url = f"redis://127.0.0.1:{source.port}"
        words = ["--port", port, "--relay-to", url, f"127.0.0.1:{cluster.wait_for_leader().port}"]
        succeeded(migrate(cluster, url))
        with proxy(*words) as (process, _):
            yield Setup(source, cluster, port, process, words)


def converse(port: int, proto: bytes, conversation: str) -> bytes:
    """Return all bytes of the replies to a pipeline."""
    login = [[b"HELLO", proto, b"AUTH", b"default", PASSWORD.encode()], [b"ECHO", b"logged in"]]
    with socket.create_connection(("127.0.0.1", port), 30) as client, client.makefile("rb") as replies:
        client.sendall(encode([*login, *map(bytes.split, conversation.encode().split(b",")), [b"QUIT"]]))
        return replies.read().split(b"logged in")[1]


def test_replies_are_counted_as_redis_sends_them(relayed: Setup) -> None:
    for conversation in CONVERSATIONS:
        for proto in (b"2", b"3"):
            expected = converse(relayed.source.port, proto, conversation)
            assert converse(relayed.port, proto, conversation) == expected, conversation

    access = Access(port=relayed.port, password=PASSWORD)
    with relayed.source.connect() as direct, access.connect() as reader, access.connect() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        direct.call("PUBLISH", "news", "first")
        assert subscriber.read() == [b"message", b"news", b"first"]
        direct.call("XADD", "s", "1-1", "f", "old")
        reader.send(["XREAD", "BLOCK", 0, "STREAMS", "s", "$"])
        wait_for(lambda: info(direct.call("INFO"))["blocked_clients"] == "1", "the reader waits")
        succeeded(migrate(relayed.cluster, "--finish"))
        relayed.cluster.write("XADD", "s", "2-1", "f", "new")
        assert reader.read() == [[b"s", [[b"2-1", [b"f", b"new"]]]]]
        with pytest.raises((ConnectionError, InvalidReply)):
            subscriber.read()


def test_scans_and_known_scripts_outlast_the_switch(relayed: Setup) -> None:
    text = "return 1"
    with relayed.source.connect() as direct:
        digest = direct.call("SCRIPT", "LOAD", text)
    client: Any = redis.Redis("127.0.0.1", relayed.port, password=PASSWORD, socket_timeout=15)
    with client:
        elements = {f"element {number}": 1 for number in range(1_000)}
        client.mset(elements)
        client.sadd("set", *elements)
        client.hset("hash", mapping=elements)
        client.zadd("zset", elements)

        def scan_in_transactions():
            cursor = None
            while cursor != 0:
                _, (cursor, members) = (
                    client.pipeline().scard("set").sscan("set", cursor or 0, count=50).execute()
                )
                yield from members

        def scans() -> Iterator[Iterator[object]]:
            yield scan_in_transactions()
            yield client.scan_iter("element *", count=50)
            yield client.sscan_iter("set", count=50)
            yield client.hscan_iter("hash", count=50)
            yield client.zscan_iter("zset", count=50)

        assert [len({*scan}) for scan in scans()] == 5 * [1_000], "the source takes the marked cursors"
        begun = [({*islice(scan, 400)}, scan) for scan in scans()]
        assert client.register_script(text)(client=client.pipeline()).execute() == [1]
        assert client.script_exists(digest) == [True]
        succeeded(migrate(relayed.cluster, "--finish"))
        client.set("moved", 1)
        assert [len({*first, *rest}) for first, rest in begun] == 5 * [1_000]
        assert client.evalsha(digest, 0) == 1


def count(port: int, kind: str, stopping: threading.Event) -> None:
    """Send pipelines without MULTI, and check that each increment happens once."""
    key = f"redis-py {kind}"
    size = 50 if kind == "long" else 1
    expected = 1
    with redis.Redis("127.0.0.1", port, db=2, password=PASSWORD, socket_timeout=15) as client:
        while not stopping.wait(0.05):
            pipeline: Any = client.pipeline(transaction=False)
            for _ in range(size):
                pipeline.incr(key)
                if kind == "long":  # 1 MB of writes would keep the cluster too far behind for the switch
                    pipeline.get("x" * 20_000)
            if kind == "blocked":
                pipeline.blpop("nothing", 5)
            values = [each for each in pipeline.execute() if each is not None]
            assert values == [*range(expected, expected + size)], kind
            expected += size
        assert client.incr(key) == expected


@pytest.mark.parametrize("change", ["switch", pytest.param("replacement", marks=pytest.mark.nightly)])
def test_each_increment_happens_once(relayed: Setup, change: str) -> None:
    program = [NODE.require(), str(ROOT / "tests/clients/node/relayed.mjs"), str(relayed.port), PASSWORD]
    stopping = threading.Event()
    with contextlib.ExitStack() as stack:
        ioredis = stack.enter_context(subprocess.Popen(program, stdin=subprocess.PIPE))
        stack.callback(ioredis.kill)
        pool = stack.enter_context(ThreadPoolExecutor())
        stack.callback(stopping.set)
        counters = [pool.submit(count, relayed.port, kind, stopping) for kind in ("blocked", "long")]
        direct = stack.enter_context(relayed.source.connect())
        direct.call("SELECT", 2)
        wait_for(lambda: direct.call("DBSIZE") == 5, "all clients count", 60)
        if change == "switch":
            succeeded(migrate(relayed.cluster, "--finish"))
        else:
            stack.enter_context(proxy(*relayed.words, "--replace"))
            assert relayed.process.wait(30) == 0
        stopping.set()
        ioredis.communicate(timeout=60)
        for counter in counters:
            counter.result()
        assert ioredis.returncode == 0
