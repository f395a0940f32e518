"""Table of sick states. `test_sick_states` causes each in a real cluster, and asks all observers.

A row is a generator with the decorator `sick`. It starts what it needs, makes it sick, and yields the node at
which the observers ask. Behind the `yield`, it may follow the advice and check that this helps.
"""

import contextlib
import os
import re
import shutil
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from ironkv.admin.client.connection import Client, ErrorReply, Reply
from ironkv.admin.local.cluster import Sections
from ironkv.cli.__main__ import main
from ironkv.testing import Cluster, Node, ShardedCluster, wait_for
from tests.cluster.conftest import CALM
from tests.cluster.planted_exceptions import PlantedExceptions, pid_of
from tests.guides.deployment import restart
from tests.health.observers import Problem, console, texts_of, tool, wait_until_healthy
from tests.modules.migration.source_server import PASSWORD as SOURCE_PASSWORD
from tests.modules.migration.source_server import running_source
from tests.support.archives import wait_until_uploaded
from tests.support.disk_faults import flip_in
from tests.web.conftest import TOKEN

SETTINGS: Sections = {**CALM, "http": {"enabled": True, "token": TOKEN}}
Cause = Callable[[Path], Iterator[Node]]


class SickState(NamedTuple):
    name: str
    cause: Callable[[Path], AbstractContextManager[Node]]
    problem: Problem
    said: str
    """Words that every observer must show."""
    is_quick: bool
    """Whether the suite runs it for each change. The nightly run has all rows."""


STATES: list[SickState] = []


def sick(
    level: str, subject: str, said: str, *, shard: str = "", quick: bool = False
) -> Callable[[Cause], None]:
    def add(cause: Cause) -> None:
        problem = Problem(level, subject, shard)
        STATES.append(SickState(cause.__name__, contextlib.contextmanager(cause), problem, said, quick))

    return add


@contextlib.contextmanager
def healthy(directory: Path, size: int = 3, **settings: dict[str, str | int | bool]) -> Iterator[Cluster]:
    """Start a cluster, and wait until no observer reports an error."""
    with Cluster(size, parent=directory, settings={**SETTINGS, **settings}) as cluster:
        wait_until_healthy(cluster.nodes[0])
        assert not texts_of(Problem("warning", "settings"), console(cluster.nodes[0])["findings"])
        yield cluster


def call(node: Node, *words: str | int) -> Reply:
    with node.connect() as client:
        return client.call(*words)


# -- nodes and leaders


