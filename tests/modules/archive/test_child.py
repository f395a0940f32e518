"""Real nodes with `archive.url`, which run the uploader as their child."""

import contextlib
import os
import re
import shutil
import signal
import sys
from pathlib import Path

import pyrage
import pytest

from ironkv.admin.client.connection import ErrorReply, info
from ironkv.admin.local.nodes import NodeFileSettings
from ironkv.testing import Cluster, Node, Server, ShardedCluster, wait_for
from tests.modules.archive.helpers import at_owner, ironkv, mark_of, restore, state_of
from tests.support.archives import archiving, wait_until_uploaded
from tests.support.certificates import Authority
from tests.support.shard_directories import restore as restore_shards
from tests.support.shard_directories import state_of as state_in

pytestmark = [pytest.mark.system, pytest.mark.skipif(sys.platform != "linux", reason="it looks at /proc")]


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"file://{tmp_path}/archive"


def child_of(node: Node) -> int:
    """Return the process id of the uploader that a node has started last."""
    return int(re.findall(r"started the uploader for \S+ as process (\d+)", node.log_path.read_text())[-1])


def is_running(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def problem_of(node: Node) -> str:
    with node.connect() as client:
        return info(client.call("INFO", "persistence")).get("ironkv_archive0_problem", "")


def test_leader_archives_without_a_password_and_the_next_one_goes_on(url: str, tmp_path: Path) -> None:
    identity = pyrage.x25519.Identity.generate()
    (key := tmp_path / "key").write_text(str(identity))
    with Cluster(settings=archiving(url, recipients=str(identity.to_public()))) as cluster:
        first = cluster.wait_for_leader()
        wait_until_uploaded(first)
        child = child_of(first)
        assert b"IRONKV_" not in Path(f"/proc/{child}/environ").read_bytes()
        os.kill(child, signal.SIGSTOP)  # so it cannot notice the end of its node by itself
        first.kill()
        wait_for(lambda: not is_running(child), "the child ends with its node")
        second = cluster.wait_for_leader()
        with second.connect() as client:
            assert client.call("CONFIG", "GET", "archive.url") == [b"archive.url", url.encode()]
            assert "immutable" in str(client.pipeline([("CONFIG", "SET", "archive.url", "file:///else")]))
            wait_until_uploaded(second)
            assert b"uploader" not in client.call("CLIENT", "LIST")
            client.call("ACL", "SETUSER", "admin", "on", ">secret", "+@all", "~*")
            client.call("AUTH", "admin", "secret")
            client.call("ACL", "SETUSER", "default", "off", "-@all")
            client.call("CLIENT", "KILL", "TYPE", "normal")
            client.call("SET", "last", "write")
            client.call("CONFIG", "SET", "maxclients", 1, "limits.rate_limit_user_commands", 1)
        second.stop()
        assert not is_running(child_of(second))
    assert restore(url, tmp_path / "new").status == 77
    assert restore(url, tmp_path / "new", "-i", key).json
    assert state_in(tmp_path / "new").database(0).find(b"last") == b"write"


def test_child_is_started_again_and_continues_a_restored_node_but_no_empty_one(
    url: str, tmp_path: Path
) -> None:
    with Server(settings=archiving(url)) as node:
        at_owner(node.access, "SET", "a", 1)
        wait_until_uploaded(node)
        os.kill(child_of(node), signal.SIGKILL)
        wait_for(lambda: "signal 9" in problem_of(node), "the node reports the crash")
        wait_for(lambda: not problem_of(node), "the next child uploads")

        node.kill()
        shutil.rmtree(node.data_dir)
        node.start()
        wait_for(lambda: "was not restored from it" in problem_of(node), "the empty node is refused")
        doctor = ironkv("doctor", "-p", node.port)
        assert (doctor.status, f"not archived to {url}" in doctor.out) == (2, True)

        node.kill()
        shutil.rmtree(node.data_dir)
        words = "--cluster", "ironkv-throwaway", "--same-name", "--into", f"node1={node.data_dir}"
        assert ironkv("restore", url, *words).status == 0
        node.start()
        at_owner(node.access, "INCR", "a")
        wait_until_uploaded(node)
        assert restore(url, tmp_path / "new").json["digest"] == state_of(node).digest.hex()


@pytest.mark.nightly
def test_child_needs_no_certificate_where_all_ports_ask_for_one(url: str, tmp_path: Path) -> None:
    files = Authority(tmp_path / "authority").files("node1")
    cluster = Cluster(1, parent=tmp_path, settings={**archiving(url), "server": {"requirepass": "sesame"}})
    try:
        node = cluster.nodes[0]
        with node.settings.config.open("a") as file:
            file.write(f'\n[tls]\nport = {node.port}\ncluster = true\ncert_file = "{files.certificate}"\n')
            file.write(f'key_file = "{files.key}"\nca_cert_file = "{files.authority}"\n')
        node.settings = NodeFileSettings.read(node.settings.config)
        cluster.start()
        cluster.write("SET", "a", "x")
        wait_until_uploaded(node)
    finally:
        cluster.close()
    assert restore(url, tmp_path / "new").json
    assert state_in(tmp_path / "new").database(0).find(b"a") == b"x"


@pytest.mark.nightly
def test_frozen_child_is_replaced_and_an_emptied_bucket_is_an_error(url: str, tmp_path: Path) -> None:
    with Server(settings=archiving(url)) as node:
        wait_until_uploaded(node)
        frozen = child_of(node)
        os.kill(frozen, signal.SIGSTOP)
        at_owner(node.access, "SET", "a", 1)
        wait_until_uploaded(node)
        assert not is_running(frozen)
        shutil.rmtree(tmp_path / "archive")
        wait_for(lambda: mark_of(node)["last_loss_time"] != "0", "the idle uploader notices", 30)
        assert "was emptied" in ironkv("doctor", "-p", node.port).out


@pytest.mark.nightly
def test_each_shard_archives_itself_also_after_a_restore_of_all(url: str, tmp_path: Path) -> None:
    with ShardedCluster(2, 1, parent=tmp_path, settings=archiving(url)) as cluster:
        nodes = {name: each.nodes[0] for name, each in cluster.shards.items()}

        def write(value: str) -> None:
            for key in ("a", "b"):
                at_owner(cluster.nodes[0].access, "SET", key, value)
            for node in nodes.values():
                wait_until_uploaded(node)
            for node in nodes.values():
                node.kill()

        write("before")
        for node in nodes.values():
            shutil.rmtree(node.data_dir)
        into = {name: node.data_dir for name, node in nodes.items()}
        assert restore_shards(url, nodes, into, "--same-name").json
        for node in nodes.values():
            node.start()
        cluster.wait_until_settled()
        write("after")
    old, new = ironkv("archive", "verify", url, "--json", "-q").json["histories"]
    assert new["restored_from"]["cluster_id"] == old["cluster_id"]
    for value, more in ((b"after", ()), (b"before", ("--history", old["cluster_id"]))):
        into = {name: tmp_path / value.decode() / name for name in nodes}
        assert restore_shards(url, nodes, into, *more).json
        assert state_in(into["shard1"]).database(0).find(b"b") == value
        assert state_in(into["shard2"]).database(0).find(b"a") == value


def test_shard_that_is_lost_twice_rejoins_from_its_newest_folder(url: str, tmp_path: Path) -> None:
    settings = {**archiving(url), "cluster": {"sharded": True}}
    with ShardedCluster(2, 1, parent=tmp_path, settings=settings) as cluster:
        first, second = cluster.nodes
        rejoin = "--cluster=shard2", "--rejoin", f"--into=node1={second.data_dir}", "-p", first.port

        def lose_disk() -> None:
            second.kill()
            shutil.rmtree(second.data_dir)
            wait_for(lambda: not cluster.status().shards[1].up, "the first shard misses the second")

        def write_and_lose(value: str) -> None:
            at_owner(first.access, "SET", "a", value)
            for node in cluster.nodes:
                wait_until_uploaded(node)
            lose_disk()

        write_and_lose("first")
        (superseded,) = (each["url"] for each in ironkv("archive", "list", url, "--json").json["shards"])
        second.start()
        wait_for(lambda: "is empty" in ironkv("doctor", "-p", first.port, "--json").out, "the doctor knows")
        for node in cluster.nodes:
            found = ironkv("doctor", "-p", node.port, "--json").out
            assert "there is none for" not in found
            assert "no backup is known" not in found
        lose_disk()
        assert ironkv("restore", superseded, *rejoin).status == 0
        second.start()
        cluster.wait_until_settled()
        write_and_lose("second")
        assert ironkv("archive", "verify", url, "-q", "--max-age", 3_600).status == 0
        assert "was restored before" in ironkv("restore", superseded, *rejoin).err
        snapshots = tmp_path / "archive/shards/shard2" / cluster.status().shards[1].history / "snapshots"
        snapshots.rename(tmp_path / "corrupt")  # the remedy in the guide
        assert "was restored before" in ironkv("restore", url, *rejoin).err
        (tmp_path / "corrupt").rename(snapshots)
        assert ironkv("restore", url, *rejoin).status == 0
        assert state_in(second.data_dir).database(0).find(b"a") == b"second"


def test_node_without_the_extra_says_so(tmp_path: Path, url: str) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys\nsys.modules['obstore'] = None\n")
    with Server(settings=archiving(url), environment={"PYTHONPATH": str(tmp_path)}) as node:
        assert "with the extra `archive`" in node.log_path.read_text()
        assert "package obstore is missing" in problem_of(node)


@pytest.mark.smoke
@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.nightly)])
def test_orderly_stop_uploads_every_acknowledged_write(url: str, tmp_path: Path, size: int) -> None:
    """The leader has no child when it is stopped, and its client writes until the connection is closed."""
    cluster = Cluster(size, settings=archiving(url))
    if size == 1:  # the nightly case has the machine to itself, and must keep the real time limit
        cluster.nodes[0].command = (sys.executable, "-m", "tests.modules.archive.patient_node")
    with cluster:
        leader = cluster.wait_for_leader()
        wait_until_uploaded(leader)
        os.kill(child_of(leader), signal.SIGKILL)
        with leader.connect() as client:
            count = client.call("INCR", "count")
            for node in cluster.nodes:
                node.terminate()
            with contextlib.suppress(OSError, ErrorReply):
                while True:
                    count = client.call("INCR", "count")
        assert [node.exit_status(90) for node in cluster.nodes] == [0] * size
    assert restore(url, tmp_path / "new").json
    assert int(state_in(tmp_path / "new").database(0).find(b"count") or 0) >= count


@pytest.mark.nightly
def test_node_that_is_stopped_at_once_uploads_its_first_snapshot(url: str, tmp_path: Path) -> None:
    with Server(settings=archiving(url)) as node:
        at_owner(node.access, "SET", "a", "x")
        node.stop()
    assert restore(url, tmp_path / "new").json
    assert state_in(tmp_path / "new").database(0).find(b"a") == b"x"
