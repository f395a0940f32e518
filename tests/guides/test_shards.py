"""The remedies for shards in their guide and in members.md, on two shards that each have a history."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from ironkv.admin.local.nodes import NodeFileSettings
from ironkv.testing import Cluster, ShardedCluster, free_ports, wait_for
from tests.guides.by_hand import move_away, name_all_nodes, set_cluster, start_as_printed
from tests.guides.history import COMMAND, SETTINGS, assert_has_all_data, give_history
from tests.guides.sections import SHARDS, Section

pytestmark = [pytest.mark.system, pytest.mark.slow]

TAGS = {"shard1": b"{b}", "shard2": b"{a}"}
"""A hash tag whose slot belongs to each shard."""


class ShardsWithHistory(ShardedCluster):
    """Shards whose snapshots can be made to fail."""

    def _cluster(self) -> Cluster:
        cluster = super()._cluster()
        for node in cluster.nodes:
            node.command = COMMAND
        return cluster


@pytest.fixture
def sharded(tmp_path: Path) -> Iterator[ShardedCluster]:
    """Provide the running shards, and their backup `monday` in `tmp_path`."""
    with ShardsWithHistory(2, parent=tmp_path, settings=SETTINGS) as running:
        for name, shard in running.shards.items():
            give_history(shard, TAGS[name])
        running.wait_until_settled()
        backup = Section(SHARDS, "Back up and restore", tmp_path)
        backup.run("ironkv backup monday", options=f"-p {running.nodes[0].port}")
        yield running


def assert_whole(sharded: ShardedCluster) -> None:
    sharded.wait_until_settled()
    for name, shard in sharded.shards.items():
        assert_has_all_data(shard, TAGS[name])


def wait_until_missed(sharded: ShardedCluster) -> None:
    wait_for(lambda: not sharded.status().shards[1].up, "the first shard misses the second")


def test_a_shard_has_lost_all_its_disks_and_one_of_them_returns(
    sharded: ShardedCluster, tmp_path: Path
) -> None:
    lost = sharded.shards["shard2"]
    lost.kill_all()
    old = [move_away(node.data_dir) for node in lost.nodes]
    wait_until_missed(sharded)
    port = sharded.nodes[0].port
    section = Section(SHARDS, "A shard has lost all its disks", tmp_path)
    assert "shard2" in section.run("ironkv doctor", options=f"-p {port}", status=2)
    into = {f"node{n}=new/{n}": f"{node.id}={node.data_dir}" for n, node in enumerate(lost.nodes, 4)}
    Section(SHARDS, "Restore one shard", tmp_path).run("ironkv restore", into, options=f"-p {port}")
    name_all_nodes(lost)
    lost.start()
    assert_whole(sharded)

    node = lost["node1"]
    node.stop()
    restored = move_away(node.data_dir)
    old[0].rename(node.data_dir)
    node.start()
    wait_for((node.data_dir / "stopped").exists, "the node has stopped serving")
    node.stop()
    stopped = move_away(node.data_dir)
    restored.rename(node.data_dir)
    lost.start()
    assert_whole(sharded)

    lost.kill_all()
    section = Section(SHARDS, "A shard has stopped", tmp_path)
    start_as_printed(lost, node, section.run("ironkv recover", {"DIR": stopped}, typed="NAME\n"))
    assert_has_all_data(lost, TAGS["shard2"])


def test_a_shard_has_lost_its_majority(sharded: ShardedCluster) -> None:
    lost = sharded.shards["shard2"]
    lost.kill_all()
    wait_until_missed(sharded)
    section = Section(SHARDS, "A shard has lost its majority", lost.directory)
    address = f"127.0.0.1 -p {sharded.nodes[0].port}"
    start_as_printed(
        lost, lost["node3"], section.run("ironkv recover", {"10.0.1.1": address}, typed="shard2\n")
    )
    lost.nodes.append(lost.newcomer("node4", lost["node3"]))
    lost.start()
    assert_whole(sharded)


def restore_together(sharded: ShardedCluster, tmp_path: Path) -> None:
    """Make a new cluster from the folder `newest`, and start it."""
    section = Section(SHARDS, "The first shard is lost", tmp_path)
    first, second = sharded.shards.values()
    values = {
        "--into shard1/node1=new/1": " ".join(f"--into shard1/{n.id}=new/shard1/{n.id}" for n in first.nodes),
        "--into shard2/node4=new/4": " ".join(
            f"--into shard2/{n.id}=new/shard2/{n.id}" for n in second.nodes
        ),
        "--address shard1/node1=10.0.1.1:6379:6380": " ".join(
            f"--address shard1/{n.id}={n.address}:{n.settings.cluster_port}" for n in first.nodes
        ),
    }
    section.run("ironkv restore newest", values)
    for name, shard in sharded.shards.items():
        for node in shard.nodes:
            move_away(node.data_dir)
            (tmp_path / "new" / name / node.id).rename(node.data_dir)
        name_all_nodes(shard)
        shard.start()
    assert_whole(sharded)


def test_the_first_shard_is_lost(sharded: ShardedCluster, tmp_path: Path) -> None:
    """The newest state of the second shard is that of a standby, as after the loss of a region."""
    section = Section(SHARDS, "The first shard is lost", tmp_path)
    first, second = sharded.shards.values()
    second.write("SET", "{a}newer", "than the backup")
    second.nodes.append(second.newcomer("node4", second["node1"], {"standby": True}))
    second.start()
    first.kill_all()
    second.kill_all()
    section.run("mkdir")
    section.run("cp")
    section.run("ln", {"$DATA/node4": second.nodes.pop().data_dir})
    restore_together(sharded, tmp_path)
    assert second.write("GET", "{a}newer") == b"than the backup"


def relocate(shard: Cluster) -> None:
    """Stop a shard, and give each node another cluster port."""
    section = Section("members.md", "Change all addresses", shard.directory)
    shard.kill_all()
    for node in shard.nodes:
        (port,) = free_ports(1)
        set_cluster(node, port=port)
        node.settings = NodeFileSettings.read(node.settings.config)
    name_all_nodes(shard)
    for node in shard.nodes:
        section.run("ironkv relocate", {"/etc/ironkv/node1.toml": node.settings.config})


def test_shards_change_their_addresses_one_at_a_time(sharded: ShardedCluster, tmp_path: Path) -> None:
    section = Section(SHARDS, "Operate shards", tmp_path)
    for shard in sharded.shards.values():
        relocate(shard)
        shard.start()
        assert_whole(sharded)
        section.run("ironkv shards", options=f"-p {sharded.nodes[0].port}")
    sharded.move("0", "shard2")


def test_all_shards_change_their_addresses_at_once(sharded: ShardedCluster, tmp_path: Path) -> None:
    """The operator has tried `ironkv relocate` first, after which the shards cannot find each other."""
    for shard in sharded.shards.values():
        relocate(shard)
    (tmp_path / "newest").mkdir()
    for name, shard in sharded.shards.items():
        shard.start()
        assert_has_all_data(shard, TAGS[name])
        shard.kill_all()
        (tmp_path / "newest" / name).symlink_to(shard["node3"].data_dir)
    restore_together(sharded, tmp_path)
    sharded.move("0", "shard2")


@pytest.mark.parametrize(
    ("name", "slot", "to", "reason"),
    [("shard1", "0", "shard2", "never had"), ("shard2", "16383", "shard1", "to another owner")],
    ids=["first", "second"],
)
def test_a_shard_that_was_set_back_gets_its_newest_volumes(
    sharded: ShardedCluster, name: str, slot: str, to: str, reason: str
) -> None:
    shard = sharded.shards[name]
    assert reason in Section(SHARDS, "A shard has stopped", shard.directory).text
    data = shard.directory / "data"
    old = shard.directory / "old"
    shard.kill_all()
    shutil.copytree(data, old)
    shard.start()
    sharded.wait_until_settled()
    sharded.move(slot, to)
    shard.kill_all()
    newest = move_away(data)
    old.rename(data)
    for node in shard.nodes:
        node.start()
    wait_for(lambda: any(reason in node.log_tail() for node in shard.nodes), "the shard has stopped", 60)

    shard.kill_all()
    move_away(data)
    newest.rename(data)
    shard.start()
    assert_whole(sharded)
