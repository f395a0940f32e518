"""Writes the files of a recording `logs-VERSION`, with the nodes and the tools of any version."""

import json
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.shards import client as shards
from ironkv.modules.shards.state.sharding import SHARDING
from ironkv.state.tables.feature_level import RETURNED_POPS
from ironkv.state.tables.large_replies import LARGE_BYTES
from ironkv.testing import Cluster, Node, ShardedCluster, surroundings, wait_for
from tests.modules.migration.source_server import PASSWORD, running_source
from tests.stability import CLUSTER_NAME, FOLDER, number_of
from tests.stability.contents import read_keys, read_keys_and_index
from tests.stability.record_contents import caller, copy_directories, wait_for_upload
from tests.stability.writes import DUMPED, FAR_MS, INDEX, LATER_WRITES, MANY, WRITES

SETTINGS: Final[dict[str, Any]] = {"cluster": {"name": CLUSTER_NAME}, "raft": {"election_timeout_ms": 2_000}}
WITH_SHORT_SESSIONS: Final = """
from ironkv.__main__ import main
from ironkv.features.sessions import sessions
sessions.IDLE_MS = 0
raise SystemExit(main())
"""
"""A node that closes an idle session without waiting for an hour."""


class Version:
    """The code of one version, in a folder that has the package `ironkv`."""

    def __init__(self, code: Path) -> None:
        self.code = code
        self.name = re.findall(r'__version__ = "(.+)"', (code / "ironkv" / "__init__.py").read_text())[0]
        self.environment = {**surroundings(), "PYTHONPATH": str(code)}

    def is_at_least(self, name: str) -> bool:
        return number_of(self.name) >= number_of(name)

    def command(self, tool: str, *arguments: object) -> list[str]:
        start = ["-m", "ironkv.cli", tool]
        if self.name == "0.1.0":  # it has one program for each tool
            start = ["-c", f"from ironkv.offline.{tool} import main; raise SystemExit(main())"]
        return [sys.executable, *start, *map(str, arguments)]

    def run_tool(self, tool: str, *arguments: object) -> None:
        subprocess.run(self.command(tool, *arguments), cwd=self.code, env=self.environment, check=True)

    def keep_log(self, node: Node, path: Path) -> None:
        """Copy the directory of a stopped node, and store the results that this version gets from its log."""
        shutil.copytree(node.data_dir, path)
        if self.is_at_least("0.4.0"):
            command = [sys.executable, "-P", FOLDER / "results.py", node.data_dir]
            path.with_suffix(".results").write_bytes(subprocess.check_output(command, env=self.environment))

    @contextmanager
    def uploading(self, node: Node, archive: Path) -> Iterator[None]:
        """Upload a snapshot to an archive, and then the writes of the block."""
        if not self.is_at_least("0.3.0"):
            yield
            return
        archive.mkdir()
        command = self.command("archive", archive.as_uri(), "-p", node.port)
        with subprocess.Popen(command, cwd=self.code, env=self.environment) as uploader:
            try:
                wait_for_upload(archive, 0)
                yield
                with node.connect() as client:
                    wait_for_upload(archive, int(info(client.call("INFO", "raft"))["raft_commit_index"]))
            finally:
                uploader.terminate()


def send(client: Client, requests: str) -> None:
    """Send each request alone, so that each write gets an entry. Print the errors that were not expected.

    An old version rejects some of the requests, because it has no such command.
    """
    for line in filter(None, requests.split("\n")):
        words: list[Any] = shlex.split(line.removeprefix("!").replace("<newline>", "\n"))
        try:
            if DUMPED in words:
                words[words.index(DUMPED)] = client.call("DUMP", "text")
            elif words[0] == "BF.LOADCHUNK":
                words[2:] = client.call("BF.SCANDUMP", "filter", 0)  # type: ignore[assignment]
            client.call(*words)
        except ErrorReply as error:
            if not line.startswith("!"):
                print(f"{line:.60}: {error!s:.100}")


