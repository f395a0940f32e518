"""The steps "With Sentinel" of docs/migration.md on real servers, under a writer, as primaries die."""

import os
import signal
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ironkv.admin.client.connection import ErrorReply, info, maps
from ironkv.modules.migration.cli import migration_steps, switch_log
from ironkv.modules.migration.cli.comparison import ACCEPT
from ironkv.modules.migration.cli.source_fence import FENCE
from ironkv.testing import Cluster, wait_for
from tests.modules.migration.source_server import PASSWORD as SOURCE_PASSWORD
from tests.modules.migration.source_server import running_source
from tests.modules.migration.watched_source import (
    FAILOVER_S,
    MASTER,
    PASSWORD,
    RedisProcess,
    WatchedSource,
    watched_source,
)
from tests.support.certificates import Authority
from tests.support.migration_tools import SETTINGS, migrate, status, succeeded, wait_until_following

pytestmark = pytest.mark.system

NEVER = Retry(NoBackoff(), 0)


@pytest.fixture(autouse=True)
def _passwords(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("IRONKV_PASSWORD", PASSWORD)
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)


@pytest.fixture
def source(tmp_path: Path) -> Iterator[WatchedSource]:
    with watched_source(tmp_path / "redis") as running:
        yield running


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(parent=tmp_path, settings=SETTINGS) as running:
        yield running


@contextmanager
def application(sentinels: list[tuple[str, int]]) -> Iterator[redis.Redis]:
    """Provide a client of Sentinel, with a password for the data and none for the Sentinels."""
    options = {"retry": NEVER, "socket_timeout": 5}
    with redis.Sentinel(sentinels, sentinel_kwargs=options, password=PASSWORD, **options) as finder:
        with finder.master_for(MASTER) as client:
            yield client
        client.connection_pool.disconnect()


@contextmanager
def writing(source: WatchedSource) -> Iterator[list[int]]:
    """Append rising numbers to a list through Sentinel, and provide those that were acknowledged."""
    acknowledged: list[int] = []
    stopping = threading.Event()

    def work() -> None:
        number = 0
        with application([("127.0.0.1", each.port) for each in source.sentinels]) as client:
            while not stopping.wait(0.01):
                number += 1
                try:
                    client.rpush("numbers", number)
                except redis.RedisError:
                    client.connection_pool.disconnect()
                    stopping.wait(0.05)
                else:
                    acknowledged.append(number)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield acknowledged
    finally:
        stopping.set()
        thread.join()


def more_writes(acknowledged: list[int]) -> int:
    """Wait for some further writes, and return the position of one that was sent after this call."""
    first = len(acknowledged) + 1
    wait_for(lambda: len(acknowledged) > first + 10, "the application writes", FAILOVER_S)
    return first


def check_numbers(cluster: Cluster, primary: RedisProcess, certain: list[int]) -> None:
    """Check that the cluster has what the source has kept, and with it the `certain` numbers."""
    numbers: Any = cluster.write("LRANGE", "numbers", 0, -1)
    assert numbers == primary.call("LRANGE", "numbers", 0, -1)
    assert set(certain) <= set(map(int, numbers))


def is_fenced(server: RedisProcess) -> bool:
    return int(server.call("CONFIG", "GET", "min-replicas-to-write")[1]) >= FENCE


def know_the_leader(source: WatchedSource) -> bool:
    return all("slave_priority:0" in repr(each) for each in source.tell_sentinels("INFO-CACHE", MASTER))


@pytest.mark.slow
@pytest.mark.smoke
def test_the_guide(source: WatchedSource, cluster: Cluster) -> None:
    first, *others = source.servers
    leader = cluster.wait_for_leader()
    with writing(source) as acknowledged, leader.connect() as bystander:
        more_writes(acknowledged)
        one_sentinel = f"redis+sentinel://{source.sentinels[0].address}/{MASTER}"
        assert "through 3 Sentinels" in succeeded(migrate(cluster, one_sentinel))
        wait_for(lambda: know_the_leader(source), "the Sentinels have asked the leader")

        first.kill()
        primary = source.wait_for_successor(first)
        # Sentinel may have promoted both replicas in turn. Until the other one is a replica again, the
        # application can write there, and Redis itself loses these writes.
        source.wait_until_ready()
        certain_from = more_writes(acknowledged)
        wait_until_following(cluster, primary)
        (replica,) = (each for each in others if each is not primary)

        finished = succeeded(migrate(cluster, "--finish"))
        assert f"the replica {first.address} could not be reached" in finished
        assert "1 replica will refuse writes" in finished
        assert str(leader.port) not in finished.partition("source: ")[2], "a node is no replica to fence"
        with pytest.raises(ErrorReply, match="NOREPLICAS"):
            primary.call("SET", "a", 1)
        assert is_fenced(replica)

        # Without a real replica, Sentinel has nothing to promote. And it offers its clients no node.
        replica.call("CONFIG", "SET", "replica-priority", 0)
        sentinel = source.sentinels[0]

        def priorities() -> dict[int, str]:
            replicas = maps(sentinel.call("SENTINEL", "REPLICAS", MASTER))
            return {int(each["port"]): each["slave-priority"] for each in replicas}

        wait_for(lambda: priorities()[replica.port] == "0" and leader.port not in priorities(), "it knows")
        with pytest.raises(ErrorReply, match="NOGOODSLAVE"):
            sentinel.call("SENTINEL", "FAILOVER", MASTER)
        assert bystander.call("PING") == "PONG"
    check_numbers(cluster, primary, acknowledged[certain_from:])

    with (
        application(cluster.addresses) as unchanged,
        redis.Redis(port=cluster.proxy().port, password=PASSWORD, retry=NEVER, socket_timeout=60) as proxied,
    ):
        assert unchanged.incr("after") == 1
        cluster.kill_leader()
        assert proxied.incr("after") == 2
        cluster.wait_for_leader()
        unchanged.connection_pool.disconnect()
        assert unchanged.incr("after") == 3


