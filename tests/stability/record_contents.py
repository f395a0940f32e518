"""Writes the files of a recording `contents-VERSION`, with the nodes and the tools of this version."""

import json
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.modules.archive.store.bucket import Bucket
from ironkv.modules.archive.store.catalog import Catalog
from ironkv.modules.archive.store.objects import Archive
from ironkv.raft.messages import BATCH
from ironkv.testing import Cluster, wait_for
from tests.modules.migration.watched_source import MASTER, PASSWORD, watched_source
from tests.stability import CLUSTER_NAME, SETTINGS_USERS, Expected
from tests.stability.contents import EVALUATED_SCRIPT, LOADED_SCRIPT, Call, read_all, read_keys

REMOVED_USER: Final = "removed on >secret ~* +@read"
FAR_MS: Final = 9_000_000_000_000
"""An expiry time in the year 2255."""
IRONKV: Final = (sys.executable, "-m", "ironkv.cli")


def repeated(pattern: str, count: int) -> str:
    return " ".join(pattern.format(number) for number in range(count))


# A value with 100 elements has the small encoding, and a node may compress it in memory. One with 600 has the
# large encoding. A snapshot splits a value with 4,200 elements, or with more than 256 kB, into pieces.
VALUES: Final = f"""
SET text hello
SET number -42
SET empty ""
SET "binary \x00\xff key" "\x00\x01\xfe\xff"
SET raw {"r" * 100} PXAT {FAR_MS}
SET relative x EX 7000000000
SETRANGE split-string 300000 end
APPEND split-string appended
PEXPIREAT split-string {FAR_MS + 1}
SETBIT bits 1000 1
PFADD sparse-count a b c
PFADD dense-count {repeated("e{}", 4_200)}
MSET {repeated("{{one-slot}}{0} {0}", 1_030)}
PEXPIREAT {{one-slot}}1029 {FAR_MS + 2}
RPUSH list a b c 1 2 ""
RPUSH medium-list {repeated("e{}", 100)}
RPUSH large-list {repeated("a-long-element-{}", 600)}
RPUSH split-list {repeated("e{}", 4_200)}
PEXPIREAT list {FAR_MS + 3}
PEXPIREAT split-list {FAR_MS + 4}
SADD integers 3 -1 2 70000 9223372036854775807
SADD medium-integers {repeated("{}", 400)}
SADD set ann bob eve
SADD medium-set {repeated("e{}", 100)}
SADD large-set {repeated("e{}", 600)}
SADD split-set {repeated("e{}", 4_200)}
HSET hash name ann visits 1
HSET medium-hash {repeated("f{0} {0}", 100)}
HSET large-hash {repeated("f{0} {0}", 600)}
HSET split-hash {repeated("f{0} {0}", 4_200)}
HSET expiring-hash lasting 1 far 2 relative 3
HPEXPIREAT expiring-hash {FAR_MS + 5} FIELDS 1 far
HEXPIRE expiring-hash 7000000000 FIELDS 1 relative
PEXPIREAT expiring-hash {FAR_MS + 6}
COPY large-hash large-expiring-hash
HPEXPIREAT large-expiring-hash {FAR_MS + 7} FIELDS 2 f0 f599
COPY split-hash split-expiring-hash
HPEXPIREAT split-expiring-hash {FAR_MS + 8} FIELDS 3 f0 f4000 f4199
ZADD scores 1.5 a -2 b inf c -inf d 0.1 e 1e300 f
ZADD medium-scores {repeated("{0}.5 e{0}", 90)}
ZADD large-scores {repeated("{0}.5 e{0}", 600)}
ZADD split-scores {repeated("{0} e{0}", 4_200)}
GEOADD places 13.361389 38.115556 Palermo 15.087269 37.502669 Catania
XADD stream 1-1 f 1
XADD stream 2-1 f 2 g 3
XADD stream 3-1 f 4
XADD stream * h 5
XGROUP CREATE stream workers 0
XGROUP CREATE stream late $
XREADGROUP GROUP workers ann COUNT 3 STREAMS stream >
XCLAIM stream workers bob 0 2-1
XACK stream workers 1-1
XDEL stream 3-1
XGROUP CREATECONSUMER stream workers idle
XGROUP CREATE empty-stream workers $ MKSTREAM
EVAL "for n = 1, 4200 do redis.call('XADD', KEYS[1], n .. '-0', 'job', n) end" 1 split-stream
XGROUP CREATE split-stream workers 0
XREADGROUP GROUP workers ann COUNT 4150 STREAMS split-stream >
JSON.SET document $ '{{"name":"ann","tags":["a",1.5,null,true],"visits":1,"more":{{"x":"\\u00e9"}}}}'
PEXPIREAT document {FAR_MS + 9}
JSON.SET split-document $ '{json.dumps(["x" * 1_000] * 300)}'
BF.MADD filter e1 e2
BF.INSERT grown-filter CAPACITY 50 ITEMS {repeated("e{}", 600)}
BF.INSERT split-filter CAPACITY 300000 NONSCALING ITEMS {repeated("e{}", 100)}
RPUSH emptied job
PEXPIREAT emptied {FAR_MS + 11}
COPY hash hash DB 1
COPY list list DB 15
COPY stream stream DB 15
BLPOP emptied 1
"""
TABLES: Final = f"""
SCRIPT LOAD "{LOADED_SCRIPT}"
EVAL "{EVALUATED_SCRIPT}" 1 text
FUNCTION LOAD "#!lua name=library<newline>redis.register_function{{function_name='peek', \
flags={{'no-writes'}}, callback=function(keys) return redis.call('GET', keys[1]) end}}"
ACL SETUSER reader on >secret %R~text &news +@read (~queue:* +lpush)
CONFIG SET zset-max-listpack-entries 100
CONFIG SET notify-keyspace-events Kg
CONFIG SET maxmemory-samples 7 tcp-keepalive 77 search-timeout 7000
CHANGEFEED CREATE changes PREFIX hash MAXLEN 100 VALUES 1000
"""
LATER_WRITES: Final = f"""
APPEND text " world"
INCRBY number 50
INCRBYFLOAT fraction 0.1
SETRANGE split-string 5 middle
PERSIST raw
SET later x EX 7000000000
BITFIELD bits INCRBY u8 8 200
PFMERGE merged-count sparse-count dense-count
LMOVE list moved LEFT RIGHT
BLPOP split-list 1
LTRIM large-list 5 590
SPOP large-set 7
SUNIONSTORE united integers set
SORT medium-integers DESC STORE sorted
HINCRBY hash visits 2
HPERSIST expiring-hash FIELDS 1 far
HSETEX expiring-hash PXAT {FAR_MS + 10} FIELDS 1 later 4
ZINCRBY scores 0.1 a
ZPOPMIN split-scores 3
XADD stream * later 6
XREADGROUP GROUP late eve STREAMS stream >
XAUTOCLAIM split-stream workers bob 0 0 COUNT 5
XTRIM split-stream MAXLEN 4000
JSON.NUMINCRBY document $.visits 2
JSON.ARRAPPEND split-document $ 1
BF.ADD filter e3
RENAME medium-set renamed
DEL split-hash
SWAPDB 1 2
MULTI
INCR number
LPUSH list queued
EXEC
EVAL "redis.call('SADD', KEYS[1], 1, 2, 3) return redis.call('SPOP', KEYS[1])" 1 drawn
CONFIG SET timeout 600 notify-keyspace-events Kg
ACL SETUSER writer on >other ~* +@write
"""


