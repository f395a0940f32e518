"""The sections of undo.md and repair.md on a mistaken flush, replicas that differ, slowness and memory."""

import re
import shutil
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ironkv import exit_status
from ironkv.admin.client.access import Access
from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Argument, info
from ironkv.storage import skips
from ironkv.testing import TIMEOUT, Cluster, Node, Server, ShardedCluster, wait_for
from tests.guides.by_hand import move_away
from tests.guides.history import assert_has_all_data
from tests.guides.sections import Section, commands_in, shell
from tests.programs import ANY_REDIS

pytestmark = pytest.mark.system


@contextmanager
def saturating(node: Node) -> Iterator[None]:
    """Overwrite keys of database 1 as fast as the node takes them, during the block."""
    stop = threading.Event()

    def write() -> None:
        with node.connect(TIMEOUT) as client:
            client.call("SELECT", 1)
            for _ in range(10_000):
                if stop.is_set():
                    return
                client.pipeline([("SET", f"{{load}}{number}", "v" * 100) for number in range(1_000)])

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writing.result()


def logged_flush(node: Node) -> int:
    """Wait until the node has logged the flush, and return its entry."""
    wait_for(lambda: "has flushed db0" in node.log_tail(1_000), "the node has applied the flush")
    return int(re.findall(r"entry (\d+) has flushed db0", node.log_tail(1_000))[0])


def wait_for_snapshot(node: Node, index: int) -> None:
    with node.connect(TIMEOUT) as client:
        wait_for(
            lambda: int(info(client.call("INFO", "persistence"))["ironkv_snapshot_index"]) >= index,
            "the node has a snapshot from after the flush",
        )


@pytest.mark.parametrize(
    "state",
    [
        "old",
        pytest.param("quiet", marks=pytest.mark.slow),
        pytest.param("saturated", marks=pytest.mark.nightly),
    ],
)
def test_undo_a_flush(cluster: Cluster, state: str) -> None:
    section = Section("undo.md", "Undo from a node's directory", cluster.directory)
    cluster.write("MSET", "rewritten", "old", "deleted", "old")
    cluster.write("RPUSH", "orders", *range(1, 101))
    # These settings stand for an hour without writes, and for a load that makes snapshots due in seconds.
    settings = {"quiet": ("snapshot.interval_s", 1), "saturated": ("snapshot.after_work_ms", 100)}
    for node in cluster.nodes if state in settings else ():
        with node.connect(TIMEOUT) as client:
            client.call("SAVE")  # after the history's failed snapshot, the next would be due only in 60 s
            client.call("CONFIG", "SET", *settings[state])
    with saturating(cluster.wait_for_leader()) if state == "saturated" else nullcontext():
        cluster.write("FLUSHALL")
        cluster.write("SET", "rewritten", "new")
        cluster.write("DEL", "deleted")
        cluster.write("RPUSH", "orders", 101)
        cluster.write("RPUSH", "orders", 102)
        for node in cluster.nodes:
            flush = logged_flush(node)
            if state == "old":
                shell(f"ironkv backup {node.id}.backup --port {node.port}", cluster.directory)
                assert node.stop()
                cluster.start()
            wait_for_snapshot(node, flush)
    cluster.wait_until_level()
    leader = cluster.wait_for_leader()
    follower = cluster.followers(leader)[0]
    assert f"entry {flush} has deleted" in shell(f"ironkv doctor -p {leader.port} || true", cluster.directory)
    follower.stop()

    directory = {"$DATA/node2": follower.data_dir}
    place = section.run("ironkv dump", directory).split()[0]
    assert re.fullmatch(rf"{flush}(:\d+)?", place)
    assert "merged the rescued data" in section.run("ironkv export", {**directory, "4711": place})
    follower.start()
    section.run("ironkv import", options=f"--port {leader.port}")
    cluster.start()
    assert_has_all_data(cluster)
    assert cluster.write("MGET", "rewritten", "deleted") == [b"new", None]
    assert cluster.write("LRANGE", "orders", 0, -1) == [b"%d" % number for number in range(1, 103)]


def export_without(node: Node, command: str, folder: Path) -> str:
    """Stop a node, export its data as repaired.rdb without the last such command, and start the node."""
    assert node.stop()
    place = shell(f"ironkv dump {node.data_dir} --log | grep {command} | tail -1", folder).split()[0]
    printed = shell(f"ironkv export {node.data_dir} repaired.rdb --without {place}", folder)
    node.start()
    return printed


def test_an_undo_does_not_overwrite_later_writes_unasked(cluster: Cluster) -> None:
    cluster.write("SET", "balance", 100)
    cluster.write("DEL", "balance")
    cluster.wait_until_level()
    follower = cluster.followers()[0]
    export_without(follower, "DEL", cluster.directory)
    cluster.write("SET", "balance", 7)
    command = f"ironkv import repaired.rdb --replace --port {cluster.wait_for_leader().port}"
    assert "overwrites their writes" in shell(command, cluster.directory, status=exit_status.USAGE)
    assert cluster.write("GET", "balance") == b"7"


