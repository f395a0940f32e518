"""`ironkv import` and `ironkv export` with real nodes and a real Redis."""

import io
import json
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ironkv.cli import output
from ironkv.cli.__main__ import main
from ironkv.modules.migration.cli import export_rdb, import_target
from ironkv.state.keyspace.keyspace import Keyspace
from ironkv.state.rdb import file
from ironkv.state.types.values import Value
from ironkv.testing import Cluster, Server, wait_for
from tests.profiles import scaled
from tests.programs import ANY_REDIS
from tests.state.commands.local import Local
from tests.state.commands.oracle import running_oracle
from tests.state.commands.wire import meaning
from tests.state.rdb.keys import making, seen
from tests.support.rdb_files import ARRAY, KEY, whole

LATER_MS = 4_102_444_800_000


def _many_keys() -> Local:
    local = Local(now_ms=1_700_000_000_000)
    chance = Random(3)
    for number in range(scaled(120, in_ci=40)):
        local.index = number % 2 * 3
        key = b"key:%d" % number
        for command in making(key, chance):
            local.ask(command)
        if number % 5 == 0:
            local.ask([b"PEXPIREAT", key, b"%d" % (LATER_MS + number)])
    return local


def _all_of(local: Local) -> dict[tuple[int, bytes], list[Any]]:
    found = {}
    for db in local.keyspace.used():
        local.index = db.index
        found |= {(db.index, key): seen(local.ask, key) for key in list(db.keys())}
    return found


LIBRARY = b"#!lua name=lib\nredis.register_function('f', function() return 'here' end)"


def _written(path: Path, keyspace: Keyspace) -> Path:
    with path.open("wb") as stream:
        file.write(stream, export_rdb.items(keyspace), libraries=[LIBRARY])
    return path


def _json(capsys: pytest.CaptureFixture[str]) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(capsys.readouterr().out)
    return found