def note_keys(cluster: Cluster, path: Path) -> None:
    time.sleep(0.1)  # the short TTLs run out
    with cluster.connect_to_leader() as client:
        path.write_text(json.dumps(read_keys_and_index(caller(client))))


def migrate(cluster: Cluster, scratch: Path) -> None:
    """Take over a key from a Redis, and a write that follows it."""

    def has_arrived() -> bool:
        with suppress(ErrorReply):  # during the transfer
            return cluster.write("GET", "migrated") == b"2"
        return False

    with running_source(scratch / "redis") as source, Client("127.0.0.1", source.port) as redis:
        redis.authenticate(PASSWORD)
        redis.call("SET", "migrated", 1, "PXAT", FAR_MS)
        cluster.write("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", PASSWORD)
        wait_for(lambda: b"state=online" in redis.call("INFO", "replication"), "the transfer has ended")
        redis.call("INCR", "migrated")
        wait_for(has_arrived, "the write has arrived")
        cluster.write("IRONKV", "FOLLOW", "NO", "ONE")


def evict(client: Client) -> None:
    """Let the leader evict a key with a TTL, and then one without."""
    for policy, options in (("volatile-random", ["PXAT", FAR_MS]), ("allkeys-random", [])):
        client.call("SET", "evicted", "x", *options)
        client.call("CONFIG", "SET", "maxmemory-policy", policy, "maxmemory", 1)
        with suppress(ErrorReply):
            client.call("SET", "too-much", "x")
        wait_for(lambda: not client.call("EXISTS", "evicted"), "the key is evicted")
        client.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1gb")


def return_pop(client: Client) -> None:
    """Act as a proxy whose worker has left during a pop with a large reply."""
    if int(info(client.call("INFO", "raft")).get("raft_feature_level", 0)) < RETURNED_POPS:
        return
    client.call("RPUSH", "returned", "x" * LARGE_BYTES)
    client.call("PEXPIREAT", "returned", FAR_MS)
    session, term = client.call("IRONKV", "SESSION-OPEN"), client.call("IRONKV", "LEADER")[0]
    client.pipeline([("IRONKV", "SESSION-RUN", session, term, 0, 1, 1), ("BLPOP", "returned", 0)])
    client.call("IRONKV", "SESSION-RETURN", session, 0, 1, "default")


def record_commands(version: Version, scratch: Path, target: Path) -> None:
    with Cluster(settings=SETTINGS, environment=version.environment) as cluster:
        leader = cluster.wait_for_leader()
        time.sleep(2)  # up to 0.4.0, the leader logs the feature level a moment after its election
        if version.is_at_least("0.9.0"):
            migrate(cluster, scratch)
        with leader.connect() as client:
            if version.is_at_least("0.9.0"):
                evict(client)
            send(client, WRITES)
        note_keys(cluster, target / "at-snapshot.json")
        version.run_tool("backup", target / "backup", "-p", leader.port)
        cluster.wait_until_level()
        cluster.stop()
        copy_directories(cluster, target / "compacted")
        force = ["--force"] if version.is_at_least("0.9.0") else []  # the log has a FLUSHALL
        for directory in (target / "compacted").iterdir():
            version.run_tool("compact", directory, *force)
        cluster.start()
        leader = cluster.wait_for_leader()
        with version.uploading(leader, target / "archive"):
            port = cluster.proxy().port if version.is_at_least("0.9.0") else leader.port
            with Client("127.0.0.1", port) as client:  # a proxy opens a session
                send(client, LATER_WRITES)
            with leader.connect() as client:
                return_pop(client)
            note_keys(cluster, target / "commands.json")
        cluster.wait_until_level()
        cluster.kill_all()
        copy_directories(cluster, target / "killed")
        version.keep_log(leader, target / "commands")