def test_a_change_feed_records_every_key_of_an_undo(tmp_path: Path) -> None:
    keys = [f"user:{number}" for number in range(3_000)]
    read = "XREADGROUP", "GROUP", "g", "c", "NOACK", "STREAMS", "changes", ">"
    with Server(parent=tmp_path) as server:
        with server.connect(TIMEOUT) as client:
            client.call("CHANGEFEED", "CREATE", "changes", "PREFIX", "user:", "MAXLEN", 100_000)
            client.call("XGROUP", "CREATE", "changes", "g", 0, "MKSTREAM")
            client.call("MSET", *(word for key in keys for word in (key, 1)))
            client.call("DEL", *keys)
            client.call(*read)
        assert "CHANGEFEED CREATE" not in export_without(server, "DEL", tmp_path)
        shell(f"ironkv import repaired.rdb --replace --yes --port {server.port}", tmp_path)
        with server.connect(TIMEOUT) as client:
            reply: Any = client.call(*read)
    assert len(reply[0][1]) == len(keys)


@pytest.mark.slow
def test_an_undo_names_the_slots_that_have_moved_away(tmp_path: Path) -> None:
    keys = [f"k{number}" for number in range(100)]
    with ShardedCluster(2, 1, parent=tmp_path) as sharded:
        first = sharded.nodes[0]
        with ClusterClient(Access(*sharded.addresses[0]), any_node=True) as cluster:
            cluster.pipeline([["SET", key, 1] for key in keys])
        with first.connect(TIMEOUT) as client:
            client.call("FLUSHALL")
        shell(f"ironkv shards move 0-3999 --to shard2 -y -q -p {first.port}", tmp_path)
        printed = export_without(first, "FLUSHALL", tmp_path)
        assert "lacks the keys of 4,000 slots" in printed
        assert first.stop()
        before = re.findall(r"--at \d+", printed)[0]
        shell(f"ironkv export {first.data_dir} before.rdb {before}", tmp_path)
        first.start()
        shell(f"ironkv import repaired.rdb --replace -p {first.port}", tmp_path)
        shell(f"ironkv import before.rdb -p {first.port}", tmp_path)
        with ClusterClient(Access(*sharded.addresses[0]), any_node=True) as cluster:
            assert cluster.pipeline([["EXISTS", key] for key in keys]) == [1] * len(keys)


def load_of_a_shop(chance: Random, count: int) -> list[list[Argument]]:
    """Return writes of several types. None depends on a reply, so any server can repeat them.

    Each LPOP finds an element and each RENAME finds its key, because the undo repeats neither a pop that has
    returned nothing nor a command that has failed.
    """
    commands: list[list[Argument]] = []
    for number in range(count):
        name = chance.randrange(40)
        choices: list[list[list[Argument]]] = [
            [["RPUSH", f"list:{name}", number]],
            [["LPUSH", f"list:{name}", "a", "b"], ["LPOP", f"list:{name}"]],
            [["HINCRBY", f"hash:{name}", number % 5, 1]],
            [["SETNX", f"string:{name}", number]],
            [["DEL", f"{chance.choice(['list', 'hash', 'string'])}:{name}"]],
            [["SETNX", f"string:{name}", 0], ["RENAME", f"string:{name}", f"string:{chance.randrange(40)}"]],
            [["MULTI"], ["INCR", f"count:{name}"], ["ZADD", "ranks", number, name], ["EXEC"]],
            [["EVAL", "return redis.call('APPEND', KEYS[1], 'x')", 1, f"text:{name}"]],
        ]
        commands += chance.choice(choices)
    return commands


def contents(node: Node) -> dict[bytes, object]:
    with node.connect(TIMEOUT) as client:
        keys: Any = client.call("KEYS", "*:*")
        return {key: client.call("DUMP", key) for key in [*keys, b"ranks"]}


@pytest.mark.slow
@pytest.mark.parametrize("mistake", ["FLUSHALL", "RENAME ranks by:mistake"])
def test_an_undo_after_a_load_equals_a_server_that_never_got_the_mistake(
    cluster: Cluster, tmp_path: Path, mistake: str
) -> None:
    section = Section("undo.md", "Undo from a node's directory", cluster.directory)
    chance = Random(1)
    before = load_of_a_shop(chance, 1_000)
    after = load_of_a_shop(chance, 300)
    with Server(parent=tmp_path) as control, control.connect(TIMEOUT) as client:
        client.pipeline([*before, *after])
        expected = contents(control)
    leader = cluster.wait_for_leader()
    follower = cluster.followers(leader)[0]
    with follower.connect(TIMEOUT) as client:
        client.pipeline([*before, mistake.split(), *after])
    assert contents(leader) != expected
    cluster.wait_until_level()
    follower.stop()

    listing = shell(f"ironkv dump {follower.data_dir} --log --key ranks | grep -v ZADD", cluster.directory)
    (line,) = listing.splitlines()
    section.run("ironkv export", {"$DATA/node2": follower.data_dir, "4711": line.split()[0]})
    follower.start()
    section.run("ironkv import", options=f"--port {leader.port} --yes")
    assert contents(leader) == expected


