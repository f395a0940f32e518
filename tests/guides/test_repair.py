"""The remedies of docs/repair.md for a cluster without shards."""

import re
import shutil
import socket
from pathlib import Path

import pytest

from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.raft.messages import Entry, EntryKind, Persist, WriteId
from ironkv.state.machine import entry_codec
from ironkv.testing import Cluster, Node, wait_for
from tests.guides.by_hand import move_away, set_cluster, start_as_printed
from tests.guides.history import assert_has_all_data, cluster_with_history, wait_for_vote
from tests.guides.sections import Section, shell
from tests.programs import ANY_REDIS
from tests.support.disk_faults import flip_in

pytestmark = pytest.mark.system

DAMAGED = "A node whose disk is lost or damaged"


def refusal_of(node: Node) -> str:
    """Start a damaged node, and return its last words."""
    node.start()
    assert node.exit_status(60) == 70
    return node.log_tail(1)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["node1", "node3"], ids=["founder", "replacement"])
def test_a_node_whose_disk_is_damaged(cluster: Cluster, name: str) -> None:
    # The settings of the founder have the address of the first node3.
    shell(f"ironkv members transfer node3 -p {cluster['node2'].port}", cluster.directory)
    node = cluster[name]
    node.kill()
    (node.data_dir / "snapshots" / "data.mdb").write_bytes(b"damage")
    assert "If `ironkv status` shows that another node leads" in refusal_of(node)
    leader = cluster.wait_for_leader()
    section = Section("repair.md", DAMAGED, cluster.directory)
    shown = section.run("ironkv status", options=f"-p {cluster['node2'].port}", status=1)
    assert re.search(f"{leader.id} .* leader", shown)
    move_away(node.data_dir)
    cluster.start()
    assert_has_all_data(cluster)


@pytest.mark.slow
def test_one_of_two_nodes_is_replaced_by_the_data_of_the_other(cluster: Cluster) -> None:
    """This is also the remedy for two replicas that differ."""
    shell(f"ironkv members remove node2 --yes -p {cluster['node1'].port}", cluster.directory)
    cluster.nodes.pop(1).kill()
    cluster["node3"].kill()
    wait_for(lambda: cluster.leader() is None, "the leader has stepped down")
    move_away(cluster["node3"].data_dir)
    cluster.start()
    assert_has_all_data(cluster)


@pytest.mark.slow
def test_older_snapshot_replaces_a_damaged_one(tmp_path: Path) -> None:
    with cluster_with_history(tmp_path, {"snapshot": {"retain": 2}}) as cluster:
        node = cluster["node3"]
        with node.connect() as client:
            client.call("CONFIG", "SET", "snapshot.trailing_log_entries", 1000)
            client.call("CONFIG", "SET", "snapshot.trailing_log_bytes", "1mb")
            client.call("SAVE")
        node.kill()
        file = node.data_dir / "snapshots" / "data.mdb"
        file.write_bytes(file.read_bytes().replace(b"failed", b"fa1led"))  # only the newest has this key
        index = refusal_of(node).rpartition("--recover-snapshot ")[2]
        section = Section("repair.md", DAMAGED, cluster.directory)
        node.command += tuple(section.command("--recover-snapshot", {"INDEX": index}).split())
        cluster.start()
        assert_has_all_data(cluster)


@pytest.mark.slow
def test_missing_file_is_put_back(cluster: Cluster) -> None:
    cluster.kill_all()
    node = cluster["node3"]
    snapshots = node.data_dir / "snapshots"
    kept = (snapshots / "data.mdb").rename(cluster.directory / "kept")
    assert "Nothing was changed" in refusal_of(node)
    kept.rename(snapshots / "data.mdb")
    cluster.nodes.pop(0)  # so that the election needs the vote of the repaired node
    cluster.start()
    assert_has_all_data(cluster)


def diagnosis(node: Node) -> str:
    return " ".join(shell(f"ironkv doctor -p {node.port} || true", node.directory).split())