@pytest.mark.nightly
def test_failovers_there_and_back_with_lost_writes_and_lost_leaders(
    source: WatchedSource, cluster: Cluster
) -> None:
    first, *others = source.servers
    with writing(source) as acknowledged:
        succeeded(migrate(cluster, source.url))

        # The cluster is ahead of both replicas, and its leader dies together with the primary.
        for each in others:
            each.call("CONFIG", "SET", "masterauth", "wrong")
            each.call("CLIENT", "KILL", "TYPE", "master")
        first.call("SET", "never replicated", 1)
        wait_until_following(cluster, first)
        first.kill()
        killed = cluster.kill_leader()
        for each in others:
            each.call("CONFIG", "SET", "masterauth", PASSWORD)
        second = source.wait_for_successor(first)
        second.call("SET", "long enough to pass the old offset", "x" * 100_000)
        wait_until_following(cluster, second)
        assert cluster.write("EXISTS", "never replicated") == 0
        killed.start()

        # Back to the first server, while the second one is frozen and so keeps the link open.
        first.start()
        for each in others:
            each.call("CONFIG", "SET", "replica-priority", 200)
        source.wait_until_ready()
        source.sentinels[2].kill()
        assert second.process is not None
        second.process.send_signal(signal.SIGSTOP)
        assert source.wait_for_successor(second) is first
        # The frozen server keeps `wait_until_ready` from ending. The third must be no second primary.
        (third,) = (each for each in others if each is not second)
        wait_for(lambda: third.info().get("master_port") == str(first.port), "it is a replica", FAILOVER_S)
        certain_from = more_writes(acknowledged)
        wait_until_following(cluster, first)
        assert second.address in succeeded(migrate(cluster, "--finish"))
    check_numbers(cluster, first, acknowledged[certain_from:])


@pytest.mark.nightly
def test_planned_failover_needs_no_new_transfer(source: WatchedSource, cluster: Cluster) -> None:
    first, second, _ = source.servers
    first.call("SET", "a", 1)
    assert "Sentinel monitors this server" in succeeded(migrate(cluster, f"redis://{first.address}"))
    first.call("FAILOVER", "TO", "127.0.0.1", second.port)
    wait_for(lambda: first.info()["master_failover_state"] == "no-failover", "the roles are swapped")
    second.call("INCR", "a")
    assert "the source has moved" in succeeded(migrate(cluster, f"redis://{second.address}"))
    wait_until_following(cluster, second)
    assert (cluster.write("GET", "a"), second.info("stats")["sync_full"]) == (b"2", "0")