def test_a_node_that_was_left_out_of_a_skip_stops_until_it_is_replaced(cluster: Cluster) -> None:
    cluster.write("SET", "skipped", "1")
    cluster.wait_until_level()
    cluster.stop()
    folder = cluster.directory
    index = shell("ironkv dump data/node1 --log | grep skipped", folder).split()[0].rstrip("?")
    command = shell(f"ironkv skip data/node1 --index {index}", folder).splitlines()[-1]
    for name in ("node1", "node2"):
        shell(command.replace("node1", name), folder)
    for node in cluster.nodes:
        node.start()

    left_out = cluster["node3"]
    assert left_out.exit_status(60) == exit_status.FATAL_ERROR
    assert f"has a different version of entry {index}" in left_out.log_tail()
    shutil.rmtree(left_out.data_dir)
    cluster.start()
    assert_has_all_data(cluster)
    with left_out.connect() as client:
        assert client.call("GET", "skipped") is None


@pytest.mark.slow
def test_a_skip_without_a_majority_is_completed_and_then_undone(cluster: Cluster) -> None:
    section = Section("repair.md", "When one entry stops every node", cluster.directory)
    folder = cluster.directory
    cluster.write("SET", "skipped", "1")
    cluster.wait_until_level()
    cluster.kill_all()
    cluster.nodes.pop()
    copies = shutil.copytree(folder / "data", folder / "copies")
    index = shell("ironkv dump data/node1 --log | grep skipped", folder).split()[0].rstrip("?")
    command = shell(f"ironkv skip data/node1 --index {index} --item 1", folder).splitlines()[-1]
    shell(command, folder)
    for node in cluster.nodes:
        node.start()
    wait_for(lambda: section.command("it gets") in cluster["node1"].log_tail(), "a vote is refused")
    cluster.kill_all()
    for node in cluster.nodes:
        shell(command.replace("node1", node.id), folder)
    cluster.start()
    assert cluster.write("GET", "skipped") is None

    cluster.kill_all()
    move_away(folder / "data")
    Path(copies).rename(folder / "data")
    cluster.start()
    assert_has_all_data(cluster)
    assert cluster.write("GET", "skipped") == b"1"


@pytest.mark.slow
def test_third_node_decides_between_replicas_that_differ(cluster: Cluster) -> None:
    section = Section("repair.md", "Replicas that differ", cluster.directory)
    right, wrong, third = cluster.nodes
    cluster.write("SET", "list", "not yet")
    cluster.write("UNLINK", "list")
    cluster.wait_until_level()
    shell(f"ironkv members transfer node1 -p {right.port}", cluster.directory)
    # A skip without its record stands for damaged memory: this replica keeps the string.
    wrong.kill()
    index = shell("ironkv dump data/node2 --log | grep UNLINK", cluster.directory).split()[0].rstrip("?")
    command = shell(f"ironkv skip data/node2 --index {index}", cluster.directory).splitlines()[-1]
    shell(command, cluster.directory)
    (wrong.data_dir / skips.FILE).unlink()
    cluster.start()

    third.kill()
    cluster.write("EVAL", "return redis.call('LPUSH', 'list', 'x')", 0)
    failure = section.command("the effect").replace("…", ".*")
    wait_for(lambda: re.search(failure, wrong.log_tail()), "the effect has failed")
    cluster.start()

    def is_repaired() -> bool:
        with wrong.connect() as client:
            return client.pipeline([("READONLY",), ("LLEN", "list")]) == ["OK", 1]

    wait_for(is_repaired, "the replica has the data of the majority")
    assert_has_all_data(cluster)


@pytest.mark.parametrize("heading", ["Requests are slow", "Memory usage is high"])
def test_the_commands_of_a_diagnosis_work(heading: str, tmp_path: Path) -> None:
    redis_cli = ANY_REDIS.require().program("cli")
    section = Section("repair.md", heading, tmp_path)
    with Server(parent=tmp_path) as server, server.connect() as client:
        client.call("SET", "KEY", "value")
        printed = "".join(
            shell(command.replace("redis-cli", f"{redis_cli} -e -p {server.port}"), tmp_path)
            for command in commands_in(section.text)
            if command.startswith("redis-cli")
        )
    assert printed
    for field in re.findall(r"`([a-z]+_\w+)`", section.text):
        assert field in printed