def record_imported(version: Version, scratch: Path, target: Path) -> None:
    """Start a cluster from `ironkv import --into`, and stop it without another snapshot."""
    version.run_tool("export", target / "backup", scratch / "dump.rdb")
    (scratch / "users").write_text("user default on nopass ~* &* +@all\nuser ann on >secret ~* +@read\n")
    settings = {**SETTINGS, "server": {"aclfile": str(scratch / "users")}}
    cluster = Cluster(settings=settings, environment=version.environment)
    into = [f"--into={node.id}={node.data_dir}" for node in cluster.nodes]
    version.run_tool("import", scratch / "dump.rdb", "--cluster", CLUSTER_NAME, *into)
    for node in cluster.nodes:
        node.command = (sys.executable, "-c", WITH_SHORT_SESSIONS)
    with cluster:
        cluster.write("SET", "before", "the edit of the users")
        cluster.stop()
        (scratch / "users").write_text("user default on nopass ~* &* +@all\nuser bob on >secret ~* +@read\n")
        for node in cluster.nodes:
            node.environment = {**version.environment, "IRONKV_LIMITS_LFU_LOG_FACTOR": "12"}
        cluster.start()
        with cluster.connect_to_leader() as client:
            send(client, INDEX + LATER_WRITES + "IRONKV SESSION-OPEN")
        time.sleep(4)  # the leader closes that session
        note_keys(cluster, target / "imported.json")
        cluster.wait_until_level()
        cluster.stop()
        copy_directories(cluster, target / "imported-cluster")
        version.keep_log(cluster.nodes[0], target / "imported")


def record_held(version: Version, earlier: Version, target: Path) -> None:
    """Upgrade a node from the earlier version, and hold the feature level."""
    with Cluster(1, settings=SETTINGS, environment=earlier.environment) as cluster:
        (node,) = cluster.nodes
        cluster.write("SET", "before", "the upgrade")
        node.stop()
        node.environment = {**version.environment, "IRONKV_CLUSTER_HOLD_FEATURE_LEVEL": "true"}
        cluster.start()
        with node.connect() as client:
            send(client, WRITES)
            client.call("SAVE")
            send(client, LATER_WRITES)
        note_keys(cluster, target / "held.json")
        cluster.stop()
        version.keep_log(node, target / "held")


def record_shards(version: Version, target: Path) -> None:
    """Spread keys over two shards, and copy their data. Then go back to a cluster without shards."""
    archive = target / "shards-archive"
    archive.mkdir()
    settings = {"archive": {"url": archive.as_uri()}}
    with ShardedCluster(1, size=1, settings=settings, environment=version.environment) as cluster:
        (first,) = cluster.first.nodes
        with first.connect() as client:
            send(client, f"SET text x PXAT {FAR_MS}\nRPUSH list {MANY}\nXADD stream * f 1\nHSET hash a 1")
            (target / "shards.json").write_text(json.dumps(read_keys(caller(client), databases=1)))
        second = cluster.shards[cluster.add_shard()]
        cluster.move("8192-16383", "shard2")
        version.run_tool("backup", target / "shards-backup", "-p", first.port)
        time.sleep(5)  # both shards upload the move
        shutil.copytree(archive, kept := target / "kept")
        cluster.move("8192-16383", "shard1")
        second.stop()
        version.keep_log(second.nodes[0], target / "shard2")
        with OfflineNode(target / "shard2") as stopped:
            shard = SHARDING.of(stopped.state().keyspace)
        assert shard is not None
        with cluster.first.follow_leader() as leader:
            leader.call("SHARDS", "MOVE", "shard2", "0-9")
            leader.call("SHARDS", "CANCEL")
            leader.call("SHARDS", "REJOIN", shard.name, shard.token, 7)
            leader.call("SHARDS", "REMOVE", shard.name)
            shards.disable(leader)
            leader.call("SAVE")
        cluster.first.stop()
        version.keep_log(first, target / "shard1")
    shutil.rmtree(archive)
    kept.rename(archive)


def record(version: Version, earlier: Version | None, scratch: Path, target: Path) -> None:
    record_commands(version, scratch, target)
    if version.is_at_least("0.10.0"):
        record_imported(version, scratch, target)
        record_shards(version, target)
    if earlier is not None:
        record_held(version, earlier, target)
