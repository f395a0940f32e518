"""Migration from a real redis-server that refuses PSYNC, as managed services do."""

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv import exit_status
from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.modules.migration.cli import source_fence
from ironkv.modules.migration.cli.comparison import ACCEPT
from ironkv.testing import Cluster, free_ports, wait_for
from tests.modules.migration.source_server import PASSWORD, SERVERS, SourceServer, running_source
from tests.modules.migration.states import differences
from tests.modules.migration.workload import Load, fill
from tests.profiles import scaled
from tests.programs import Release
from tests.support.migration_tools import SOON_S, check_equality, ctl

pytestmark = pytest.mark.system

NO_PSYNC = ("--rename-command", "PSYNC", "", "--rename-command", "SYNC", "")
KEYS = scaled(20_000, in_ci=10_000)
RATE = 500
"""Writes per second at the source. The tool copies each changed key as a whole."""
NO_CONFIG = (*NO_PSYNC, "--rename-command", "CONFIG", "")


@pytest.fixture(autouse=True)
def password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)


class Tool:
    """`ironkv migrate --mode scan` in a process of its own."""

    def __init__(self, cluster: Cluster, source: SourceServer, *words: str) -> None:
        port = str(cluster.wait_for_leader().settings.port)
        command = [sys.executable, "-m", "ironkv.cli", "--port", port, "migrate", "--mode", "scan", ACCEPT]
        self.process = subprocess.Popen(
            [*command, f"redis://127.0.0.1:{source.port}", *words],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        )  # fmt: skip

    def __enter__(self) -> Tool:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.communicate()

    def read_until(self, text: str) -> str:
        assert self.process.stdout is not None
        lines = []
        for line in self.process.stdout:
            lines.append(line)
            if text in line:
                return "".join(lines)
        raise AssertionError(f"{text!r} is not in {lines}")

    def press_enter(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write("\n")
        self.process.stdin.flush()


@pytest.fixture
def managed(tmp_path: Path) -> Iterator[SourceServer]:
    with running_source(tmp_path / "redis", *NO_PSYNC) as running:
        yield running


@pytest.mark.nightly
def test_nothing_is_lost_after_an_interruption_and_a_dead_leader(
    cluster: Cluster, managed: SourceServer
) -> None:
    expired_at = fill(managed, KEYS, SOON_S)
    with Load(managed, cluster, KEYS, RATE) as load, managed.connect() as theirs:
        with Tool(cluster, managed):
            wait_for(lambda: has_keys(cluster, 1_000), "the copy runs")
        theirs.call("DEL", *[f"key {n}" for n in range(0, KEYS, 7)])
        with Tool(cluster, managed, "--finish") as tool:
            tool.read_until(" keys\n")  # the first batch is copied
            leader = cluster.wait_for_leader()
            leader.kill()
            wait_for(lambda: has_keys(cluster, 1_000), "another node leads")
            theirs.call("CLIENT", "KILL", "TYPE", "pubsub")
            assert "all keys are copied again" in tool.read_until("this cluster accepts writes")
            assert tool.process.wait(20) == 0
        wait_for(lambda: load.error, "the source refuses writes")
        assert "NOREPLICAS" in load.error
    leader.start()
    check_equality(managed, cluster, load, expired_at)
    assert ctl(cluster, "--mode", "scan", f"redis://127.0.0.1:{managed.port}") == 1, "the cluster is in use"


def has_keys(cluster: Cluster, count: int) -> bool:
    keys = cluster.write("DBSIZE")
    return isinstance(keys, int) and keys >= count


@pytest.mark.slow
@pytest.mark.parametrize("wanted", SERVERS, ids=str)
def test_changes_of_consumer_groups_arrive_without_events(tmp_path: Path, wanted: Release) -> None:
    with (
        running_source(tmp_path / "redis", *NO_PSYNC, wanted=wanted) as source,
        Cluster(1, parent=tmp_path) as cluster,
        source.connect() as theirs,
    ):
        before = (
            "XADD s 1 f v", "XADD s 2 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c COUNT 1 STREAMS s >",
            "HSETEX h EX 9999 FIELDS 1 f v", "HSETEX late PXAT 9000000000000000 FIELDS 1 f v",
        )  # fmt: skip
        theirs.pipeline([line.split() for line in before])
        with Tool(cluster, source) as tool:
            tool.read_until("press Enter")
            theirs.pipeline([line.split() for line in ("XACK s g 1", "XREADGROUP GROUP g c STREAMS s >")])
            tool.press_enter()
            tool.read_until("this cluster accepts writes")
        with cluster.connect_to_leader() as ours:
            assert not differences(ours, theirs)


@pytest.mark.slow
def test_a_flushall_at_the_source_is_noticed(cluster: Cluster, managed: SourceServer) -> None:
    with managed.connect() as theirs, Tool(cluster, managed) as tool:
        theirs.call("SET", "old", 1)
        tool.read_until("press Enter")
        theirs.call("FLUSHALL")
        theirs.call("SET", "new", 1)
        tool.read_until("FLUSHALL")
        tool.read_until("press Enter")
        tool.press_enter()
        tool.read_until("this cluster accepts writes")
        assert cluster.write("KEYS", "*") == [b"new"]
        tool.process.wait(20)
        assert theirs.call("CONFIG", "GET", "notify-keyspace-events") == [b"notify-keyspace-events", b""]


@pytest.mark.parametrize(
    ("change", "notice"),
    [
        ("CONFIG SET notify-keyspace-events Ex", "no longer publishes"),
        pytest.param("REPLICAOF 127.0.0.1 1", "is a replica", marks=pytest.mark.nightly),
    ],
)
def test_a_source_that_stops_reporting_its_changes_is_noticed(
    managed: SourceServer, tmp_path: Path, change: str, notice: str
) -> None:
    with Cluster(1, parent=tmp_path) as cluster, managed.connect() as theirs, Tool(cluster, managed) as tool:
        tool.read_until("press Enter")
        theirs.pipeline([change.split(), ["SET", "unseen", 1]])
        tool.press_enter()
        assert "this cluster accepts writes" not in tool.read_until(notice)
        if change.startswith("CONFIG"):
            tool.read_until("press Enter")
            tool.press_enter()
            assert tool.process.wait(20) == 0
            assert cluster.write("KEYS", "*") == [b"unseen"]
            assert theirs.call("CONFIG", "GET", "notify-keyspace-events")[1] == b"xE"  # type: ignore[index]


@pytest.mark.nightly
def test_no_switch_follows_an_abort(
    managed: SourceServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Cluster(1, parent=tmp_path) as cluster, managed.connect() as theirs, Tool(cluster, managed) as tool:
        tool.read_until("press Enter")
        assert ctl(cluster, "--abort") == 1, "the tool has locked the source"
        monkeypatch.delenv("IRONKV_SOURCE_PASSWORD")
        assert ctl(cluster, "--abort") == 1, "and the nodes"
        cluster.write("FLUSHALL")
        tool.press_enter()
        tool.read_until("the migration was aborted")
        assert theirs.call("SET", "a", 1) == "OK"


@pytest.mark.nightly
def test_hidden_settings_are_tested_again_before_the_switch(tmp_path: Path) -> None:
    options = "--rename-command", "CONFIG", "CONSOLE", "--notify-keyspace-events", "KA"
    with (
        running_source(tmp_path / "redis", *options) as source,
        Cluster(1, parent=tmp_path) as cluster,
        source.connect() as theirs,
        Tool(cluster, source) as tool,
    ):
        tool.read_until("press Enter")
        theirs.call("CONSOLE", "SET", "notify-keyspace-events", "")
        tool.press_enter()
        tool.read_until("set notify-keyspace-events to KA")
        assert tool.process.wait(20) == 1


def test_a_source_that_hides_its_settings(
    cluster: Cluster, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with running_source(tmp_path / "silent", *NO_CONFIG, "--notify-keyspace-events", "K$g") as source:
        assert ctl(cluster, "--mode", "scan", "--finish", f"redis://127.0.0.1:{source.port}") == 1
        assert "set notify-keyspace-events to KA" in capfd.readouterr().err
        with source.connect() as client:
            assert client.call("DBSIZE") == 0
    assert ctl(cluster, "--abort") == 0
    with running_source(tmp_path / "speaking", *NO_CONFIG, "--notify-keyspace-events", "KA") as source:
        with source.connect() as client:
            client.call("SET", "a", 1)
        assert ctl(cluster, "--mode", "scan", "--finish", f"redis://127.0.0.1:{source.port}") == 0
        assert "the source cannot refuse writes" in capfd.readouterr().out
        assert cluster.write("KEYS", "*") == [b"a"]
        with source.connect() as client:
            assert is_paused(client)


def test_a_source_without_dump_is_refused_at_once(
    cluster: Cluster, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with running_source(tmp_path / "redis", "--rename-command", "DUMP", "") as source:
        assert ctl(cluster, "--mode", "scan", "--finish", f"redis://127.0.0.1:{source.port}") == 1
    assert "use ironkv import" in capfd.readouterr().err
    assert cluster.write("DBSIZE") == 0


@pytest.mark.slow
def test_a_source_with_only_one_database_is_copied(cluster: Cluster, tmp_path: Path) -> None:
    with running_source(tmp_path / "redis", "--databases", "1") as source, source.connect() as client:
        client.call("SET", "a", 1)
        assert ctl(cluster, "--mode", "scan", "--finish", f"redis://127.0.0.1:{source.port}") == 0
    assert cluster.write("KEYS", "*") == [b"a"]


def test_a_slow_switch_is_undone(managed: SourceServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source_fence, "PAUSE_MS", 50)
    with managed.connect() as client:
        fence = source_fence.SourceFence(client)
        with pytest.raises(OSError, match="Try again"), source_fence.raised([fence]):
            time.sleep(0.1)  # the source accepts writes again, which the cluster would not get
        assert client.call("SET", "a", 1) == "OK"
        monkeypatch.undo()
        with source_fence.raised([fence]):
            pass
        fence.reject_delayed()
        with pytest.raises(ErrorReply, match="NOREPLICAS"):
            client.call("SET", "a", 1)


def test_a_shard_of_a_redis_cluster_is_refused(
    cluster: Cluster, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    buses = free_ports(2)
    shards = [
        running_source(tmp_path / f"shard {bus}", "--cluster-enabled", "yes", "--cluster-port", str(bus))
        for bus in buses
    ]
    with shards[0] as source, shards[1] as other, source.connect() as client, other.connect() as second:
        client.call("CLUSTER", "ADDSLOTSRANGE", 0, 8_191)
        second.call("CLUSTER", "ADDSLOTSRANGE", 8_192, 16_383)
        client.call("CLUSTER", "MEET", "127.0.0.1", other.port, buses[1])
        wait_for(lambda: b"cluster_size:2" in client.call("CLUSTER", "INFO"), "the shards know each other")  # type: ignore[operator]
        for mode in ("replica", "scan"):
            assert ctl(cluster, "--mode", mode, f"redis://127.0.0.1:{source.port}") == 1
            assert "Each primary needs one empty shard: add 1 with" in capfd.readouterr().err


def is_paused(client: Client) -> bool:
    client.socket.settimeout(0.3)
    with pytest.raises(TimeoutError):
        client.call("SET", "a", 2)
    return True


@pytest.mark.slow
def test_functions_and_the_name_of_the_mark_are_not_lost_silently(
    managed: SourceServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    delay = source_fence.SourceFence.delay

    def load(name: str) -> None:
        theirs.call(
            "FUNCTION", "LOAD", f"#!lua name={name}\nredis.register_function('{name}', function() end)"
        )

    def load_and_delay(fence: source_fence.SourceFence) -> None:
        monkeypatch.setattr(source_fence.SourceFence, "delay", delay)
        load("late")
        delay(fence)

    words = "--mode", "scan", "--finish", f"redis://127.0.0.1:{managed.port}"
    with Cluster(1, parent=tmp_path) as cluster, managed.connect() as theirs:
        load("early")
        theirs.call("ACL", "SETUSER", "default", "-function|dump")
        assert ctl(cluster, *words) == exit_status.NO_PERMISSION
        assert "refuses FUNCTION DUMP" in capfd.readouterr().err
        theirs.call("ACL", "SETUSER", "default", "+function|dump")
        theirs.call("SET", "ironkv:migration", "mine")
        assert ctl(cluster, *words) == 1
        assert "the source has a key ironkv:migration" in capfd.readouterr().err
        theirs.call("DEL", "ironkv:migration")
        monkeypatch.setattr(source_fence.SourceFence, "delay", load_and_delay)
        assert ctl(cluster, *words) == 0
        assert [cluster.write("FCALL", name, 0) for name in ("early", "late")] == [None, None]
