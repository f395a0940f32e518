"""The relay on real processes: two proxies and direct clients, through a failover and the switch."""

import contextlib
import signal
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from itertools import count, pairwise
from pathlib import Path
from urllib.parse import quote

import pytest

from ironkv.admin.client.access import Access
from ironkv.admin.client.connection import ErrorReply, InvalidReply
from ironkv.modules.migration.cli.comparison import ACCEPT
from ironkv.testing import Cluster, ShardedCluster, free_ports, wait_for
from tests.cluster.conftest import CALM
from tests.modules.archive.helpers import ironkv
from tests.modules.migration.source_server import PASSWORD as SOURCE_PASSWORD
from tests.modules.migration.source_server import running_source
from tests.modules.migration.watched_source import PASSWORD, watched_source
from tests.support.certificates import Authority
from tests.support.migration_tools import (
    SETTINGS,
    migrate,
    status,
    succeeded,
    wait_until_following,
)
from tests.support.proxy_ports import get, proxy

pytestmark = [pytest.mark.system, pytest.mark.slow]


class Writer(threading.Thread):
    """Appends rising numbers to a list of its own, and repeats none."""

    def __init__(self, name: str, port: int) -> None:
        super().__init__(name=name)
        self._access = Access(port=port, password=PASSWORD)
        self.acknowledged: dict[int, float] = {}
        """Time at which each number was acknowledged."""
        self.stopping = threading.Event()

    def run(self) -> None:
        numbers = count()
        while not self.stopping.wait(0.01):
            with contextlib.suppress(OSError, ErrorReply, InvalidReply), self._access.connect() as client:
                while not self.stopping.wait(0.005):
                    number = next(numbers)
                    client.call("RPUSH", self.name, number)
                    self.acknowledged[number] = time.monotonic()

    def wait_for_progress(self) -> None:
        before = len(self.acknowledged)
        wait_for(lambda: len(self.acknowledged) > before + 10, f"{self.name} writes", 60)


@contextlib.contextmanager
def writing(name: str, port: int) -> Iterator[Writer]:
    writer = Writer(name, port)
    writer.start()
    try:
        writer.wait_for_progress()
        yield writer
    finally:
        writer.stopping.set()
        writer.join()


def test_roll_out_first_and_switch_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("IRONKV_PASSWORD", PASSWORD)
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    ports = free_ports(2)
    with contextlib.ExitStack() as stack:
        source = stack.enter_context(watched_source(tmp_path / "redis"))
        cluster = stack.enter_context(Cluster(parent=tmp_path, settings=SETTINGS))
        words = ["--relay-to", source.url, f"127.0.0.1:{cluster.wait_for_leader().port}"]
        (running, http), (frozen, _) = (stack.enter_context(proxy("--port", each, *words)) for each in ports)
        first = source.wait_until_ready()
        with writing("before", ports[0]):
            succeeded(migrate(cluster, source.url))
            succeeded(migrate(cluster, "--abort"))
            succeeded(migrate(cluster, source.url))
        first.kill()
        primary = source.wait_for_successor(first)
        wait_until_following(cluster, primary)

        places = {"running": ports[0], "frozen": ports[1], "direct": primary.port}
        writers = [stack.enter_context(writing(name, port)) for name, port in places.items()]
        reader = stack.enter_context(Access(port=ports[1], password=PASSWORD).connect())
        assert "ironkv_proxy_relay_destination 1.0" in get(f"{http}/metrics")
        frozen.send_signal(signal.SIGSTOP)
        began = time.monotonic()
        said = succeeded(migrate(cluster, "--finish"))
        assert "their clients to this cluster" in said or "its clients to this cluster" in said
        cluster.write("SET", "after", 1)
        reader.send(["GET", "after"])
        frozen.send_signal(signal.SIGCONT)
        assert reader.read() == b"1"
        for writer in writers[:2]:
            writer.wait_for_progress()
        for writer in writers:
            writer.stopping.set()
            writer.join()

        for writer in writers:
            stored = [int(each) for each in cluster.write("LRANGE", writer.name, 0, -1)]
            # Equal, because each write that was executed has also got its reply.
            assert stored == [*writer.acknowledged], writer.name
        pause_s = max(b - a for a, b in pairwise(writers[0].acknowledged.values()) if b > began)
        running.terminate()
        log = running.communicate()[1]
        print(f"{said}{log}longest pause at the running proxy: {pause_s:.2f} s")
        assert "Traceback" not in log
        assert f"relaying to {primary.address}" in log

        (port,) = free_ports(1)
        with proxy("--port", port, *words), Access(port=port, password=PASSWORD).connect() as client:
            assert client.call("GET", "after") == b"1"