@sick("error", "nodes", "move its data directory away and start it again")
def damaged_journal(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        cluster.write("SET", "a", "1")
        victim, other = cluster.followers()
        victim.stop()
        (victim.data_dir / "journal" / "data.mdb").write_bytes(b"damaged")
        victim.start()
        assert victim.exit_status(30) == 70
        yield other
        victim.data_dir.rename(directory / "damaged")
        victim.start()
        wait_until_healthy(other)
        assert call(victim, "GET", "a") == b"1"


@sick("error", "internal error", "an internal error in Eviction.check (ZeroDivisionError)", quick=True)
def exception_on_two_nodes(directory: Path) -> Iterator[Node]:
    planted = PlantedExceptions(directory, "ironkv.features.memory.eviction.Eviction.check")
    with Cluster(parent=directory, settings=SETTINGS, environment=planted.environment) as cluster:
        wait_until_healthy(cluster.nodes[0])
        healthy_node, *victims = cluster.nodes
        for victim in victims:
            planted.raise_once("check", pid_of(victim))
        yield healthy_node
        for victim in victims:
            wait_for(lambda: tool("status", healthy_node)[0] == 75, "a restart is safe", pause=0.2)
            victim.stop()
            assert tool("status", healthy_node)[0] == 1
            victim.start()
        wait_until_healthy(healthy_node)


@sick("error", "internal error", "Restart that proxy", quick=True)
def exception_in_a_proxy(directory: Path) -> Iterator[Node]:
    planted = PlantedExceptions(directory, "ironkv.proxy.core.ProxyCore._notice_outages")
    with Cluster(parent=directory, settings=SETTINGS, environment=planted.environment) as cluster:
        proxy = cluster.proxy()
        # The proxy listens before its first tick, and an exception in that tick would end its start.
        with Client("127.0.0.1", proxy.port) as client:
            client.call("PING")
        planted.raise_once("_notice_outages", proxy.child.pid)
        yield cluster.nodes[0]
        proxy.child.terminate()
        wait_until_healthy(cluster.nodes[0])


@sick("warning", "corruption", "has repaired it", quick=True)
def flipped_bit_in_a_snapshot(directory: Path) -> Iterator[Node]:
    with healthy(directory, disk={"scrub_interval_s": 1}) as cluster:
        cluster.write("SET", "a", "precious")
        victim, other = cluster.followers()
        assert call(victim, "GET", "a") == b"precious"
        call(victim, "SAVE")
        flip_in(victim.data_dir / "snapshots" / "data.mdb", b"precious")
        yield other
        victim.stop()
        victim.start()
        wait_until_healthy(other)
        assert call(victim, "GET", "a") == b"precious"


@sick("error", "data directory", "were deleted or moved")
def emptied_data_directory(directory: Path) -> Iterator[Node]:
    # A node stops if the directory itself is gone. A mount point stays, and only loses its files.
    with healthy(directory) as cluster:
        cluster.write("SET", "a", "1")
        victim, other = cluster.followers()
        for part in ("journal", "snapshots"):
            shutil.rmtree(victim.data_dir / part)
        for file in victim.data_dir.iterdir():
            file.unlink()
        yield other
        assert main(["backup", str(directory / "backup"), victim.address]) == 0
        victim.stop()
        victim.start()
        wait_until_healthy(other)
        assert call(victim, "GET", "a") == b"1"


@sick("error", "data directory", "were deleted or moved")
def deleted_write_ahead_log(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        cluster.write("SET", "a", "1")
        victim, other = cluster.followers()
        (victim.data_dir / "journal" / "wal").unlink()
        yield other
        victim.stop()
        shutil.rmtree(victim.data_dir)
        victim.start()
        wait_until_healthy(other)
        assert call(victim, "GET", "a") == b"1"


@sick("error", "nodes", "is down")
def deleted_data_directory(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        cluster.write("SET", "a", "1")
        victim, other = cluster.followers()
        shutil.rmtree(victim.data_dir.rename(directory / "deleted"))  # the node would add files meanwhile
        assert victim.exit_status(30) == 70
        assert "was deleted or moved while the node ran" in victim.log_tail(1)
        assert "Traceback" not in victim.log_tail(100)
        yield other
        victim.start()
        wait_until_healthy(other)
        assert call(victim, "GET", "a") == b"1"


@sick("error", "majority", "have started without their data")
def two_emptied_nodes(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        cluster.write("SET", "a", "1")
        cluster.wait_until_level()
        cluster.stop()
        first, second, survivor = cluster.nodes
        for node in (first, second):
            node.data_dir.rename(directory / f"away-{node.id}")
        for node in cluster.nodes:
            node.start()
        wait_for(lambda: survivor.facts(), "the survivor answers")
        yield survivor
        assert f"stop {survivor.id}, run `ironkv recover" in str(tool("doctor", first)[1])
        first.stop()
        shutil.rmtree(first.data_dir)
        (directory / f"away-{first.id}").rename(first.data_dir)
        first.start()
        wait_until_healthy(survivor)
        assert call(second, "GET", "a") == b"1"


@sick("error", "nodes", "it hangs")
def hanging_follower(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        victim, other = cluster.followers()
        victim.pause()
        yield other
        victim.resume()
        wait_until_healthy(other)


@sick("error", "leader", "there is no leader")
def lost_majority(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        for node in cluster.nodes[1:]:
            node.kill()
        yield cluster.nodes[0]
        assert "move its data directory away" not in str(console(cluster.nodes[0]))


@sick("error", "majority", "no voter is up")
def standby_without_voters(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1, cluster={"enabled": True}) as cluster:
        cluster.write("SET", "a", "1")
        voter = cluster.nodes[0]
        standby = cluster.newcomer("far", voter, {"standby": True})
        cluster.nodes.append(standby)
        cluster.start()
        voter.kill()
        yield standby
        text = texts_of(Problem("error", "majority"), tool("doctor", standby)[1])
        (command,) = re.findall(r"`ironkv (recover .*?)`", text)
        standby.stop()
        with contextlib.chdir(standby.directory):
            assert main([*command.split(), "--yes"]) == 0
        file = standby.settings.config
        settings = re.sub(r"^(join|standby) = .*\n", "", file.read_text(), flags=re.MULTILINE)
        settings = settings.replace("ironkv-throwaway", "NEW_NAME").replace("data/far", "data/far-new")
        ports = f"port = {standby.port}\ncluster_port = {standby.settings.cluster_port}"
        file.write_text(f'{settings}\n[[cluster.nodes]]\nid = "far"\n{ports}\n')
        standby.start()
        wait_until_healthy(standby)
        assert call(standby, "GET", "a") == b"1"


@sick("warning", "elections", "the leader has changed", quick=True)
def nine_transfers(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        for _ in range(9):
            leader = cluster.wait_for_leader()
            call(leader, "RAFT", "TRANSFER")
            cluster.wait_for_leader(other_than=leader)
        yield cluster.nodes[0]


@sick("warning", "elections", "has lost its leader")
def leaders_that_crash(directory: Path) -> Iterator[Node]:
    """No process lives long enough to see all elections."""
    with healthy(directory) as cluster:
        for _ in range(5):
            cluster.kill_leader()
            cluster.start()
        cluster.stop()
        cluster.start()
        yield cluster.nodes[0]


@sick("error", "state", "is not a member")
def removed_node(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        removed = cluster.followers()[0]
        call(cluster.wait_for_leader(), "RAFT", "REMOVE", removed.id)
        yield removed


@sick("warning", "restarts", "has started")
def restart_loop(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1) as cluster:
        node = cluster.nodes[0]
        for starts in range(1, 5):
            file = node.data_dir / "recent"
            wait_for(lambda: file.read_text().count("start") == starts, "the start is noted")  # noqa: B023
            node.kill()
            cluster.start()
        yield node


# -- writes and clients


@sick("warning", "change feeds", "has missed records")
def group_behind_its_change_feed(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1) as cluster:
        node = cluster.nodes[0]
        call(node, "CHANGEFEED", "CREATE", "feed", "PREFIX", "k", "MAXLEN", "1")
        call(node, "XGROUP", "CREATE", "feed", "slow", "$")
        call(node, "MSET", "k1", "a", "k2", "b")
        yield node
        call(node, "CHANGEFEED", "DROP", "feed")
        call(node, "CHANGEFEED", "CREATE", "feed", "PREFIX", "k", "MAXLEN", "9")
        call(node, "XGROUP", "DESTROY", "feed", "slow")
        wait_until_healthy(node)


@sick("error", "change feeds", "drops all its records")
def change_feed_whose_key_is_no_stream(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1) as cluster:
        node = cluster.nodes[0]
        call(node, "CHANGEFEED", "CREATE", "feed", "PREFIX", "k", "MAXLEN", "9")
        call(node, "SET", "feed", "a string")
        yield node
        call(node, "DEL", "feed")
        wait_until_healthy(node)


@sick("error", "writes", "maxmemory is reached", quick=True)
def maxmemory_below_an_empty_cache(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1, limits={"maxmemory_policy": "allkeys-lru"}) as cluster:
        node = cluster.nodes[0]
        call(node, "CONFIG", "SET", "maxmemory", 1)
        yield node
        call(node, "CONFIG", "SET", "maxmemory", "200mb")
        wait_until_healthy(node)


@sick("error", "writes", "raise disk.quota in its settings and restart it")
def full_disk(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1, disk={"quota": "16mb"}) as cluster:
        with contextlib.suppress(ErrorReply):
            for number in range(1_000):
                call(cluster.nodes[0], "SET", number, os.urandom(100_000).hex())
        yield cluster.nodes[0]


@sick("error", "clients", "CLIENT UNPAUSE")
def paused_writes(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1) as cluster:
        node = cluster.nodes[0]
        call(node, "CLIENT", "PAUSE", 3_600_000, "WRITE")
        yield node
        call(node, "CLIENT", "UNPAUSE")
        wait_until_healthy(node)


@sick("error", "scripts", "SCRIPT KILL")
def endless_script(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1) as cluster:
        node = cluster.nodes[0]
        with socket.create_connection((node.host, node.port)) as client:
            client.sendall(b'EVAL "while true do end" 0\r\n')
            yield node
            call(node, "SCRIPT", "KILL")
        wait_until_healthy(node)


@sick("warning", "clients", "has rejected connections")
def rejected_clients(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1) as cluster:
        node = cluster.nodes[0]
        with node.connect() as client:
            client.call("CONFIG", "SET", "maxclients", 1)
            with socket.create_connection((node.host, node.port)) as second:
                assert b"max number of clients" in second.recv(100)
            client.call("CONFIG", "SET", "maxclients", 100)
        yield node


@sick("warning", "settings", "timeout differs")
def different_settings(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        call(cluster.nodes[1], "CONFIG", "SET", "timeout", 300)
        yield cluster.nodes[0]


# -- archives


@sick("error", "archive", "is not archived")
def unusable_bucket(directory: Path) -> Iterator[Node]:
    (directory / "file").touch()
    settings = {**SETTINGS, "archive": {"url": f"file://{directory}/file/archive"}}
    with Cluster(3, parent=directory, settings=settings) as cluster:
        yield cluster.followers()[0]
        (directory / "file").unlink()
        wait_until_healthy(cluster.nodes[0])


@sick("error", "archive", "was not restored from it")
def empty_cluster_at_the_archive_of_another(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1, archive={"url": f"file://{directory}/archive"}) as cluster:
        node = cluster.nodes[0]
        wait_until_uploaded(node)
        node.kill()
        shutil.rmtree(node.data_dir)
        cluster.found()
        yield node


@sick("error", "archive", "was emptied")
def emptied_bucket(directory: Path) -> Iterator[Node]:
    url = f"file://{directory}/archive"
    with healthy(directory, 1, archive={"url": url}) as cluster:
        node = cluster.nodes[0]
        wait_until_uploaded(node)
        (directory / "archive").rename(directory / "away")
        yield node
        assert main(["archive", "forget", url, "-p", str(node.port)]) == 0
        wait_until_healthy(node)


@sick("error", "archive", "there is none for shard2")
def shard_without_archive(directory: Path) -> Iterator[Node]:
    with ShardedCluster(2, 1, parent=directory, settings=SETTINGS) as cluster:
        call(cluster.nodes[0], "IRONKV", "ARCHIVED", "s3://backups/shop", 1 << 40, 1 << 40)
        yield cluster.nodes[0]


# -- shards


@sick("error", "nodes", "is down", shard="shard2", quick=True)
def dead_node_in_another_shard(directory: Path) -> Iterator[Node]:
    with ShardedCluster(2, 1, parent=directory, settings=SETTINGS) as cluster:
        second = cluster.shards["shard2"]
        victim = second.newcomer("far", second.nodes[0], {"standby": True, "name": "shard2"})
        second.nodes.append(victim)
        second.start()
        wait_until_healthy(cluster.nodes[0])
        victim.kill()
        yield cluster.nodes[0]


@sick("error", "nodes", "it hangs", shard="shard2")
def hanging_follower_in_another_shard(directory: Path) -> Iterator[Node]:
    with ShardedCluster(2, parent=directory, settings=SETTINGS) as cluster:
        wait_until_healthy(cluster.nodes[0])
        cluster.shards["shard2"].followers()[0].pause()
        yield cluster.first.followers()[0]


@sick("error", "shards", "shard2 has no leader")
def dead_shard(directory: Path) -> Iterator[Node]:
    with ShardedCluster(2, 1, parent=directory, settings=SETTINGS) as cluster:
        cluster.shards["shard2"].kill_all()
        yield cluster.nodes[0]


@sick("warning", "settings", "differs between the shards")
def different_settings_in_shards(directory: Path) -> Iterator[Node]:
    with ShardedCluster(2, 1, parent=directory, settings=SETTINGS) as cluster:
        call(cluster.nodes[1], "CONFIG", "SET", "proto-max-bulk-len", "2mb")
        yield cluster.nodes[0]


# -- proxies


@sick("warning", "proxies", "has not contacted any node")
def hanging_proxy(directory: Path) -> Iterator[Node]:
    with healthy(directory, 1) as cluster:
        node = cluster.nodes[0]
        proxy = cluster.proxy()
        wait_for(lambda: console(node)["proxies"], "the console shows the proxy", pause=0.2)
        proxy.child.send_signal(signal.SIGSTOP)
        yield node


# -- search


@sick("warning", "search", "FT.INFO prices")
def document_that_fails_to_index(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        cluster.write("FT.CREATE", "prices", "SCHEMA", "price", "NUMERIC")
        cluster.write("HSET", "item", "price", "cheap")
        yield cluster.nodes[0]


@sick("warning", "users", "apply only to this node")
def users_that_only_a_follower_has(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster:
        follower = cluster.followers()[0]
        restart(follower, {"server": {"users": "app on >secret ~app:* +@all"}})
        yield cluster.wait_for_leader()


# -- migrations


@sick("error", "migration", "no connection to its source")
def migration_without_its_source(directory: Path) -> Iterator[Node]:
    with healthy(directory) as cluster, running_source(directory / "redis") as source:
        cluster.write("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", SOURCE_PASSWORD)
        assert cluster.write("GET", "a") is None  # this waits for the end of the transfer
        source.kill()
        yield cluster.followers()[0]
        options = "--bind", "127.0.0.1", "--requirepass", SOURCE_PASSWORD, "--dir", str(source.directory)
        source.start("--port", str(source.port), *options)
        wait_until_healthy(cluster.nodes[0])
