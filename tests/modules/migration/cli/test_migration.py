"""Migration from a real redis-server under load, while the leader of the cluster is killed."""

import resource
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ironkv import exit_status
from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.cli.__main__ import main
from ironkv.modules.migration.cli.migrate import LEADER_S
from ironkv.modules.migration.state.migration import READ_ONLY
from ironkv.testing import Cluster, free_ports, wait_for
from tests.cluster.conftest import CALM
from tests.modules.migration.source_server import PASSWORD, SourceServer, running_source
from tests.modules.migration.workload import Load, fill, wait_until_replaceable
from tests.profiles import scaled
from tests.support.certificates import Authority
from tests.support.migration_tools import SOON_S, check_equality, ctl

pytestmark = pytest.mark.system

KEYS = 30_000
"""Keys before the load begins. The transfer takes long enough to kill a leader in its middle."""
RATE = scaled(5_000, in_ci=500)
"""Writes per second at the source."""


@pytest.fixture
def source(tmp_path: Path) -> Iterator[SourceServer]:
    with running_source(tmp_path / "redis") as running:
        yield running


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    secret = {"cluster": {"secret": "the secret of the cluster"}}
    with Cluster(parent=tmp_path, settings=CALM | secret) as running:
        yield running


def state(cluster: Cluster) -> dict[str, str]:
    with cluster.wait_for_leader().connect() as client:
        return info(client.call("INFO", "migration"))


def follows(cluster: Cluster) -> Callable[[], bool]:
    def is_up() -> bool:
        seen = state(cluster)
        assert seen["migration_state"] != "stopped", seen
        return seen["migration_state"] == "following" and seen.get("migration_link") == "up"

    return is_up


