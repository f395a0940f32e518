"""Every form in which Redis 8.8, Valkey 9.1 and Redis 7.0 pass their writes on: to a replica, and to files.

IronKV must hold each key as the source does, or as a real replica does. The two may differ, because Redis
does not replicate everything, such as the delivery counts of entries that a consumer reads again.
`IRONKV_EXAMPLES=3000` runs more random commands than usual, as `tools/test --nightly` does.
"""

import contextlib
import itertools
import os
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from ironkv.admin.client.connection import Argument, Client, info
from ironkv.cli.__main__ import main
from ironkv.cli.__main__ import main as ctl
from ironkv.modules.migration.cli.comparison import ACCEPT
from ironkv.modules.migration.cli.source_fence import SourceFence
from ironkv.testing import Cluster, wait_for
from tests.modules.migration.random_writes import KINDS, writes
from tests.modules.migration.source_server import PASSWORD, SERVERS, SourceServer, running_source
from tests.modules.migration.states import differences
from tests.profiles import scaled
from tests.programs import REDIS, Release

pytestmark = pytest.mark.system

EXAMPLES = scaled(int(os.environ.get("IRONKV_EXAMPLES", "150")) // 5, in_ci=5)
WORKING = (0, 1, 15)
"""Databases that the random commands mostly use. The others keep the results of earlier sequences."""
LIBRARY = "\"#!lua name=lib\nredis.register_function('f', function() return 1 end)\""
FAR = 9_000_000_000_000_000

FORMS = {
    "a stored count": "PFADD h a; PFCOUNT h; BITOP NOT bits h; PFADD i a; PFDEBUG TODENSE i",
    "a rough trim with a limit": (
        "XADD s 1 f v; XADD s 2 f v; XADD s 3 f v; XADD s 4 f v; XADD s MINID ~ 4 LIMIT 9 5 f v; COPY s t; "
        "XADD s NOMKSTREAM MAXLEN ~ 9 LIMIT 1 6 f v; XTRIM t MAXLEN ~ 0 LIMIT 9"
    ),
    "a consumer group": (
        "XADD s 1 f v; XADD s 2 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >; XDEL s 1; "
        "XAUTOCLAIM s g d 0 0; XCLAIM s g e 0 2 TIME 1000000000000"
    ),
    "a search in a missing key": "SET found 1; GEORADIUSBYMEMBER none member x y STORE found",
    "libraries in a transaction": (
        f"MULTI; SET a 1; FUNCTION LOAD {LIBRARY}; FUNCTION DELETE lib; FUNCTION LOAD {LIBRARY}; EXEC"
    ),
    "repeated times": "MSETEX 1 a 1 EX 1 EX 999; HSETEX h EX 1 EX 999 FIELDS 1 f v",
    "a forgotten key": "HSETEX FIELDS 2 f v g w",
    "several conditions": (
        "HSET h f 1 g 2 i 3; HEXPIRE h 999 FIELDS 2 f g; HEXPIRE h 888 XX LT FIELDS 2 f i; "
        "HEXPIRE h 9999 XX GT FIELDS 2 g i; HEXPIRE h 777 LT LT FIELDS 1 f"
    ),
    "late deadlines": f"HSETEX h PXAT {FAR} FIELDS 1 f v; HSET h g 1; HPEXPIREAT h {FAR} FIELDS 1 g",
    "options after the fields": "HSETEX h FIELDS 2 f v g w EX 999; HEXPIRE h 888 FIELDS 1 f LT",
}  # fmt: skip
"""Writes whose form in the stream no client may send to IronKV. A server that lacks one replies an error."""


class Migration:
    """A node that follows a source, beside a real replica."""

    def __init__(self, source: SourceServer, replica: SourceServer, cluster: Cluster) -> None:
        self.server = source
        self.cluster = cluster
        self.source = source.connect()
        self.replica = replica.connect()
        self.node = cluster.connect_to_leader()
        self._shelves = itertools.cycle(range(2, 15))

    def follow(self, server: SourceServer) -> None:
        """Begin a new migration, and wait until the node has all keys."""
        self._empty_node()
        self.node.call("IRONKV", "FOLLOW", "127.0.0.1", server.port, "AUTH", "default", PASSWORD)
        wait_for(lambda: self._status().get("migration_link") == "up", "the node follows")

    def _empty_node(self) -> None:
        self.node.pipeline(_commands("IRONKV FOLLOW NO ONE DISCARD; FLUSHALL; FUNCTION FLUSH"))

    def _status(self) -> dict[str, str]:
        status = info(self.node.call("INFO", "migration"))
        assert status["migration_state"] != "stopped", status["migration_error"]
        return status

    def run(self, commands: Sequence[Sequence[Argument]]) -> None:
        """Run commands in an empty database of the source, and compare the results."""
        clearing: list[list[Argument]] = [["SELECT", 0], ["SWAPDB", 0, next(self._shelves)], ["FLUSHDB"]]
        self.source.pipeline([*clearing, *commands, ["PUBLISH", "the", "end"]])
        wait_for(
            lambda: self.source.call("WAIT", 2, 200) == 2 or not self._status(), "both replicas have all"
        )
        assert not differences(self.node, self.source, self.replica, databases=WORKING)

    def check_import(self, path: Path, *models: Client) -> None:
        """Import a file into the empty node, and compare it with the source."""
        self._empty_node()
        assert main(["import", str(path), "-p", str(self.cluster.nodes[0].port), "--quiet"]) == 0
        assert not differences(self.node, self.source, *models)


@pytest.fixture(autouse=True)
def password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(1, parent=tmp_path_factory.mktemp("node")) as running:
        yield running


@contextlib.contextmanager
def migrating(path: Path, cluster: Cluster, wanted: Release) -> Iterator[tuple[Migration, SourceServer]]:
    """Yield a migration that has not begun, and the real replica."""
    options = (
        "--appendonly", "yes", "--appendfsync", "no", "--aof-timestamp-enabled", "yes",
        "--auto-aof-rewrite-percentage", "0", "--stream-node-max-entries", "2", "--proto-max-bulk-len", "1mb",
        "--enable-debug-command", "yes",
    )  # fmt: skip
    with running_source(path / "source", *options, wanted=wanted) as source:
        following = ("--replicaof", "127.0.0.1", str(source.port), "--masterauth", PASSWORD)
        with running_source(path / "replica", *following, wanted=wanted) as replica:
            migration = Migration(source, replica, cluster)
            with migration.source, migration.replica, migration.node:
                wait_for(
                    lambda: info(migration.replica.call("INFO", "replication"))["master_link_status"] == "up",
                    "the real replica follows",
                )
                yield migration, replica


def _commands(lines: str) -> list[list[str]]:
    return [shlex.split(line) for line in lines.split("; ")]


def _creation_of_consumers(source: Client) -> Iterator[list[Argument]]:
    """Yield the commands that create each present consumer of each stream, if it is missing."""
    for database in range(16):
        source.call("SELECT", database)
        yield ["SELECT", database]
        for key in source.call("KEYS", "*"):
            groups = source.call("XINFO", "GROUPS", key) if source.call("TYPE", key) == "stream" else []
            for _, group, *_ in groups:
                for _, consumer, *_ in source.call("XINFO", "CONSUMERS", key, group):
                    yield ["XGROUP", "CREATECONSUMER", key, group, consumer]


def _check_files(migration: Migration) -> None:
    """Import the append-only file, then the RDB file, then an append-only file that consists of commands."""
    source = migration.source
    directory = migration.server.directory
    migration.check_import(directory / "appendonlydir", migration.replica)
    source.call("SAVE")
    migration.check_import(directory / "dump.rdb")
    source.pipeline([["CONFIG", "SET", "aof-use-rdb-preamble", "no"], ["BGREWRITEAOF"]])
    wait_for(
        lambda: (
            info(source.call("INFO", "persistence"))["aof_rewrite_in_progress"] == "0"
            and any(directory.glob("appendonlydir/*.base.aof"))
        ),
        "the file is rewritten",
    )
    consumers = [*_creation_of_consumers(source)]
    source.call("DEBUG", "LOADAOF")  # such a file lacks the pending ids of deleted entries, for example
    # Redis 7.0 also loses a consumer that had only such ids. Later versions keep it, and so does IronKV.
    source.pipeline([*consumers, ["SELECT", 0]])
    migration.check_import(directory / "appendonlydir")


@pytest.mark.slow
@pytest.mark.parametrize("wanted", SERVERS, ids=str)
def test_forms_that_only_a_replica_gets(tmp_path: Path, cluster: Cluster, wanted: Release) -> None:
    with migrating(tmp_path, cluster, wanted) as (migration, _):
        migration.follow(migration.server)
        for lines in FORMS.values():
            migration.run(_commands(lines))
        source = migration.source
        source.pipeline(_commands(FORMS["late deadlines"]))
        payloads = source.pipeline([["DUMP", "h"], ["FUNCTION", "DUMP"]])
        assert isinstance(payloads[0], bytes)
        assert isinstance(payloads[1], bytes)
        migration.run([["RESTORE", "h", 999_000, payloads[0]], ["FUNCTION", "RESTORE", payloads[1], "FLUSH"]])
        source.pipeline(_commands("SET last 1; PFADD count a; PFCOUNT count"))
        assert ctl(["-p", str(cluster.nodes[0].port), "migrate", "--finish", ACCEPT]) == 0
        assert not differences(migration.node, source, migration.replica)
        assert "NOREPLICAS" in str(source.pipeline([["SET", "a", 1]]))
        _check_files(migration)


@pytest.mark.slow
@pytest.mark.parametrize("wanted", SERVERS, ids=str)
def test_random_commands_at_the_source(tmp_path: Path, cluster: Cluster, wanted: Release) -> None:
    # A migration that has stopped cannot run a smaller example, so nothing is shrunk.
    @settings(max_examples=EXAMPLES, phases=[Phase.generate], suppress_health_check=list(HealthCheck))
    @given(st.sampled_from(sorted(KINDS)).flatmap(writes))
    def run(commands: list[list[bytes]]) -> None:
        migration.run(commands)

    with migrating(tmp_path, cluster, wanted) as (migration, _):
        migration.follow(migration.server)
        run()
        migration.follow(migration.server)
        assert not differences(migration.node, migration.source), "the transfer has all that the source has"
        _check_files(migration)


def test_source_that_is_a_replica_begins_in_its_database(tmp_path: Path, cluster: Cluster) -> None:
    with migrating(tmp_path, cluster, REDIS) as (migration, replica):
        migration.source.pipeline([["SELECT", 5], ["SET", "before", 1], ["WAIT", 1, 0]])
        migration.follow(replica)
        migration.replica.call("CLIENT", "KILL", "TYPE", "replica")  # the log must know the database, too
        migration.source.call("SET", "after", 1)
        node = migration.node
        wait_for(
            lambda: 1 in node.pipeline(_commands("SELECT 0; EXISTS after; SELECT 5; EXISTS after")), "it came"
        )
        assert not differences(node, migration.source)
        with pytest.raises(OSError, match="the source is a replica"):
            SourceFence(migration.replica).check(force=False)


def test_what_is_missing_stops_the_migration_by_name(tmp_path: Path, cluster: Cluster) -> None:
    missing = {
        "ARSET": "ARSET a 0 x",
        "IDMP": "XADD s IDMP producer message * f v",
        "XNACK": "XADD s 1 f v; XGROUP CREATE s g 0; XCLAIM s g c 0 1 FORCE; XNACK s g FAIL IDS 1 1",
    }
    with migrating(tmp_path, cluster, REDIS) as (migration, _):
        for name, lines in missing.items():
            migration.source.call("FLUSHALL")
            migration.follow(migration.server)
            with pytest.raises(
                AssertionError, match=f"{name}.* replication stream|replication stream.*{name}"
            ):
                migration.run(_commands(lines))