def test_a_replaced_proxy_and_a_source_that_can_only_be_paused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("IRONKV_PASSWORD", PASSWORD)
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    (port,) = free_ports(1)
    with (
        running_source(tmp_path / "redis") as source,
        source.connect() as direct,
        Cluster(1, parent=tmp_path, settings=SETTINGS) as cluster,
    ):
        direct.call("ACL", "SETUSER", "default", f">{PASSWORD}", "-config")
        url = f"redis://127.0.0.1:{source.port}"
        words = ["--port", port, "--relay-to", url, f"127.0.0.1:{cluster.wait_for_leader().port}"]
        succeeded(migrate(cluster, url))
        with proxy(*words) as (old, _), writing("numbers", port) as writer, proxy(*words, "--replace"):
            assert old.wait(30) == 0
            writer.wait_for_progress()
            assert "it pauses writes" in succeeded(migrate(cluster, "--finish", ACCEPT))
            writer.wait_for_progress()
            writer.stopping.set()
            writer.join()
        assert [int(each) for each in cluster.write("LRANGE", "numbers", 0, -1)] == [*writer.acknowledged]


def test_tls_is_verified_and_a_scan_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", SOURCE_PASSWORD)
    authority = Authority(tmp_path / "authority")
    files = authority.files("127.0.0.1")
    secure, good, bad = free_ports(3)
    keys = ["--tls-cert-file", files.certificate, "--tls-key-file", files.key, "--tls-auth-clients", "no"]
    context = ssl.create_default_context(cafile=authority.file)
    with (
        running_source(tmp_path / "redis", "--tls-port", str(secure), *map(str, keys)) as source,
        Cluster(1, parent=tmp_path, settings=CALM) as cluster,
    ):
        node = f"127.0.0.1:{cluster.wait_for_leader().port}"
        trust = ["--cacert", authority.file, "--insecure", node, "--relay-to"]
        with (
            proxy("--port", bad, *trust, f"rediss://localhost:{secure}"),
            socket.create_connection(("127.0.0.1", bad), 30) as client,
        ):
            client.sendall(b"PING\r\n")
            assert b"the certificate is not for <hidden>" in client.recv(200)
        with (
            proxy("--port", 0, "--tls-port", good, *keys, *trust, f"rediss://127.0.0.1:{secure}"),
            Access(port=good, password=SOURCE_PASSWORD, context=context).connect() as relayed,
        ):
            large = bytes(8 << 20)
            relayed.call("SET", "k", large)
            assert relayed.call("GET", "k") == large
            assert status(cluster)["migration_relays"] != "0"
            ran = migrate(cluster, "--mode", "scan", "--finish", f"redis://127.0.0.1:{source.port}")
            assert "does not work with --mode scan" in ran.err
            succeeded(migrate(cluster, f"redis://127.0.0.1:{source.port}"))
            assert "relays to another source" in migrate(cluster, "--finish").err


def test_a_stranger_cannot_keep_the_migration_from_finishing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", SOURCE_PASSWORD)
    with running_source(tmp_path / "redis") as source, Cluster(1, parent=tmp_path, settings=CALM) as cluster:
        succeeded(migrate(cluster, f"127.0.0.1:{source.port}"))
        stopping = threading.Event()

        def pose_as_proxy() -> None:
            with cluster.nodes[0].connect() as client:
                while not stopping.wait(0.1):
                    client.call("IRONKV", "RELAY", "x")

        stranger = threading.Thread(target=pose_as_proxy)
        stranger.start()
        try:
            wait_for(lambda: status(cluster)["migration_relays"] == "1", "the stranger is counted")
            assert "none at 127.0.0.1, add --ignore-relays" in migrate(cluster, "--finish").err
            assert ACCEPT in migrate(cluster, "--finish", "--ignore-relays").err, "other checks remain"
            succeeded(migrate(cluster, "--finish", "--ignore-relays", ACCEPT))
        finally:
            stopping.set()
            stranger.join()


def test_a_cluster_with_one_shard_keeps_the_relay(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", SOURCE_PASSWORD)
    with running_source(tmp_path / "redis") as source, ShardedCluster(1, 1, parent=tmp_path) as cluster:
        node = cluster.nodes[0]
        address = f"127.0.0.1:{source.port}"
        succeeded(ironkv("migrate", "-p", node.port, address))
        with node.connect() as client:
            assert client.call("IRONKV", "RELAY", address) == [b"following", 900, b""]


def test_a_redis_cluster_and_a_login_are_refused(tmp_path: Path) -> None:
    with running_source(
        tmp_path / "redis", "--cluster-enabled", "yes", "--cluster-port", str(free_ports(1)[0])
    ) as source:
        with Cluster(1, parent=tmp_path, settings=CALM) as cluster:
            node = f"127.0.0.1:{cluster.wait_for_leader().port}"
            with proxy("--port", *free_ports(1), "--relay-to", f"127.0.0.1:{source.port}", node):
                wait_for(lambda: status(cluster)["migration_relays"] == "1", "the proxy relays")
                ran = migrate(cluster, f"redis://:{quote(SOURCE_PASSWORD)}@127.0.0.1:{source.port}")
                assert "does not work with a Redis Cluster" in ran.err
        with source.connect() as client:
            client.call("CONFIG", "SET", "requirepass", "")
        ran = ironkv("proxy", "--relay-to", f"127.0.0.1:{source.port}", "127.0.0.1:1")
        assert "Redis Cluster" in ran.err
    assert "no login" in ironkv("proxy", "--relay-to", "redis://:secret@127.0.0.1:1", "127.0.0.1:1").err
