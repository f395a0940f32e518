"""`ironkv backup` and `ironkv restore`: from a running node to a file, and from the file to a new cluster."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.cli.__main__ import main
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.errors import FatalError
from ironkv.modules.archive.cli.backups import opened
from ironkv.modules.archive.store.backup_file import Writer
from ironkv.modules.archive.store.objects import stamp_of
from ironkv.storage.snapshots.store import Manifest
from ironkv.testing import Cluster, Node, wait_for
from tests.modules.archive.helpers import ironkv
from tests.support.write_load import WriteLoad

pytestmark = pytest.mark.system

CALM = {"raft": {"election_timeout_ms": 1_000}}


def fill(client: Client) -> None:
    client.pipeline([("SET", f"key{n}", f"value{n}") for n in range(500)])
    client.pipeline(
        [
            ("HSET", "hash", *range(40)), ("RPUSH", "list", *range(300)), ("SADD", "set", "a", "b"),
            ("ZADD", "zset", 1.5, "a", 2, "b"), ("XADD", "stream", "5-1", "f", "v"),
            ("XGROUP", "CREATE", "stream", "g", 0), ("PEXPIRE", "key1", 10_000_000),
            ("SCRIPT", "LOAD", "return 'kept'"), ("SELECT", 3), ("SET", "elsewhere", "x"), ("SELECT", 0),
        ]
    )  # fmt: skip


def holdings(client: Client) -> list[Any]:
    found = client.pipeline(
        [
            ("DBSIZE",), ("MGET", *(f"key{n}" for n in range(0, 500, 7))), ("HGETALL", "hash"),
            ("LRANGE", "list", 0, -1), ("SMEMBERS", "set"), ("ZRANGE", "zset", 0, -1, "WITHSCORES"),
            ("XRANGE", "stream", "-", "+"), ("PEXPIRETIME", "key1"),
            ("EVALSHA", "831718c21eb8cace8e6f31e7782a9d8e38ed5600", 0),
            ("SELECT", 3), ("GET", "elsewhere"), ("SELECT", 0),
        ]
    )  # fmt: skip
    return [str(each) if isinstance(each, ErrorReply) else each for each in found]


def back_up(node: Node, path: Path) -> None:
    assert main(["backup", str(path), "--port", str(node.port), "--force"]) == 0
    assert main(["backup", str(path), "--verify"]) == 0


def test_backup_under_load_is_restored_into_a_new_cluster(tmp_path: Path) -> None:
    file = tmp_path / "monday.backup"
    with Cluster(parent=tmp_path, settings=CALM) as old:
        with old.connect_to_leader() as client:
            fill(client)
        old.wait_until_level()
        with WriteLoad.on([old.wait_for_leader()], writers=4) as load:
            load.wait_acknowledged(200)
            for node in old.nodes:
                back_up(node, file)
            load.wait_acknowledged(100)
        back_up(old.wait_for_leader(), file)
        with old.connect_to_leader() as client:
            expected = holdings(client)
            client.call("SET", "after", "the backup")
    new = Cluster(parent=tmp_path, settings={**CALM, "cluster": {"name": "restored"}})
    into = [word for node in new.nodes for word in ("--into", f"{node.id}={node.data_dir}")]
    assert main(["restore", str(file), "--cluster", "restored", *into]) == 0
    try:
        new.start()
        with new.connect_to_leader() as client:
            assert expected[8] == b"kept"
            assert holdings(client) == expected
            assert client.call("EXISTS", "after") == 0
            assert load.check(client) == []
            assert client.call("SET", "new", "life") == "OK"
        new.wait_until_level()
        new.stop()
        assert main(["verify", *(str(node.data_dir) for node in new.nodes)]) == 0
    finally:
        new.close()


def test_backup_of_the_leader_waits_for_an_election(tmp_path: Path) -> None:
    with Cluster(2, parent=tmp_path) as cluster, ThreadPoolExecutor() as pool:
        leader = cluster.wait_for_leader()
        (follower,) = cluster.followers()
        leader.kill()
        wait_for(lambda: (facts := follower.facts()) and not facts.leader[0], "the leader is missed")
        status = pool.submit(main, ["backup", str(tmp_path / "b"), "--leader", "--port", str(follower.port)])
        cluster.start()
        assert status.result() == 0


def test_leader_without_a_majority_is_not_backed_up_as_current(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until its election timeout, such a node claims to lead, although it may have a successor."""
    monkeypatch.setattr("ironkv.modules.archive.cli.backup.LEADER_S", 1.0)
    without_lease = {"raft": {**CALM["raft"], "reads": "read_index"}}
    with Cluster(2, parent=tmp_path, settings=without_lease) as cluster:
        leader = cluster.wait_for_leader()
        cluster.write("SET", "a", 1)
        words = ["backup", str(tmp_path / "b"), "--port", str(leader.port)]
        next(node for node in cluster.nodes if node is not leader).kill()
        assert main([*words, "--leader"]) == 69
        assert not (tmp_path / "b").exists()
        assert main(words) == 0