@pytest.mark.slow
@pytest.mark.parametrize("is_alone", [False, True])
def test_files_of_a_running_node_were_deleted(cluster: Cluster, is_alone: bool) -> None:
    node = cluster["node1"]
    while is_alone and len(cluster.nodes) > 1:
        shell(f"ironkv members remove {cluster.nodes[-1].id} --yes -p {node.port}", cluster.directory)
        cluster.nodes.pop().kill()
    shutil.rmtree(node.data_dir / "journal")
    wait_for(lambda: "run `ironkv backup FILE" in diagnosis(node), "the doctor notices", pause=1)
    if not is_alone:  # such a leader hands over, and a backup with --leader in that moment asks for a retry
        cluster.wait_for_leader(other_than=node)
    Section("backup.md", "Take a backup", cluster.directory).run(
        "ironkv backup monday", options=f"-p {node.port}"
    )
    node.stop()
    move_away(node.data_dir)
    if is_alone:
        values = {"new/node1 --into node2=new/node2 --into node3=new/node3": node.data_dir}
        option = Section("repair.md", DAMAGED, cluster.directory).command("--join")
        restore = Section("backup.md", "Restore a backup", cluster.directory)
        restore.run("ironkv restore monday", values, options=option)
        set_cluster(node, name="shop2")
    cluster.start()
    assert_has_all_data(cluster)


@pytest.mark.slow
def test_damage_that_a_running_node_finds(cluster: Cluster) -> None:
    section = Section("repair.md", "Damage that a running node finds", cluster.directory)
    node = cluster["node3"]
    flip_in(node.data_dir / "snapshots" / "data.mdb", b"founded")
    with node.connect(60) as client:
        client.call(section.command("SAVE"))
    wait_for(lambda: section.command("the damage") in node.log_tail(), "the node repairs the damage")
    assert "corruption:" in diagnosis(node)
    node.kill()
    cluster.start()
    assert_has_all_data(cluster)


def test_single_server_follows_its_own_advice(tmp_path: Path) -> None:
    with Cluster(1, parent=tmp_path) as single:
        (node,) = single.nodes
        single.write("SET", "kept", "yes")
        single.write("SAVE")
        single.write("SET", "lost", "yes")
        node.kill()
        (node.data_dir / "journal" / "wal").write_bytes(b"")
        advice = refusal_of(node)
        (command,) = re.findall("`(ironkv recover .*?)`", advice)
        printed = shell(command, single.directory, typed="NEW_NAME\n")
        assert not re.search("other node|leader|empty", advice + printed)
        start_as_printed(single, node, printed)
        assert single.write("GET", "kept") == b"yes"


@pytest.mark.parametrize(
    ("name", "differs"),
    [("node1", False), pytest.param("node3", True, marks=pytest.mark.slow)],
    ids=["founder", "replacement that waits for data"],
)
def test_when_a_majority_is_lost_for_good(cluster: Cluster, name: str, differs: bool) -> None:
    section = Section("repair.md", "When a majority is lost for good", cluster.directory)
    node = cluster[name]
    for lost in cluster.followers(node):
        lost.kill()
    wait_for(lambda: cluster.leader() is None, "no node leads")
    found = " ".join(shell(f"ironkv doctor -p {node.port}", cluster.directory, status=2).split())
    assert "see docs/repair.md" in found
    assert "relocate" not in found, "settings that lack a replacement are no sign of a move"
    node.kill()
    if differs:
        (node.data_dir / "refetch").write_text("1\n")
    assert "last entry" in section.run("ironkv dump", {"DIR": node.data_dir})
    start_as_printed(cluster, node, section.run("ironkv recover", {"node3": name}, typed="shop2\n"))
    cluster.nodes.append(cluster.newcomer("node4", node, {"name": "shop2"}))
    cluster.start()
    wait_for_vote(cluster, "node4")
    assert_has_all_data(cluster)


@pytest.mark.slow
def test_restore_from_volume_snapshots(cluster: Cluster) -> None:
    section = Section("backup.md", "Restore from volume snapshots", cluster.directory)
    *older, newest = cluster.nodes
    cluster.kill_all()
    copies = [shutil.copytree(node.data_dir, cluster.directory / f"copy-{node.id}") for node in older]
    cluster.start()
    for _ in range(20):
        cluster.write("INCR", "since the copies")
    cluster.wait_until_level()
    with newest.connect() as client:
        client.call("SAVE")
    cluster.kill_all()
    for node, copy in zip(older, copies, strict=True):
        move_away(node.data_dir)
        copy.rename(node.data_dir)
        node.start()
    cluster.wait_for_leader()
    assert section.command("this node has") in refusal_of(newest)
    assert "does not start while" in refusal_of(newest)

    cluster.kill_all()
    assert "last entry" in section.run("ironkv dump", {"DIR": newest.data_dir})
    start_as_printed(cluster, newest, section.run("ironkv recover", {"node3": newest.id}, typed="shop2\n"))
    cluster.nodes.append(cluster.newcomer("node4", newest, {"name": "shop2"}))
    cluster.start()
    wait_for_vote(cluster, "node4")
    assert cluster.write("GETDEL", "since the copies") == b"20"
    assert_has_all_data(cluster)