def send(client: Client, requests: str) -> None:
    """Send requests, which are given one a line."""
    for line in filter(None, requests.split("\n")):
        words = shlex.split(line.replace("<newline>", "\n"))
        client.call(*(word.encode("latin-1") for word in words))


def caller(client: Client) -> Call:
    """Return `client.call`, but with a status such as `OK` as bytes, like the client of the tests."""

    def call(*arguments: bytes) -> Any:
        reply = client.call(*arguments)
        return reply.encode() if isinstance(reply, str) else reply

    return call


def run_tool(*arguments: object) -> None:
    subprocess.run([*IRONKV, *map(str, arguments)], check=True)


def migrate(cluster: Cluster, scratch: Path, backup: Path) -> dict[str, Any]:
    """Take over a key from a Redis with Sentinel. Take a backup before the switch, and return its keys."""

    def has_arrived() -> bool:
        with suppress(ErrorReply):  # during the transfer
            return cluster.write("GET", "migrated") == b"2"
        return False

    with watched_source(scratch) as source, Client("127.0.0.1", source.servers[0].port) as redis:
        redis.authenticate(PASSWORD)
        send(redis, f"SET migrated 1 PXAT {FAR_MS}")
        sentinels = ",".join(f"127.0.0.1:{each.port}" for each in source.sentinels)
        cluster.write(
            "IRONKV", "FOLLOW", "127.0.0.1", source.servers[0].port, "AUTH", "default", PASSWORD,
            "SENTINELS", MASTER, 0, sentinels,
        )  # fmt: skip
        redis.call("INCR", "migrated")
        wait_for(has_arrived, "the key has arrived")
        run_tool("backup", backup, "-p", cluster.wait_for_leader().port)
        with cluster.connect_to_leader() as client:
            keys = read_keys(caller(client))
        cluster.write("IRONKV", "FOLLOW", "NO", "ONE")
    return keys