@pytest.mark.slow
@pytest.mark.system
def test_file_is_imported_into_a_node_and_exported_again(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    local = _many_keys()
    expected = _all_of(local)
    source = _written(tmp_path / "in.rdb", local.keyspace)
    target = tmp_path / "out.rdb"
    with Cluster(1, parent=tmp_path) as cluster:
        node = cluster.nodes[0]
        address = ["--host", node.settings.host, "--port", str(node.settings.port), "--json"]
        assert main(["import", str(source), *address]) == 0
        report = _json(capsys)
        assert (report["written"], report["libraries"]) == (len(expected), 1)
        assert main(["import", str(source), *address]) == 0
        assert _json(capsys)["there_already"] == len(expected) + 1
        with node.connect() as client:
            client.call("SELECT", 3)
            client.call("SET", "key:1", "other")
            client.call("FUNCTION", "LOAD", "REPLACE", LIBRARY.replace(b"here", b"there"))
        assert main(["import", str(source), *address]) == 1
        assert _json(capsys)["different"] == 2
        assert main(["import", str(source), *address, "--replace"]) == 0
        report = _json(capsys)
        assert (report["written"], report["libraries"]) == (1, 1)
        directory = cluster.directory / node.settings.data_dir
        assert main(["export", str(directory), str(target)]) == 69
        assert "in use" in capsys.readouterr().err
        assert node.stop()
        assert main(["export", str(directory), str(target), "--json"]) == 0
        assert _json(capsys)["keys"] == len(expected)
        assert main(["export", str(directory), str(tmp_path / "certain.rdb"), "--certain", "--json"]) == 0
        assert _json(capsys)["keys"] <= len(expected)
        assert main(["export", str(directory), str(target)]) == 1
        assert "--force" in capsys.readouterr().err
    with running_oracle(target.read_bytes()) as redis:
        for (db, key), held in expected.items():
            redis.ask([b"SELECT", b"%d" % db])
            assert seen(redis.ask, key) == held
        assert meaning(redis.ask([b"DBSIZE"])) == sum(db == 3 for db, _ in expected)
        assert meaning(redis.ask([b"FCALL", b"f", b"0"])) == b"here"


@pytest.mark.nightly
def test_import_outlives_the_leader(cluster: Cluster, tmp_path: Path) -> None:
    keys = scaled(40_000, in_ci=15_000)
    path = tmp_path / "in.rdb"
    with path.open("wb") as stream:
        file.write(stream, ((0, b"key:%d" % n, b"%d" % n * 20, LATER_MS + n) for n in range(keys)))
    leader = cluster.wait_for_leader()
    command = [sys.executable, "-m", "ironkv.cli", "import", str(path), "-p", str(leader.port), "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as importing:
        with leader.connect() as client:
            wait_for(lambda: client.call("DBSIZE") > 2_000, "the first keys are in")  # type: ignore[operator]
        leader.kill()
        said, _ = importing.communicate(timeout=60)
    assert importing.returncode == 0
    report = json.loads(said)
    assert report["written"] + report["there_already"] == keys
    with cluster.connect_to_leader() as client:
        assert client.call("DBSIZE") == keys
        found = client.call("MGET", *(b"key:%d" % n for n in range(keys)))
        assert found == [b"%d" % n * 20 for n in range(keys)]
        assert client.call("PEXPIRETIME", "key:9") == LATER_MS + 9


@pytest.mark.slow
@pytest.mark.system
def test_redis_cli_fetches_the_state_from_any_node(cluster: Cluster, tmp_path: Path) -> None:
    program = ANY_REDIS.require().program("cli")
    source = _many_keys()
    expected = _all_of(source)
    leader = cluster.wait_for_leader()
    path = _written(tmp_path / "in.rdb", source.keyspace)
    assert main(["import", str(path), "-p", str(leader.port), "--quiet"]) == 0
    for node in (leader, cluster.followers()[0]):
        for option, count in (("--rdb", len(expected)), ("--functions-rdb", 0)):
            target = tmp_path / f"{node.id}{option}"
            subprocess.run([program, "-p", str(node.port), option, str(target)], check=True, timeout=30)
            reading = file.read(io.BytesIO(target.read_bytes()))
            assert sum(1 for _ in reading) == count
            assert reading.libraries == [LIBRARY]
    with running_oracle((tmp_path / f"{leader.id}--rdb").read_bytes()) as redis:
        for (db, key), held in expected.items():
            redis.ask([b"SELECT", b"%d" % db])
            assert seen(redis.ask, key) == held


def test_progress_is_told_in_lines_without_a_terminal(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(output, "LINE_S", 0.0)
    path = tmp_path / "in.rdb"
    with path.open("wb") as stream:
        file.write(stream, ((0, b"key:%d" % n, b"%d" % n * 300, None) for n in range(1_500)))
    into = ["--into", f"node1={tmp_path / 'node1'}"]
    assert main(["import", str(path), *into]) == 0
    lines = [line for line in capsys.readouterr().err.splitlines() if line.startswith("importing")]
    assert lines[-1].startswith("importing: 1,001 keys, ")
    assert lines[-1].endswith(" s left")


def test_keys_of_missing_types_are_listed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "in.rdb"
    path.write_bytes(whole(KEY + ARRAY, b"0015").getvalue())
    into = ["--into", f"node1={tmp_path / 'node1'}", "--json"]
    assert main(["import", str(path), *into]) == 1
    assert "b'arr' in database 0 is an array (--skip-unknown" in capsys.readouterr().err
    assert main(["import", str(path), *into, "--skip-unknown"]) == 0
    said = capsys.readouterr()
    assert "skipped: key b'arr' in database 0 is an array" in said.err
    assert (json.loads(said.out)["written"], json.loads(said.out)["skipped"]) == (1, 1)


@pytest.mark.system
def test_import_needs_the_password_of_the_node(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    local = Local(now_ms=1_700_000_000_000)
    for command in (
        "XADD s 1-1 f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g c STREAMS s >",
        "MSET a 1 b 2",
    ):
        local.do(command)
    consumer = local.keyspace.database(0).find(b"s").groups[b"g"].consumers[b"c"]  # type: ignore[union-attr]
    consumer.active_ms -= 77_000
    with Server(parent=tmp_path) as node:
        address = [str(_written_as_by_72(tmp_path / "in.rdb", local)), "--port", str(node.settings.port)]
        with node.connect() as client:
            client.call("CONFIG", "SET", "requirepass", "secret")
            assert main(["import", *address, "--host", node.settings.host]) == 77
            assert "NOAUTH" in capsys.readouterr().err
            assert main(["import", *address, "--host", node.settings.host, "-a", "secret"]) == 0
            (seen_of,) = client.call("XINFO", "CONSUMERS", "s", "g")  # type: ignore[misc]
    # Files of Redis 7.2 contain the time of a consumer's last activity, and the import keeps it.
    facts = dict(zip(seen_of[::2], seen_of[1::2], strict=True))
    assert facts[b"inactive"] - facts[b"idle"] == 77_000


def _written_as_by_72(path: Path, local: Local) -> Path:
    with path.open("wb") as stream:
        file.write(stream, export_rdb.items(local.keyspace), version=11)
    return path


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("mode", ["reject", "redirect", "readonly", "forward"])
def test_import_through_a_follower_finds_the_leader(
    tmp_path: Path, mode: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    local = Local(now_ms=1_700_000_000_000)
    local.do("MSET a 1 b 2 c 3")
    source = _written(tmp_path / "in.rdb", local.keyspace)
    settings = {"server": {"on_follower_write": mode, "requirepass": "open sesame"}}
    with Cluster(parent=tmp_path, settings=settings) as cluster:
        node = cluster.followers()[0]
        there = [str(source), "--host", node.settings.host, "--port", str(node.settings.port), "--json"]
        assert main(["import", *there]) == 77
        assert "NOAUTH" in capsys.readouterr().err
        assert main(["import", *there, "-a", "wrong"]) == 77
        assert "WRONGPASS" in capsys.readouterr().err
        monkeypatch.setenv("REDISCLI_AUTH", "open sesame")
        assert main(["import", *there]) == 0
        assert _json(capsys)["written"] == 3


@pytest.mark.parametrize(
    "value",
    [b"x" * 5_000_000, [b"%d" % n * 300 for n in range(20_000)]],
    ids=["string", "list"],
)
def test_large_value_is_sent_in_parts(value: Value) -> None:
    local = Local()
    command = [b"APPEND", b"k", value]
    if isinstance(value, list):
        command = [b"RPUSH", b"k", *value]
    local.ask(command)
    _goes_in_parts(local)


@pytest.mark.parametrize("name", ["SADD", "HSET", "ZADD"])
def test_large_collection_is_sent_in_parts(name: str) -> None:
    local = Local()
    chance = Random(1)
    for _ in range(30):
        words = [b"%d" % chance.randrange(10**9) for _ in range(1_000)]
        local.ask([name.encode(), b"k", *words])
    _goes_in_parts(local)


def _goes_in_parts(local: Local) -> None:
    other = Local()
    count = 0
    for part in import_target.parts(b"k", local.db.find(b"k")):
        assert not other.ask(part).startswith(b"-")
        assert sum(map(len, part)) < 2 * import_target.PART_BYTES
        count += 1
    assert count > 1
    assert seen(other.ask, b"k") == seen(local.ask, b"k")


@pytest.mark.parametrize("spoil", [b"", b"REDIS0011", b"junk" * 10])
def test_invalid_or_missing_file_is_refused(
    tmp_path: Path, spoil: bytes, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "bad.rdb"
    path.write_bytes(spoil)
    assert main(["import", str(path), "--port", "1"]) == 70
    assert capsys.readouterr().err.count("\n") == 1
    assert main(["import", str(tmp_path / "none.rdb")]) == 66
    assert main(["export", str(tmp_path), str(tmp_path / "x.rdb")]) == 66


def test_a_damaged_file_is_refused_before_anything_is_sent(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = _written(tmp_path / "in.rdb", _many_keys().keyspace)
    data = bytearray(path.read_bytes())
    data[-100] ^= 1
    path.write_bytes(data)
    assert main(["import", str(path), "--port", "1"]) == 70
    assert "checksum" in capsys.readouterr().err


@pytest.mark.system
def test_file_is_imported_into_new_data_directories(tmp_path: Path) -> None:
    local = _many_keys()
    source = _written(tmp_path / "in.rdb", local.keyspace)
    cluster = Cluster(3, parent=tmp_path, settings={"raft": {"election_timeout_ms": 1_000}})
    into = [word for node in cluster.nodes for word in ("--into", f"{node.id}={node.data_dir}")]
    assert main(["import", str(source), *into, "--cluster", "ironkv-throwaway", "--quiet"]) == 0
    try:
        cluster.start()
        with cluster.connect_to_leader() as client:
            for db in local.keyspace.used():
                client.call("SELECT", db.index)
                assert client.call("DBSIZE") == len(db)
            assert client.call("FCALL", "f", 0) == b"here"
            client.call("SELECT", 0)
            local.index = 0
            for key in list(local.db.keys())[:40]:
                assert client.call("DUMP", key) == meaning(local.ask([b"DUMP", key]))
        assert main(["import", str(source), *into, "--quiet"]) == 1, "the directories are not empty"
    finally:
        cluster.close()