def append_failing_entry(cluster: Cluster) -> int:
    """Give all stopped nodes an entry whose second item cannot be applied, and return its index."""
    ends = set()
    for node in cluster.nodes:
        with OfflineNode(node.data_dir, writable=True) as stopped:
            last = stopped.last
            term = stopped.journal.term_at_open
            stamp_ms = stopped.state(last).keyspace.stamp_ms
            data = entry_codec.encode(stamp_ms, [[b"SET", b"beside", b"1"], [b"OFTHEFUTURE", b"k"]])
            entry = Entry(last + 1, term, EntryKind.BATCH, data)
            stopped.journal.write(Persist(WriteId(1, term, entry.index), term, None, last, (entry,)))
            ends.add(entry.index)
    (index,) = ends
    return index


@pytest.mark.slow
def test_when_one_entry_stops_every_node(cluster: Cluster) -> None:
    section = Section("repair.md", "When one entry stops every node", cluster.directory)
    cluster.kill_all()
    index = append_failing_entry(cluster)
    for node in cluster.nodes:
        node.start()
    wait_for(lambda: sum(node.process() is None for node in cluster.nodes) >= 2, "the majority has stopped")
    cluster.kill_all()
    section.run("ironkv dump DIR --log", {"DIR": "data/node1", "81": index})
    assert b"OFTHEFUTURE" in (cluster.directory / "lost.resp").read_bytes()
    for node in cluster.nodes:
        printed = section.run("ironkv skip", {"$DATA/node1": node.data_dir}, status=1)
        shell(re.findall("(?m)^  (ironkv skip .*)", printed)[0], cluster.directory)
    assert "was skipped" in section.run("ironkv verify", options="data/node?")
    cluster.start()
    assert_has_all_data(cluster)
    assert cluster.write("GET", "beside") == b"1"


def is_busy(node: Node) -> bool:
    with node.connect() as client:
        return "BUSY" in str(client.pipeline([("GET", "founded")]))


@pytest.mark.slow
def test_scripts_that_hang(cluster: Cluster) -> None:
    section = Section("repair.md", "Scripts that hang or crash", cluster.directory)
    leader = cluster.wait_for_leader()
    with leader.connect() as operator, socket.create_connection((leader.host, leader.port)) as client:
        operator.call("CONFIG", "SET", "busy-reply-threshold", 100)
        endless = b"""EVAL "redis.call('DEL', 'founded') while true do end" 0\r\n"""
        client.sendall(endless)
        wait_for(lambda: is_busy(leader), "the script runs")
        operator.call(*section.command("SCRIPT").split())
        assert b"killed" in client.recv(1000)
        library = "#!lua name=hangs\nredis.register_function('endless', function() while true do end end)"
        operator.call("FUNCTION", "LOAD", library)
        client.sendall(b"FCALL endless 0\r\n")
        wait_for(lambda: is_busy(leader), "the function runs")
        operator.call(*section.command("FUNCTION").split())
        assert b"killed" in client.recv(1000)
        client.sendall(endless)
        wait_for(lambda: is_busy(leader), "the script runs again")
        leader.kill()
    cluster.start()
    assert_has_all_data(cluster)


@pytest.mark.slow
def test_inspect_a_data_directory(cluster: Cluster, tmp_path: Path) -> None:
    section = Section("offline-tools.md", "Inspect a data directory", cluster.directory)
    redis_cli = ANY_REDIS.require().program("cli")
    cluster.kill_all()
    assert 'SET "failed" "4"' in section.run("ironkv dump $DATA/node1 --log")
    verify = Section("offline-tools.md", "Verify data directories", cluster.directory)
    assert "the directories agree" in verify.run("ironkv verify $DATA/node1")
    recover = Section("offline-tools.md", "Recover a cluster from one node", cluster.directory)
    assert "Unconfirmed entries become committed" in recover.run("ironkv recover $DATA/node1")
    with Cluster(1, parent=tmp_path) as other:
        pipe = section.command("--format resp", {"redis-cli": f"{redis_cli} -p {other.nodes[0].port}"})
        shell(f"ironkv dump data/node3 {pipe}", cluster.directory)
        assert_has_all_data(other)


@pytest.mark.slow
def test_shrink_a_data_directory(cluster: Cluster) -> None:
    section = Section("offline-tools.md", "Shrink a data directory", cluster.directory)
    cluster["node3"].stop()
    section.run("ironkv compact DIR", {"DIR": "data/node3"})
    cluster.start()
    assert_has_all_data(cluster)