@pytest.mark.nightly
def test_switch_during_a_failover(
    source: WatchedSource, cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, *others = source.servers
    with writing(source) as acknowledged:
        succeeded(migrate(cluster, source.url))
        with monkeypatch.context() as patch:  # the primary dies while it delays the writes
            patch.setattr(migration_steps, "_check_unchanged", lambda pairs: first.kill())
            assert migrate(cluster, "--finish").status != 0
        assert not any(map(is_fenced, others)), "the failover must lead to a server that accepts writes"
        assert status(cluster)["migration_state"] == "following"
        certain_from = len(acknowledged) + 1
        source.notice_failures()
        assert "waiting for the source" in succeeded(migrate(cluster, "--finish"))
    check_numbers(cluster, source.wait_for_successor(first), acknowledged[certain_from:])
    assert all(map(is_fenced, others))
    released = migrate(cluster, "--release-source", "--force", source.url)
    assert released.out.count("accepts writes again") == 2
    assert first.address in released.err
    assert not any(map(is_fenced, others))


@pytest.mark.nightly
@pytest.mark.parametrize("moment", ["pause", "fence"])
def test_failover_within_the_switch_leaves_one_writable_server(
    source: WatchedSource, cluster: Cluster, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    """Sentinel fails over by itself, because the pause also delays its messages through the primary."""
    first = source.servers[0]
    commit = switch_log.commit

    def fail_over(*ignored: Any) -> None:
        source.wait_for_successor(first)

    def late_commit(*arguments: Any) -> None:
        fail_over()
        commit(*arguments)

    with writing(source) as acknowledged:
        succeeded(migrate(cluster, source.url))
        with monkeypatch.context() as patch:
            if moment == "pause":
                patch.setattr(migration_steps, "_check_unchanged", fail_over)
            else:
                patch.setattr(switch_log, "commit", late_commit)
            ran = migrate(cluster, "--finish")
        print(ran)
        primary = source.wait_for_successor(first)
        assert is_fenced(primary) == (ran.status == 0) == (status(cluster)["migration_state"] == "none")
        certain_from = 0
        if ran.status != 0:  # the former primary accepts writes for a while, which Redis then loses
            source.wait_until_ready()
            certain_from = more_writes(acknowledged)
        succeeded(migrate(cluster, "--finish"))
    assert is_fenced(primary)
    check_numbers(cluster, primary, acknowledged[certain_from:])


@pytest.mark.nightly
def test_tls_and_a_password_for_the_sentinels(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = Authority(tmp_path / "authority")
    files = authority.files("127.0.0.1")
    context = ssl.create_default_context(cafile=authority.file)
    context.load_cert_chain(files.certificate, files.key)
    directives = {
        "tls-cert-file": files.certificate, "tls-key-file": files.key, "tls-ca-cert-file": authority.file,
        "tls-replication": "yes",
    }  # fmt: skip
    own = {"tls": {"ca_cert_file": authority.file, "cert_file": files.certificate, "key_file": files.key}}
    tls = "--cacert", authority.file, "--cert", files.certificate, "--key", files.key
    secret = "password-of-the-sentinels"
    with (
        watched_source(tmp_path / "redis", secret, (directives, context)) as source,
        Cluster(parent=tmp_path, settings=SETTINGS | own) as cluster,
    ):
        assert "set IRONKV_SENTINEL_PASSWORD" in migrate(cluster, source.url, *tls).err
        monkeypatch.setenv("IRONKV_SENTINEL_PASSWORD", secret)
        assert "No such master" in migrate(cluster, f"{source.url}-typo", *tls).err
        succeeded(migrate(cluster, source.url, *tls))
        source.servers[0].kill()
        primary = source.wait_for_successor(source.servers[0])
        primary.call("SET", "a", 1)
        for each in source.sentinels[1:]:
            each.kill()
        assert "only 1 of 3 Sentinels answer" in migrate(cluster, "--finish", *tls).err
        wait_until_following(cluster, primary)
        assert "1 replica will refuse" in succeeded(migrate(cluster, "--finish", "--force", *tls))
        assert cluster.write("GET", "a") == b"1"
        written = [path for node in cluster.nodes for path in node.directory.rglob("*") if path.is_file()]
        assert not [path for path in written if secret.encode() in path.read_bytes()]


@pytest.mark.nightly
def test_celery_needs_only_the_new_addresses(source: WatchedSource, cluster: Cluster) -> None:
    succeeded(migrate(cluster, source.url))
    succeeded(migrate(cluster, "--finish"))
    url = ";".join(f"sentinel://:{PASSWORD}@{host}:{port}" for host, port in cluster.addresses)
    program = Path(__file__).parents[3] / "clients/python/celery_tasks.py"
    subprocess.run([sys.executable, program, url], env=os.environ | {"MASTER_NAME": MASTER}, check=True)


@pytest.mark.smoke
def test_new_address_must_be_of_the_same_source(tmp_path: Path) -> None:
    with (
        running_source(tmp_path / "one") as one,
        running_source(tmp_path / "other") as other,
        Cluster(1, parent=tmp_path) as cluster,
    ):
        login = f"redis://:{quote(SOURCE_PASSWORD)}@127.0.0.1"
        succeeded(migrate(cluster, f"{login}:{one.port}"))
        assert "another source, run --abort first" in migrate(cluster, f"{login}:{other.port}").err

        # A promoted replica that was behind the cluster must not pass for the followed stream.
        with one.connect() as primary, other.connect() as replica:
            replica.call("CONFIG", "SET", "masterauth", SOURCE_PASSWORD)
            replica.call("REPLICAOF", "127.0.0.1", one.port)
            wait_for(
                lambda: info(replica.call("INFO", "replication"))["master_link_status"] == "up", "it is up"
            )
            replica.call("REPLICAOF", "NO", "ONE")
            primary.call("SET", "lost", "x" * 1_000)
            wait_for(lambda: cluster.write("EXISTS", "lost"), "the cluster is ahead")
            one.kill()
            replica.call("SET", "kept", 1)
        assert "the source has failed over" in migrate(cluster, f"{login}:{other.port}", "--finish").err
        succeeded(migrate(cluster, f"{login}:{other.port}"))
        succeeded(migrate(cluster, f"{login}:{other.port}", "--finish", ACCEPT))
        assert cluster.write("KEYS", "*") == [b"kept"]


@pytest.mark.nightly
def test_scan_fences_the_replicas_too(source: WatchedSource, tmp_path: Path) -> None:
    with Cluster(1, parent=tmp_path) as cluster:
        assert "name the primary" in migrate(cluster, source.url, "--mode", "scan").err
        succeeded(
            migrate(cluster, f"redis://{source.servers[0].address}", "--mode", "scan", "--finish", ACCEPT)
        )
    assert all(map(is_fenced, source.servers))