def test_user_who_may_not_ask_for_the_leader_gets_every_acknowledged_write(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with Cluster(parent=tmp_path) as cluster:
        rights = ["+ironkv|backup", "+ironkv|records", "+ironkv|entries", "+info"]
        cluster.write("ACL", "SETUSER", "backup", "on", ">secret", *rights)
        cluster.write("SET", "a", 1)
        login = ["--port", str(cluster.followers()[0].port), "--user", "backup", "--password", "secret"]
        assert main(["backup", str(tmp_path / "b"), "--leader", *login]) == 0
        assert ", 1 key, " in capsys.readouterr().out


def test_node_that_is_left_behind_is_not_backed_up_silently(tmp_path: Path) -> None:
    with Cluster(parent=tmp_path) as cluster:
        leader = cluster.wait_for_leader()
        removed, last = cluster.followers()
        cluster.write("SET", "a", 1)
        cluster.wait_until_level()

        def complaint(node: Node) -> str:
            return ironkv("backup", tmp_path / "b", "--port", node.port, "--force", "-q").err

        assert not complaint(removed)
        cluster.write("RAFT", "REMOVE", removed.id)
        wait_for(lambda: complaint(removed), "the removed node is refused, or warned of")
        leader.kill()
        wait_for(lambda: "does not know a leader" in complaint(last), "the last node is warned of")


def test_json_document_above_the_limit_is_restored(tmp_path: Path) -> None:
    file = tmp_path / "large.backup"
    text = b'"%b"' % (b"x" * (4 << 20))
    with Cluster(1, parent=tmp_path) as old, old.connect_to_leader() as client:
        client.call("CONFIG", "SET", "limits.max_json_document_bytes", "8mb")
        client.call("JSON.SET", "large", "$", text)
        back_up(old.nodes[0], file)
    new = Cluster(1, parent=tmp_path, settings={"cluster": {"name": "restored"}})
    into = f"{new.nodes[0].id}={new.nodes[0].data_dir}"
    assert main(["restore", str(file), "--cluster", "restored", "--into", into]) == 0
    with new, new.connect_to_leader() as client:
        assert client.call("JSON.GET", "large") == text


def test_backup_and_journal_restore_a_point_in_time(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "b"
    with Cluster(1, parent=tmp_path) as cluster:
        node = cluster.nodes[0]
        with node.connect() as client:
            client.call("SET", "counter", 0)
            back_up(node, file)
            for _ in range(10):
                client.call("INCR", "counter")
        node.terminate()
        node.stop()
        with opened(file) as reader:
            index = reader.header.manifest.index
        capsys.readouterr()
        words = ["--cluster", "c2", "--journal", str(node.data_dir), "--json"]
        assert (
            main(["restore", str(file), *words, "--into", f"n={tmp_path / 'r1'}", "--at", str(index + 4)])
            == 0
        )
        assert json.loads(capsys.readouterr().out)["index"] == index + 4
        assert counter(tmp_path / "r1") == b"4"
        with OfflineNode(node.data_dir) as stopped:
            stamps = [stamp for entry in stopped.entries(index + 1) if (stamp := stamp_of(entry))]
        assert (
            main(["restore", str(file), *words, "--into", f"n={tmp_path / 'r2'}", "--at", str(stamps[6])])
            == 0
        )
        assert int(counter(tmp_path / "r2")) >= 7
        assert main(["restore", str(file), *words, "--into", f"n={tmp_path / 'r3'}"]) == 0
        assert counter(tmp_path / "r3") == b"10"
        assert (
            main(["restore", str(file), *words, "--into", f"n={tmp_path / 'r4'}", "--at", "yesterday"]) == 64
        )
        for at in (str(index - 1), "99999", "2001-01-01T00:00:00Z"):
            assert main(["restore", str(file), *words, "--into", f"n={tmp_path / 'r5'}", "--at", at]) == 1
        assert not (tmp_path / "r5").exists()
    with Cluster(1, parent=tmp_path, settings={"cluster": {"name": "foreign"}}) as cluster:
        cluster.nodes[0].terminate()
        cluster.nodes[0].stop()
        words = ["--cluster", "c2", "--journal", str(cluster.nodes[0].data_dir)]
        assert main(["restore", str(file), *words, "--into", f"n={tmp_path / 'r6'}"]) == 1


def counter(path: Path) -> bytes:
    with OfflineNode(path) as node:
        value = node.state().keyspace.database(0).string(b"counter")
        assert value is not None
        return value


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """Return a small backup."""
    path = tmp_path / "small"
    with Cluster(1, parent=tmp_path) as cluster:
        with cluster.nodes[0].connect() as client:
            client.call("SET", "a", "b")
        back_up(cluster.nodes[0], path)
    return path


@pytest.mark.slow
def test_every_flipped_or_missing_byte_is_detected(file: Path, tmp_path: Path) -> None:
    data = file.read_bytes()
    damaged = tmp_path / "damaged"
    for place in range(len(data)):
        for spoiled in (data[:place], data[:place] + bytes([data[place] ^ 1]) + data[place + 1 :]):
            damaged.write_bytes(spoiled)
            with pytest.raises(FatalError), opened(damaged) as reader:
                list(reader.records())
    for place in range(len(data.rstrip(b"\0"))):  # the last checksum may end in zeros by itself
        damaged.write_bytes(data[:place] + bytes(len(data) - place))
        assert main(["backup", str(damaged), "--verify"]) == 70, "zeros to the end"
    damaged.write_bytes(data + b"x")
    assert main(["backup", str(damaged), "--verify"]) == 70


def test_missing_record_is_detected_despite_valid_checksums(file: Path, tmp_path: Path) -> None:
    """All checksums of the file are valid. Only the digest of the state reveals the loss."""
    with opened(file) as reader:
        header = reader.header
        records = [record for batch in reader.records() for record in batch]
    for place in range(len(records)):
        lacking = tmp_path / f"lacking{place}"
        with lacking.open("wb") as out:
            writer = Writer(out, header)
            writer.add([part for record in records[:place] + records[place + 1 :] for part in record])
            writer.finish()
        assert main(["backup", str(lacking), "--verify"]) == 70
    assert main(["backup", str(file), "--verify"]) == 0


@pytest.mark.smoke
def test_invalid_arguments_and_occupied_directories_are_refused(file: Path, tmp_path: Path) -> None:
    into = ["--into", f"n={tmp_path / 'x'}"]
    assert main(["restore", str(tmp_path / "nowhere"), "--cluster", "c2", *into]) == 66
    with opened(file) as reader:
        name = reader.header.cluster
    assert main(["restore", str(file), "--cluster", name, *into]) == 1
    assert main(["restore", str(file), "--cluster", name, *into, "--same-name"]) == 0
    assert main(["restore", str(file), "--cluster", "c2", *into]) == 1, "not empty"
    shutil.rmtree(tmp_path / "x")
    same = f"m={tmp_path}/./x"
    inside = f"m={tmp_path}/x/m"
    for wrong in (["--into", "n"], [*into, "--into", same], [*into, "--into", inside]):
        assert main(["restore", str(file), "--cluster", "c2", *wrong]) == 64
        assert main(["import", "dump.rdb", *wrong]) == 64
    assert main(["restore", str(file), "--cluster", "c2", *into, "--at", "5"]) == 64
    assert main(["backup", str(file), "--port", "1"]) == 1, "it is there already"
    assert main(["backup", str(tmp_path / "y"), "--port", "1"]) == 69


def test_a_request_for_records_that_do_not_exist_is_no_internal_error(tmp_path: Path) -> None:
    """A slow backup sends such a request if the node has given up the snapshot to free disk space."""
    with Cluster(1, parent=tmp_path) as cluster, cluster.nodes[0].connect() as client:
        client.call("SET", "a", "b")
        begun: Any = client.call("IRONKV", "BACKUP")
        for index, after in ((999, ""), (Manifest.unpacked(begun[0]).index, "no key")):
            with pytest.raises(ErrorReply):
                client.call("IRONKV", "RECORDS", index, after)
            assert info(client.call("INFO", "stats"))["ironkv_total_obstacles"] == "0"


def test_snapshots_work_after_a_client_abandoned_its_backup(tmp_path: Path) -> None:
    with Cluster(1, parent=tmp_path) as cluster, cluster.nodes[0].connect() as client:
        client.call("SET", "a", "b")
        client.call("IRONKV", "BACKUP")
        with pytest.raises(ErrorReply, match="no snapshot 999"):
            client.call("IRONKV", "RECORDS", 999, "")
        for turn in range(3):
            client.call("SET", "a", turn)
            wait_for(lambda: client.call("SAVE") == "OK", "saved")


@pytest.mark.parametrize("is_cluster", [False, pytest.param(True, marks=pytest.mark.nightly)])
def test_journal_of_another_cluster_with_the_same_name_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], is_cluster: bool
) -> None:
    with Cluster(1, parent=tmp_path, settings={"cluster": {"enabled": is_cluster}}) as cluster:
        node = cluster.nodes[0]
        cluster.write("SET", "counter", 0)
        back_up(node, tmp_path / "b")
        cluster.write("INCR", "counter")
        node.stop()
        words = ["restore", str(tmp_path / "b"), "--cluster", "c2", "--journal", str(node.data_dir)]
        assert main([*words, "--into", f"n={tmp_path / 'own'}"]) == 0

        shutil.rmtree(node.data_dir)
        cluster.start()
        for _ in range(10):
            cluster.write("INCR", "counter")
        node.stop()
        assert main([*words, "--into", f"n={tmp_path / 'mixed'}"]) == 1
    assert "another cluster of the same name" in capsys.readouterr().err
