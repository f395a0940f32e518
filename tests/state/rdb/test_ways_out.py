"""Each way out of docs/migration.md, with the programs of Redis 8.8, Valkey 9.1 and Redis 7.0."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.cli.__main__ import main
from ironkv.testing import Cluster, Node, wait_for
from tests.modules.migration.source_server import PASSWORD, SERVERS, SourceServer, running_source
from tests.modules.migration.states import differences
from tests.programs import REDIS, REDIS_7_0, VALKEY, Release
from tests.state.rdb.keys import MAKERS

pytestmark = pytest.mark.system

LIBRARY = b"#!lua name=lib\nredis.register_function('f', function() return 1 end)"
FIELDS = (
    "HSETEX small EX 9999 FIELDS 1 f v",
    "HSET small g w",
    f"HSETEX large EX 9999 FIELDS 2 f {'v' * 100} g 1",
    "HPEXPIRE large 8888888 FIELDS 1 g",
    "HSET large h 1",
)
FORMAT = {REDIS: "redis", VALKEY: "valkey"}
"""Format that gives each server the deadlines of fields."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """Return a node with keys of all types. No field has a deadline."""
    with Cluster(1, parent=tmp_path_factory.mktemp("node")) as cluster:
        with cluster.connect_to_leader() as client:
            client.call("FUNCTION", "LOAD", LIBRARY)
            for size, database in ((3, 0), (130, 7)):
                client.call("SELECT", database)
                for maker in MAKERS:
                    client.pipeline(maker(maker.__name__.encode(), Random(size), size))
                client.call("EXPIRE", "_list", 9999)
        yield cluster.nodes[0]


@pytest.fixture
def ours(node: Node) -> Iterator[Client]:
    with node.connect() as client:
        yield client
        client.pipeline([["DEL", "small", "large"], ["CONFIG", "SET", "snapshot.rdb_format", "redis"]])


def _run(
    wanted: Release, tool: str, *words: object, given: bytes = b""
) -> subprocess.CompletedProcess[bytes]:
    command = [wanted.require().program(tool), *map(str, words)]
    return subprocess.run(command, input=given, capture_output=True, timeout=60, check=False)


def _fetch(wanted: Release, node: Node, directory: Path) -> Path:
    directory.mkdir()
    assert _run(wanted, "cli", "-p", node.port, "--rdb", directory / "dump.rdb").returncode == 0
    return directory / "dump.rdb"


def _check_loads(wanted: Release, path: Path, ours: Client) -> None:
    assert _run(wanted, "check-rdb", path).returncode == 0
    with (
        running_source(path.parent, "--sanitize-dump-payload", "yes", wanted=wanted) as target,
        target.connect() as theirs,
    ):
        assert not differences(theirs, ours)


def _check_refuses(wanted: Release, path: Path) -> None:
    """Assert that a server ends with an error, instead of starting without some data."""
    done = _run(wanted, "server", "--port", 0, "--unixsocket", "socket", "--dir", path.parent)
    assert done.returncode == 1
    assert b"RDB format version" in done.stdout or b"Wrong signature" in done.stdout


@pytest.mark.parametrize("wanted", SERVERS, ids=str)
def test_fetched_file_is_loaded(node: Node, ours: Client, tmp_path: Path, wanted: Release) -> None:
    _check_loads(wanted, _fetch(wanted, node, tmp_path / "target"), ours)
    assert _run(wanted, "cli", "-p", node.port, "--functions-rdb", tmp_path / "dump.rdb").returncode == 0
    with running_source(tmp_path, wanted=wanted) as target, target.connect() as theirs:
        assert theirs.pipeline([["FCALL", "f", 0], ["DBSIZE"]]) == [1, 0]


@pytest.mark.parametrize("wanted", FORMAT, ids=str)
def test_setting_chooses_who_loads_field_deadlines(
    node: Node, ours: Client, tmp_path: Path, wanted: Release
) -> None:
    ours.pipeline([line.split() for line in FIELDS])
    ours.call("CONFIG", "SET", "snapshot.rdb_format", FORMAT[wanted])
    path = _fetch(wanted, node, tmp_path / "target")
    _check_loads(wanted, path, ours)
    for other in set(SERVERS) - {wanted}:
        _check_refuses(other, path)


@pytest.mark.slow
def test_stopped_node_is_exported(
    node: Node, ours: Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    ours.pipeline([line.split() for line in FIELDS])
    copy = tmp_path / "copy"
    with Cluster(1, parent=tmp_path) as cluster:
        path = _fetch(REDIS, node, tmp_path / "fetched")
        assert main(["import", str(path), "-p", str(cluster.wait_for_leader().port), "--quiet"]) == 0
        assert cluster.nodes[0].stop()
        cluster.nodes[0].data_dir.rename(copy)
    for wanted, name in FORMAT.items():
        (tmp_path / name).mkdir()
        assert main(["export", str(copy), str(tmp_path / name / "dump.rdb"), "--format", name]) == 0
        assert ("use --format valkey" in capsys.readouterr().err) is (wanted is REDIS)
        _check_loads(wanted, tmp_path / name / "dump.rdb", ours)
    assert main(["export", str(copy), str(tmp_path / "old.rdb"), "--rdb-version", "10"]) == 1
    assert "which RDB version 10 cannot store" in capsys.readouterr().err
    assert not (tmp_path / "old.rdb").exists()
    dumping = [sys.executable, "-m", "ironkv.cli", "dump", str(copy), "--format", "resp"]
    commands = subprocess.run(dumping, capture_output=True, check=True).stdout
    for wanted in SERVERS:
        with running_source(tmp_path / str(wanted), wanted=wanted) as target, target.connect() as theirs:
            done = _run(wanted, "cli", "-p", target.port, "-a", PASSWORD, "--pipe", given=commands)
            if wanted is REDIS_7_0:
                assert (done.returncode, b"unknown command 'HPEXPIREAT'" in done.stdout + done.stderr) == (
                    1,
                    True,
                )
            else:
                assert (done.returncode, differences(theirs, ours)) == (0, [])


@pytest.fixture(params=SERVERS, ids=str)
def target(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[SourceServer]:
    with running_source(
        tmp_path, "--sanitize-dump-payload", "yes", "--logfile", "log", wanted=request.param
    ) as running:
        yield running


def test_payloads_are_restored_or_refused(ours: Client, target: SourceServer) -> None:
    ours.pipeline([line.split() for line in FIELDS])
    refused = set()
    with target.connect() as theirs:
        theirs.call("FUNCTION", "RESTORE", _any(ours.call("FUNCTION", "DUMP")))
        for key in _any(ours.call("KEYS", "*")):
            payload, deadline_ms = _any(ours.pipeline([["DUMP", key], ["PEXPIRETIME", key]]))
            try:
                theirs.call("RESTORE", key, max(deadline_ms, 0), payload, "ABSTTL")
            except ErrorReply:
                refused.add(key)
                ours.call("DEL", key)
        assert not differences(theirs, ours, databases=[0])
    assert refused == (set() if target.installation == REDIS.find() else {b"small", b"large"})


def _any(reply: object) -> Any:
    return reply


def test_server_that_wants_to_follow_is_refused_and_keeps_its_keys(node: Node, target: SourceServer) -> None:
    with target.connect() as theirs:
        theirs.call("SET", "mine", 1)
        theirs.call("REPLICAOF", "127.0.0.1", node.port)
        log = target.directory / "log"
        wait_for(lambda: log.read_text().count("cannot be a replica") >= 2, "PSYNC and SYNC are refused")
        assert info(theirs.call("INFO", "replication"))["master_link_status"] == "down"
        assert theirs.call("KEYS", "*") == [b"mine"]