def encodings_of(client: Client) -> list[str]:
    ask = caller(client)
    pairs = {ask(b"TYPE", key) + b" " + ask(b"OBJECT", b"ENCODING", key) for key in ask(b"KEYS", b"*")}
    return sorted(pair.decode() for pair in pairs)


def copy_directories(cluster: Cluster, target: Path) -> None:
    for node in cluster.nodes:
        shutil.copytree(node.data_dir, target / node.id)


def compact(directory: Path) -> None:
    """Compact a data directory, and check that a node can start from it without replaying a write."""
    run_tool("compact", directory)
    with OfflineNode(directory) as node:
        later = node.entries(node.manifests[-1].index + 1)
        assert all(entry.kind is not BATCH for entry in later)


@contextmanager
def uploading(cluster: Cluster, archive: Path) -> Iterator[None]:
    archive.mkdir()
    port = str(cluster.wait_for_leader().port)
    with subprocess.Popen([*IRONKV, "archive", archive.as_uri(), "-p", port]) as uploader:
        try:
            yield
        finally:
            uploader.terminate()


def wait_for_upload(archive: Path, index: int) -> Catalog:
    def catalog_with_index() -> Catalog | None:
        catalog = Archive(Bucket(archive.as_uri())).catalog()
        return catalog if catalog.end is not None and catalog.end.entry >= index else None

    return wait_for(catalog_with_index, f"entry {index} is uploaded")


def remove_changed_user(cluster: Cluster) -> None:
    """Make the cluster remember a line that an edit removes after a command has changed its user."""
    with cluster.connect_to_leader() as client:
        client.call("ACL", "SETUSER", "removed", "off")
    cluster.stop()
    for file in (cluster.directory / "config").glob("node*.toml"):
        file.write_text(file.read_text().replace(rf"\n{REMOVED_USER}", ""))
    cluster.start()
    with cluster.connect_to_leader() as client:
        wait_for(lambda: client.call("ACL", "GETUSER", "removed") is None, "the edit is adopted")


def _record(cluster: Cluster, scratch: Path, target: Path) -> Expected:
    remove_changed_user(cluster)
    during_migration = migrate(cluster, scratch, target / "migrating.backup")
    with cluster.connect_to_leader() as client:
        send(client, TABLES)
    with Client("127.0.0.1", cluster.proxy().port) as client:  # the proxy opens a session
        send(client, VALUES)
    with cluster.connect_to_leader() as client:
        at_snapshot = read_all(caller(client))
        encodings = encodings_of(client)
        client.call("SAVE")
    run_tool("backup", target / "backup", "-p", cluster.wait_for_leader().port)

    cluster.wait_until_level()
    cluster.stop()
    copy_directories(cluster, target / "compacted")
    for directory in (target / "compacted").iterdir():
        compact(directory)
    cluster.start()

    with uploading(cluster, target / "archive"):
        first_snapshot = wait_for_upload(target / "archive", 0).ranges[0].begin
        with Client("127.0.0.1", cluster.proxy().port) as client:
            send(client, LATER_WRITES)
        with cluster.connect_to_leader() as client:
            after_log = read_all(caller(client))
            wait_for_upload(target / "archive", int(info(client.call("INFO", "raft"))["raft_commit_index"]))
    cluster.kill_all()
    copy_directories(cluster, target / "killed")
    now_ms = round(1000 * time.time())
    return Expected(now_ms, first_snapshot.entry, encodings, during_migration, at_snapshot, after_log)


def record(scratch: Path, target: Path) -> None:
    settings: dict[str, Any] = {"cluster": {"name": CLUSTER_NAME}, "raft": {"election_timeout_ms": 3_000}}
    settings["server"] = {"users": f"{SETTINGS_USERS}\n{REMOVED_USER}"}
    settings["limits"] = {"lfu_log_factor": 11}
    with Cluster(settings=settings) as cluster:
        expected = _record(cluster, scratch, target)
    (target / "expected.json").write_bytes(msgspec.json.encode(expected))
