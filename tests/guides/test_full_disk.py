"""The remedies for a full disk in docs/repair.md, and the limit of planning.md, on small disks."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from ironkv.admin.client.connection import Client, ErrorReply
from ironkv.testing import Cluster, Node, wait_for
from tests.guides.history import assert_has_all_data
from tests.guides.sections import Section, shell
from tests.support.small_disk import fill_completely, small_disk
from tests.support.write_load import WriteLoad

pytestmark = pytest.mark.system

VALUE_BYTES = 20_000


@contextmanager
def on_small_disks(cluster: Cluster, parent: Path, size_mb: int) -> Iterator[list[Path]]:
    """Kill the nodes, and give each a disk of its own. Their data directories become links."""
    cluster.kill_all()
    with ExitStack() as stack:
        disks = [stack.enter_context(small_disk(parent / node.id, size_mb << 10)) for node in cluster.nodes]
        for node, disk in zip(cluster.nodes, disks, strict=True):
            shutil.move(node.data_dir, disk / "data")
            node.data_dir.symlink_to(disk / "data")
        yield disks


def reply_of(node: Node, *request: str | bytes) -> str:
    try:
        with node.connect(30) as client:
            return str(client.call(*request))
    except (ErrorReply, OSError) as error:
        return str(error)


def fill(cluster: Cluster, repeats: int = 1) -> int:
    """Write random values, which compress by the factor `repeats`, until one is refused. Return the count."""
    with cluster.wait_for_leader().connect(30) as client:
        for count in range(200_000):
            try:
                client.call("SET", f"key{count}", os.urandom(VALUE_BYTES // repeats) * repeats)
            except ErrorReply as error:
                if "MiB missing" not in str(error):
                    raise
                return count
    raise AssertionError("no write was refused")


def diagnosis(cluster: Cluster, section: Section) -> str:
    command = f"{section.command('ironkv doctor')} --port {cluster.nodes[0].port} || true"
    return " ".join(shell(command, cluster.directory).split())


def delete_half(cluster: Cluster, section: Section, count: int) -> None:
    """Delete every second key."""
    keys = " ".join(f"key{number}" for number in range(0, count, 2))
    cluster.write(*section.command("UNLINK", {"key": keys}).split())
    cluster.wait_until_level()


def wait_for_writes(cluster: Cluster) -> None:
    def has_space(node: Node) -> bool:
        return "ironkv_writes_refused:no" in reply_of(node, "INFO", "persistence")

    wait_for(lambda: all(map(has_space, cluster.nodes)), "all nodes have space", 60)
    wait_for(lambda: reply_of(cluster.wait_for_leader(), "SET", "probe", "x") == "OK", "writes are back")


@pytest.mark.parametrize(
    ("size_mb", "nodes", "repeats"),
    [
        (100, 1, 1),
        *(
            pytest.param(*case, marks=pytest.mark.nightly)
            for case in [(170, 1, 1), (170, 3, 1), (170, 1, 4), (1024, 1, 1), (1024, 3, 1)]
        ),
    ],
)
def test_deleting_half_of_the_keys_brings_writes_back(
    tmp_path: Path, size_mb: int, nodes: int, repeats: int
) -> None:
    settings = {"raft": {"election_timeout_ms": 1_000}}
    with (
        Cluster(nodes, parent=tmp_path, settings=settings) as cluster,
        on_small_disks(cluster, tmp_path, size_mb),
    ):
        cluster.start()
        count = fill(cluster, repeats)
        assert count * VALUE_BYTES > (size_mb << 20) / (4 if repeats == 1 else 2)
        cluster.kill_all()
        cluster.start()
        delete_half(cluster, Section("repair.md", "A full disk", cluster.directory), count)
        wait_for_writes(cluster)
        assert cluster.write("DBSIZE") == count // 2 + 1


def test_single_server_reads_after_a_restart_on_a_full_disk(tmp_path: Path) -> None:
    with Cluster(1, parent=tmp_path) as cluster:
        (node,) = cluster.nodes
        for _ in range(10):
            cluster.write("INCR", "count")
        with on_small_disks(cluster, tmp_path, 48) as (disk,):
            filler = fill_completely(disk)
            node.start()
            wait_for(lambda: "b'" in reply_of(node, "GET", "count"), "it reads")
            assert reply_of(node, "GET", "count") == "b'10'"
            assert reply_of(node, "INCR", "count").startswith("MISCONF the disk is full")
            filler.unlink()
            wait_for_writes(cluster)


def has_tried_to_elect(cluster: Cluster) -> bool:
    """Return whether a node leads, or cannot store its vote. Free pages in the journals decide which."""
    waits = any("aof_last_write_status:err" in reply_of(node, "INFO") for node in cluster.nodes)
    return waits or cluster.leader() is not None


@pytest.mark.slow
def test_a_full_disk(cluster: Cluster, tmp_path: Path) -> None:
    section = Section("repair.md", "A full disk", cluster.directory)
    with on_small_disks(cluster, tmp_path, 64) as disks:
        cluster.start()
        delete_half(cluster, section, fill(cluster))
        wait_for_writes(cluster)

        cluster.kill_all()
        fillers = [*map(fill_completely, disks)]
        for node in cluster.nodes:
            node.start()
        wait_for(
            lambda: all("MiB missing" in reply_of(node, "INFO") for node in cluster.nodes), "they notice"
        )
        wait_for(lambda: has_tried_to_elect(cluster), "the first election timeout is over")
        found = diagnosis(cluster, section)
        assert found.count("MiB missing") == 3, found
        assert "a majority of the nodes is up" not in found

        fillers[0].unlink()
        shell(f"mount -o remount,size=128m {disks[1]}", tmp_path)
        moved = cluster["node3"]
        moved.stop()
        assert "--into" in shell(f"ironkv compact {moved.data_dir}", tmp_path, status=1)
        section.run("ironkv compact", {"DIR": moved.data_dir, "NEW": tmp_path / "larger"})
        moved.start()
        assert moved.exit_status(30) == 70
        assert "was moved" in moved.log_tail()
        moved.data_dir.unlink()
        moved.data_dir.symlink_to(tmp_path / "larger")
        cluster.start()
        wait_for_writes(cluster)
        assert_has_all_data(cluster)
        assert "missing" not in diagnosis(cluster, section)


@pytest.mark.slow
def test_a_full_leader_hands_over(cluster: Cluster, tmp_path: Path) -> None:
    with on_small_disks(cluster, tmp_path, 64) as disks:
        cluster.start()
        full = cluster.wait_for_leader()
        connect = partial(Client, "127.0.0.1", cluster.proxy().port, 60)
        with WriteLoad([connect] * 2) as load:
            load.wait_acknowledged(20)
            filler = fill_completely(disks[cluster.nodes.index(full)])
            cluster.wait_for_leader(other_than=full)
            load.wait_acknowledged(20)
        assert load.errors == []
        filler.unlink()
        with cluster.connect_to_leader() as client:
            assert load.check(client) == []
        assert_has_all_data(cluster)