@pytest.mark.nightly
def test_nothing_is_lost_or_doubled_when_leaders_die(
    cluster: Cluster, source: SourceServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    expired_at = fill(source, KEYS, SOON_S)
    address = f"redis://127.0.0.1:{source.port}"
    with Load(source, cluster, KEYS, RATE) as load:
        leader = cluster.wait_for_leader()
        cluster.write("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", PASSWORD)
        with leader.connect() as client:
            wait_for(lambda: has_keys(client), "the transfer runs", pause=0.0)
        leader.kill()
        wait_for(follows(cluster), "the next leader has all keys")
        leader.start()
        wait_until_replaceable(cluster).kill()
        wait_for(follows(cluster), "the third leader follows")
        with source.connect() as client:
            seen = info(client.call("INFO", "stats"))
        assert seen["sync_full"] == "2", "the second leader needs a new transfer, the third one does not"
        with pytest.raises(ErrorReply, match="READONLY"):
            cluster.write("SET", "a", "1")
        assert ctl(cluster, address, "--finish") == 0
        wait_for(lambda: load.error, "the source refuses writes")
        assert "NOREPLICAS" in load.error
    assert load.writes > RATE
    check_equality(source, cluster, load, expired_at)
    with source.connect() as theirs:
        assert ctl(cluster, "--release-source", "--force", address) == 0
        assert theirs.call("SET", "a", 1) == "OK"
        assert theirs.call("CONFIG", "GET", "min-replicas-to-write") == [b"min-replicas-to-write", b"0"]


def has_keys(client: Client) -> bool:
    return int(info(client.call("INFO", "migration"))["migration_keys"]) > 0


def test_the_tool_begins_aborts_and_refuses(
    cluster: Cluster, source: SourceServer, capfd: pytest.CaptureFixture[str]
) -> None:
    address = f"redis://default:{PASSWORD.replace(' ', '%20')}@127.0.0.1:{source.port}"
    with source.connect() as client:
        client.call("SET", "a", 1)
    cluster.write("SET", "mine", 1)
    assert ctl(cluster, address) == 1
    assert "the cluster is in use: database 0 has keys" in capfd.readouterr().err
    cluster.write("FLUSHALL")
    assert ctl(cluster, address) == 0
    assert "1 key is copied" in capfd.readouterr().out
    assert cluster.write("GET", "a") == b"1"
    with source.connect() as client:
        client.call("SET", "b", 1)
        assert client.call("WAIT", 1, 5_000) == 1
        assert cluster.write("GET", "b") == b"1"
        client.call("CLIENT", "KILL", "TYPE", "replica")
        client.call("INCR", "b")
        wait_for(lambda: cluster.write("GET", "b") == b"2", "the stream continues")
        seen = info(client.call("INFO", "stats"))
        assert (seen["sync_full"], seen["sync_partial_ok"]) == ("1", "1")
    with cluster.connect_to_leader() as client:
        for line in ("BLPOP nothing 0", "EVAL return(redis.call('incr','b')) 0", "LPUSH list 1"):
            assert READ_ONLY in str(client.pipeline([line.split()])[0])
        assert READ_ONLY in str(client.pipeline([["MULTI"], ["INCR", "b"], ["EXEC"]])[-1])
    assert cluster.write("GET", "b") == b"2"
    assert ctl(cluster, "--abort") == 0
    assert cluster.write("DBSIZE") == 0
    assert ctl(cluster, "--abort") == 1
    assert ctl(cluster, "--finish") == 1
    files = [path for node in cluster.nodes for path in node.directory.rglob("*") if path.is_file()]
    assert files
    assert not [path for path in files if PASSWORD.encode() in path.read_bytes()]


def test_the_tool_names_a_wrong_address_at_once(
    cluster: Cluster,
    source: SourceServer,
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    address = f"redis://127.0.0.1:{source.port}"
    assert main(["--port", str(source.port), "-a", PASSWORD, "migrate", address]) == 1
    assert "this server is Redis, not an IronKV node" in capfd.readouterr().err
    (free,) = free_ports(1)
    began = time.monotonic()
    assert main(["--port", str(free), "migrate", address]) == exit_status.UNAVAILABLE
    assert time.monotonic() - began < LEADER_S / 2
    monkeypatch.delenv("IRONKV_SOURCE_PASSWORD")
    assert ctl(cluster, f"redis://{cluster.nodes[0].address}") == 1
    assert "the source is an IronKV node" in capfd.readouterr().err


@pytest.mark.slow
def test_a_source_with_tls_refuses_writes_after_a_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    authority = Authority(tmp_path / "authority")
    files = authority.files("localhost")
    (port,) = free_ports(1)
    options = {
        "tls-port": str(port), "tls-cert-file": files.certificate, "tls-key-file": files.key,
        "tls-auth-clients": "no",
    }  # fmt: skip
    address = f"rediss://localhost:{port}"
    trust = {"tls": {"ca_cert_file": authority.file}}
    with (
        running_source(
            tmp_path / "redis", *(word for name, value in options.items() for word in (f"--{name}", value))
        ) as source,
        Cluster(parent=tmp_path, settings=CALM | trust) as cluster,
    ):
        with source.connect() as client:
            client.pipeline([["SET", f"key {n}", "x" * 1_000] for n in range(5_000)])
            assert ctl(cluster, "--cacert", authority.file, address) == 0
            assert "without cluster.secret, the nodes will store" in capfd.readouterr().out
            client.call("CLIENT", "KILL", "TYPE", "replica")
            client.pipeline([["SET", f"key {n}", "y" * 1_000] for n in range(5_000)])
        assert ctl(cluster, "--cacert", authority.file, "--finish") == 0
        assert "restart" not in capfd.readouterr().out
        assert cluster.write("GET", "key 4999") == b"y" * 1_000
        assert cluster.write("DBSIZE") == 5_000
        source.kill()
        source.start()
        with source.connect() as client, pytest.raises(ErrorReply, match="NOREPLICAS"):
            client.call("SET", "a", 1)
        assert ctl(cluster, "--cacert", authority.file, "--release-source", "--force", address) == 0
        source.kill()
        source.start()
        with source.connect() as client:
            assert client.call("SET", "a", 1) == "OK"


@pytest.mark.nightly
@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
def test_stream_that_exhausts_the_memory_stops_only_the_migration(
    cluster: Cluster, source: SourceServer
) -> None:
    cluster.write("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", PASSWORD)
    wait_for(follows(cluster), "the cluster follows")
    processes = [node.process() for node in cluster.nodes]
    for process in processes:
        assert process is not None
        pages = int(Path(f"/proc/{process.pid}/statm").read_text().split()[0])
        limit = pages * resource.getpagesize() + (250 << 20)
        resource.prlimit(process.pid, resource.RLIMIT_AS, (limit, limit))
    with source.connect() as client:
        # Neither unknown sizes nor a large sum of short-lived values are a reason to stop.
        fitting = ["SET a 1", "RENAME a b", "APPEND b 2", *["SETRANGE t 5000000 x", "DEL t"] * 60]
        client.pipeline([line.split() for line in ("MULTI", *fitting, "EXEC")])
        wait_for(lambda: follows(cluster)() and cluster.write("GET", "b") == b"12", "the writes arrive")
        client.pipeline([["SETRANGE", f"k{number}", 20_000_000, "x"] for number in range(20)])
    wait_for(lambda: state(cluster)["migration_state"] == "stopped", "the migration stops", 20)
    assert "too little memory" in str(state(cluster))
    cluster.wait_until_level()
    assert cluster.write("IRONKV", "FOLLOW", "NO", "ONE", "DISCARD") == "OK"
