"""Write data directories with the previous version, and the digests that this version computes for them.

    record.py DIRECTORY REDIS_PORT REDIS_PASSWORD

`python -m tests.upgrade` runs this script with the package of the previous version. So the script imports the
modules under the names that they had there, and nothing from `tests`.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.objects import Archive
from ironkv.state.keyspace.slot_codec import digest_of_keyspace
from ironkv.testing import Cluster, Node, ShardedCluster, wait_for

FAR_MS = 4_000_000_000_000
"""A deadline in the year 2096."""
MANY = " ".join(f"e{number}" for number in range(600))
"""Enough elements for the large encoding of each type."""
SCORED = " ".join(f"{number}.5 e{number}" for number in range(200))
FUNCTION = "redis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)"

VALUES = f"""
SET text hello
APPEND text " world"
SETRANGE padded 70 end
INCRBY number 41
INCRBYFLOAT fraction 0.1
MSET one 1 two 2 empty ""
SETBIT bits 1000 1
BITFIELD bits INCRBY u8 8 200
BITOP NOT inverted bits
PFADD sparse a b c
PFADD wide {MANY}
PFMERGE merged sparse wide
RPUSH list a b c d e
LINSERT list BEFORE c x
LMOVE list moved LEFT RIGHT
BLPOP list 1
RPUSH long-list {MANY}
LTRIM long-list 5 590
SADD numbers 3 1 2 70000
SADD names ann bob eve joe
SPOP names
SADD large-set {MANY}
SPOP large-set 7
SUNIONSTORE united numbers names
SORT numbers DESC STORE sorted
HSET hash name ann visits 1
HINCRBY hash visits 2
HINCRBYFLOAT hash share 0.25
HSET wide-hash long {"v" * 100} short v
HSET fields lasting 1 far 2 soon 3 relative 4
HPEXPIREAT fields {FAR_MS} FIELDS 1 far
HPEXPIRE fields 50 FIELDS 1 soon
HEXPIRE fields 2000000000 FIELDS 1 relative
HSETEX fields PXAT {FAR_MS} FIELDS 1 set 5
ZADD scores 1.5 a -2 b inf c
ZINCRBY scores 0.1 a
ZADD large-scores {SCORED}
ZPOPMIN large-scores 3
ZUNIONSTORE weighted 2 scores numbers WEIGHTS 2 3
GEOADD places 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
XADD stream * f 1
XADD stream * f 2 g 3
XADD stream MAXLEN 4 * h 4
XGROUP CREATE stream group 0
XREADGROUP GROUP group ann COUNT 2 STREAMS stream >
XAUTOCLAIM stream group bob 0 0 COUNT 1
XGROUP CREATECONSUMER stream group idle
XGROUP CREATE empty-stream group $ MKSTREAM
SET far x PXAT {FAR_MS}
SET relative x EX 2000000000
SET soon x PX 50
PEXPIREAT list {FAR_MS}
COPY hash copied REPLACE
RENAME two renamed
COPY scores scores DB 3 REPLACE
SWAPDB 3 15
DEL one
MULTI
INCR number
LPUSH list queued
EXEC
EVAL "redis.call('SADD', KEYS[1], 1, 2, 3) return redis.call('SPOP', KEYS[1])" 1 drawn
FCALL count 1 number
JSON.SET document $ '{{"name":"ann","tags":["a",1.5],"visits":1}}'
JSON.NUMINCRBY document $.visits 2
JSON.ARRAPPEND document $.tags null
BF.ADD filter ann
BF.INSERT grown-filter CAPACITY 50 ITEMS {MANY}
"""
"""Requests, one a line. They run before and after a snapshot, so the log also changes loaded values."""

TABLES = f"""
FUNCTION LOAD REPLACE "#!lua name=counting<newline>{FUNCTION}"
SCRIPT LOAD "return redis.call('GET', KEYS[1])"
ACL SETUSER reader on >secret %R~text &news +@read (~queue:* +lpush)
ACL SETUSER gone on nopass
ACL DELUSER gone
CONFIG SET zset-max-listpack-entries 100
"""
ONCE = """
FT.CREATE names ON HASH PREFIX 1 hash SCHEMA name TAG
CHANGEFEED CREATE changes PREFIX hash MAXLEN 100 VALUES 1000
CONFIG SET notify-keyspace-events Kg
"""


def run(client: Client, requests: str) -> None:
    """Send the requests one by one, so that each write gets an entry of its own."""
    for line in filter(None, requests.splitlines()):
        try:
            client.call(*shlex.split(line.replace("<newline>", "\n")))
        except ErrorReply as error:
            if error.code != "BUSYGROUP":  # the second time
                raise


def take_snapshot(node: Node) -> None:
    with node.connect() as client:
        client.call("SAVE")


def keep(node: Node, path: Path) -> None:
    """Copy the directory of a stopped node, and write the digest after each committed entry beside it."""
    shutil.copytree(node.data_dir, path)
    with OfflineNode(node.data_dir) as stopped:
        machine = stopped.state(0)
        digests = []
        for entry in stopped.entries(1, stopped.committed):
            machine.apply(entry)
            digests.append(digest_of_keyspace(machine.keyspace).hex())
        assert digests[-1] == digest_of_keyspace(stopped.state().keyspace).hex()
    path.with_name(f"{path.name}.digests").write_text("\n".join(digests) + "\n")


def migrate(cluster: Cluster, port: int, password: str) -> None:
    """Take over some keys from a Redis, and a write that follows them."""

    def has_arrived() -> bool:
        try:
            return cluster.write("GET", "migrated") == b"2"
        except ErrorReply:  # during the transfer
            return False

    with Client("127.0.0.1", port) as source:
        source.authenticate(password)
        run(source, f"SET migrated 1 PXAT {FAR_MS}\nHSET migrated-hash a 1")
        cluster.write("IRONKV", "FOLLOW", "127.0.0.1", port, "AUTH", "default", password)
        wait_for(lambda: b"state=online" in source.call("INFO", "replication"), "the transfer has ended")
        source.call("INCR", "migrated")
        wait_for(has_arrived, "the write has arrived")
        cluster.write("IRONKV", "FOLLOW", "NO", "ONE")


def record_cluster(directory: Path, redis_port: int, redis_password: str) -> None:
    """Write through a follower and through a proxy, which both use a session, and under two leaders."""
    with Cluster(settings={"cluster": {"name": "c"}, "raft": {"election_timeout_ms": 2_000}}) as cluster:
        migrate(cluster, redis_port, redis_password)
        with cluster.followers()[0].connect() as client:
            run(client, TABLES + ONCE + VALUES)
        cluster.wait_until_level()
        for node in cluster.nodes:
            take_snapshot(node)
        cluster.write("RAFT", "TRANSFER")
        cluster.wait_until_level()
        with Client("127.0.0.1", cluster.proxy().port) as client:
            run(client, VALUES + TABLES)
            time.sleep(0.1)
            run(client, "SET last 1")  # its entry is later than the short deadlines
        cluster.wait_until_level()
        command = [sys.executable, "-m", "ironkv.cli", "backup", "-p", str(cluster.nodes[0].port), "backup"]
        subprocess.run(command, check=True, cwd=directory)  # `-m` would prefer a package in the directory
        cluster["node3"].kill()  # its newest entries are only in the write-ahead log
        cluster.stop()
        for node in cluster.nodes:
            keep(node, directory / node.id)


def record_shards(directory: Path) -> None:
    """Move the slots of all keys to a second shard, and some of them back."""
    with ShardedCluster(1, size=1) as cluster:
        cluster.add_shard()
        with cluster.first.connect_to_leader() as client:
            run(client, TABLES)
            run(client, f"SET text x PXAT {FAR_MS}\nRPUSH list {MANY}\nXADD stream * f 1\nHSET hash a 1")
        cluster.move("0-15999", "shard2")
        for node in cluster.nodes:
            take_snapshot(node)
        cluster.move("12000-12999", "shard1")
        for name, shard in cluster.shards.items():
            shard.stop()
            keep(shard.nodes[0], directory / name)


def record_young_cluster(directory: Path) -> None:
    """Stop a cluster before its first snapshot, so that only the log from entry 1 on has its state."""
    with Cluster(settings={"cluster": {"name": "c"}, "raft": {"election_timeout_ms": 2_000}}) as cluster:
        with cluster.connect_to_leader() as client:
            run(client, TABLES + VALUES)
        cluster.wait_until_level()
        cluster.kill_all()
        for node in cluster.nodes:
            keep(node, directory / f"young-{node.id}")


def record_archive(directory: Path) -> None:
    """Let a node upload a snapshot and the entries after it to a directory."""
    url = (directory / "archive").as_uri()
    (directory / "archive").mkdir()

    def has_uploaded(index: int) -> bool:
        end = Archive(Bucket(url)).catalog().end
        return end is not None and end.entry >= index

    with Cluster(1, settings={"archive": {"url": url}}) as cluster:
        wait_for(lambda: has_uploaded(0), "the first snapshot is uploaded")
        with cluster.connect_to_leader() as client:
            run(client, TABLES + VALUES + "SET last 1")
            index = int(info(client.call("INFO", "raft"))["raft_commit_index"])
        wait_for(lambda: has_uploaded(index), "the last write is uploaded")
        cluster.stop()
        keep(cluster.nodes[0], directory / "archived")


if __name__ == "__main__":
    Path(sys.argv[1]).mkdir()
    record_young_cluster(Path(sys.argv[1]))
    record_cluster(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
    record_shards(Path(sys.argv[1]))
    record_archive(Path(sys.argv[1]))
