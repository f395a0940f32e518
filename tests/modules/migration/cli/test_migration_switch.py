"""The switch of a migration beside other operators, and a restore of a state from before the switch."""

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import Client, ErrorReply, info
from ironkv.cli.failure import Refused
from ironkv.modules.migration.cli import index_copy, migration_steps, scan_source, source_fence
from ironkv.modules.migration.cli.comparison import ACCEPT
from ironkv.testing import Server, wait_for
from tests.modules.archive.helpers import Ran, ironkv
from tests.modules.migration.source_server import PASSWORD, SourceServer, running_source
from tests.modules.migration.states import empty
from tests.support.shard_directories import state_of

pytestmark = pytest.mark.system


@pytest.fixture
def source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SourceServer]:
    monkeypatch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
    with running_source(tmp_path / "redis") as running:
        yield running


def test_second_switch_is_refused_and_a_restore_does_not_follow_the_source(
    source: SourceServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_until_equal = migration_steps._wait_until_equal
    second: list[Ran] = []

    def with_second_switch(followers: Any) -> None:
        monkeypatch.setattr(migration_steps, "_wait_until_equal", wait_until_equal)
        second.append(ironkv("migrate", "-p", node.port, "--finish", ACCEPT))
        wait_until_equal(followers)

    with Server(parent=tmp_path) as node, source.connect() as client:
        client.call("SET", "a", "x")
        assert ironkv("migrate", "-p", node.port, f"127.0.0.1:{source.port}").status == 0
        assert ironkv("backup", "-p", node.port, tmp_path / "backup").status == 0

        monkeypatch.setattr(migration_steps, "_wait_until_equal", with_second_switch)
        first = ironkv("migrate", "-p", node.port, "--finish", ACCEPT)
        with pytest.raises(ErrorReply, match="NOREPLICAS"):
            client.call("SET", "lost", 1)
        assert (first.status, second[0].status) == (0, 1)
        assert "another run of ironkv migrate" in second[0].err

    restored = ironkv("restore", tmp_path / "backup", "--cluster", "new", "--into", f"n={tmp_path / 'new'}")
    keyspace = state_of(tmp_path / "new")
    assert (keyspace.tables.migration, keyspace.database(0).find(b"a")) == (None, b"x")
    assert "does not continue that migration" in restored.err


@pytest.mark.smoke
def test_abort_is_refused_during_a_switch_and_reports_a_fence(
    source: SourceServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait_until_equal = migration_steps._wait_until_equal
    aborts: list[Ran] = []

    def with_abort(followers: Any) -> None:
        wait_until_equal(followers)
        aborts.append(ironkv("migrate", "-p", node.port, "--abort"))

    with Server(parent=tmp_path) as node, source.connect() as client, node.connect() as ours:
        client.call("SET", "a", "x")
        assert ironkv("migrate", "-p", node.port, f"127.0.0.1:{source.port}").status == 0
        monkeypatch.setattr(migration_steps, "_wait_until_equal", with_abort)
        assert ironkv("migrate", "-p", node.port, "--finish", ACCEPT).status == 0
        assert ours.call("GET", "a") == b"x"
        assert "another run of ironkv migrate" in aborts[0].err

        empty(ours)
        assert ironkv("migrate", "-p", node.port, f"127.0.0.1:{source.port}").status == 0
        assert "--release-source" in ironkv("migrate", "-p", node.port, "--abort").out


def test_writes_after_an_early_end_of_the_pause_arrive(
    source: SourceServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_unchanged = migration_steps._check_unchanged
    releases: list[Ran] = []
    address = f"127.0.0.1:{source.port}"

    def with_unpause(pairs: Any) -> None:
        check_unchanged(pairs)
        releases.append(ironkv("migrate", "--release-source", address))
        client.call("CLIENT", "UNPAUSE")
        client.call("EVAL", "for i = 1, 20000 do redis.call('SET', i, 1) end", 0)

    with Server(parent=tmp_path) as node, source.connect() as client, node.connect() as ours:
        assert ironkv("migrate", "-p", node.port, address).status == 0
        monkeypatch.setattr(migration_steps, "_check_unchanged", with_unpause)
        assert ironkv("migrate", "-p", node.port, "--finish", ACCEPT).status == 0
        assert ours.call("DBSIZE") == 20_000
        assert "another run of ironkv migrate" in releases[0].err


@pytest.mark.nightly
def test_no_file_is_made_of_a_part_of_the_keys(source: SourceServer, tmp_path: Path) -> None:
    with Server(parent=tmp_path) as node, source.connect() as client, node.connect() as ours:
        client.pipeline([["SET", number, 1] for number in range(1_000)])
        client.call("CONFIG", "SET", "rdb-key-save-delay", 100_000)
        ours.call("IRONKV", "FOLLOW", "127.0.0.1", source.port, "AUTH", "default", PASSWORD)
        with pytest.raises(ErrorReply, match="LOADING"):
            ours.call("SYNC")
        node.stop()
        assert "the file is incomplete" in ironkv("export", node.data_dir, tmp_path / "dump.rdb").err


def test_failed_switch_leaves_the_fence_of_an_earlier_one(source: SourceServer) -> None:
    with source.connect() as client:
        source_fence.SourceFence(client).refuse()
        with pytest.raises(TimeoutError), source_fence.raised([source_fence.SourceFence(client)]):
            raise TimeoutError
        with pytest.raises(ErrorReply, match="NOREPLICAS"):
            client.call("SET", "lost", 1)


# -- other clients, at the worst moment

LIBRARY = "#!lua name=mine\nredis.register_function('mine', function() return 1 end)"


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(parent=tmp_path_factory.mktemp("switch")) as running:
        yield running


@pytest.fixture
def ours(shared_node: Server) -> Iterator[Client]:
    with shared_node.connect() as client:
        empty(client)
        yield client


@pytest.fixture
def theirs(source: SourceServer) -> Iterator[Client]:
    with source.connect() as client:
        client.call("SET", "old", 1)
        yield client


def migrate(ours: Client, *words: str) -> Ran:
    return ironkv("migrate", "-p", ours.socket.getpeername()[1], ACCEPT, *words)


def switch(ours: Client, theirs: Client, mode: str) -> Ran:
    """Run a whole migration, and return the result of its last step."""
    address = f"127.0.0.1:{theirs.socket.getpeername()[1]}"
    if mode == "replica":
        assert migrate(ours, address).status == 0
    return migrate(ours, "--mode", mode, "--finish", address)


def before_first(
    monkeypatch: pytest.MonkeyPatch, wanted: Callable[[list[str]], bool], action: Callable[[], object]
) -> None:
    """Run `action` once, just before the tool sends the first command to the cluster that is `wanted`."""
    pipeline = ClusterClient.pipeline

    def interrupted(client: ClusterClient, commands: Any, **options: Any) -> Any:
        first = commands[0] if commands else [""]
        if wanted([each.decode("latin-1") if isinstance(each, bytes) else each for each in first]):
            monkeypatch.setattr(ClusterClient, "pipeline", pipeline)
            action()
        return pipeline(client, commands, **options)

    monkeypatch.setattr(ClusterClient, "pipeline", interrupted)


def ends_migration(words: list[str]) -> bool:
    return words[:5] == ["IRONKV", "FOLLOW", "NO", "ONE", "COMMIT"]


def after_pause(monkeypatch: pytest.MonkeyPatch, action: Callable[[], object], *, is_last: bool) -> None:
    """Run `action` at the end of the block of `raised`, or at the end of its last `catch_up`."""

    @contextlib.contextmanager
    def interrupted(fences: Any, catch_up: Callable[[], None]) -> Iterator[None]:
        def last_step() -> None:
            catch_up()
            if is_last:
                action()

        with source_fence.raised(fences, last_step):
            yield
            if not is_last:
                action()

    monkeypatch.setattr(migration_steps, "raised", interrupted)
    monkeypatch.setattr(scan_source, "raised", interrupted)


@pytest.mark.smoke
@pytest.mark.parametrize("mode", ["replica", "scan"])
@pytest.mark.parametrize("moment", ["early", "late", "too late"])
def test_source_that_can_only_be_paused_loses_no_write_silently(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch, mode: str, moment: str
) -> None:
    def unpause_and_write() -> None:
        assert theirs.pipeline([["CLIENT", "UNPAUSE"], ["SET", "new", 1]]) == ["OK", "OK"]

    theirs.call("CONFIG", "SET", "notify-keyspace-events", "KA")
    theirs.call("ACL", "SETUSER", "default", "-config")
    if moment == "too late":
        before_first(monkeypatch, ends_migration, unpause_and_write)
    else:
        after_pause(monkeypatch, unpause_and_write, is_last=moment == "late")
    ran = switch(ours, theirs, mode)
    if moment == "early":
        assert (ran.status, ours.call("GET", "new")) == (0, b"1")
        theirs.set_timeout(0.05)
        with pytest.raises(TimeoutError):
            theirs.call("SET", "lost", 1)
    elif moment == "late":
        assert (ran.status, theirs.call("SET", "more", 1)) == (1, "OK")
        assert "Try again" in ran.err
    else:
        assert ran.status == 1
        assert "may be missing the last writes" in ran.err


@pytest.mark.parametrize("mode", ["replica", "scan"])
def test_interrupted_switch_cannot_happen_later(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    commits: list[list[str]] = []

    def is_commit(words: list[str]) -> bool:
        commits[:] = [words]
        return ends_migration(words)

    before_first(monkeypatch, is_commit, lambda: signal.raise_signal(signal.SIGHUP))
    assert "the source accepts writes again" in switch(ours, theirs, mode).out
    assert theirs.call("SET", "more", 1) == "OK"
    with pytest.raises(ErrorReply, match="cancelled"):
        ours.call(*commits[0])


@pytest.mark.parametrize("mode", ["replica", "scan"])
def test_all_steps_know_of_a_completed_switch(ours: Client, theirs: Client, mode: str) -> None:
    address = f"127.0.0.1:{theirs.socket.getpeername()[1]}"
    assert switch(ours, theirs, mode).status == 0
    assert "has happened already" in migrate(ours, "--finish").out
    assert "has happened already" in migrate(ours, "--mode", "scan", "--finish", address).err
    assert "has happened" in migrate(ours, "--abort").err
    assert "already accepts writes" in migrate(ours, "--release-source", address).err
    assert "cannot find out" in ironkv("migrate", "-p", 1, "--release-source", address).err
    assert source_fence.is_fenced(theirs)
    assert migrate(ours, "--release-source", "--force", address).status == 0
    assert theirs.call("SET", "more", 1) == "OK"
    assert "in-use" in str(ours.call("IRONKV", "FOLLOW", "NO", "ONE", "CANCEL")), "the record is gone"


@pytest.mark.parametrize("mode", ["replica", "scan"])
def test_first_command_does_not_undo_the_switch(
    ours: Client, theirs: Client, source: SourceServer, mode: str
) -> None:
    assert switch(ours, theirs, mode).status == 0
    ours.call("DEL", "old")
    again = ["--mode", "scan", "--finish"] if mode == "scan" else []
    assert "has happened already" in migrate(ours, *again, f"localhost:{source.port}").err
    assert ours.call("DBSIZE") == 0
    source.kill()
    migrate(ours, "--release-source", "--force", f"127.0.0.1:{source.port}")
    assert "empty" in str(ours.call("IRONKV", "FOLLOW", "NO", "ONE", "CANCEL")), "another source may come"


@pytest.mark.parametrize("mode", ["replica", "scan"])
@pytest.mark.parametrize("has_committed", [False, True])
def test_switch_with_an_unknown_outcome_keeps_the_fence(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch, mode: str, has_committed: bool
) -> None:
    call = ClusterClient.call
    commits: list[Any] = []

    def silent_from_the_commit_on(client: ClusterClient, *words: Any) -> Any:
        if ends_migration([*words]):
            commits.append(words)
        if commits:
            raise OSError("no leader")
        return call(client, *words)

    with monkeypatch.context() as patch:
        patch.setattr(ClusterClient, "call", silent_from_the_commit_on)
        assert "The switch may still happen" in switch(ours, theirs, mode).err
    assert source_fence.is_fenced(theirs)
    if has_committed:
        ours.call(*commits[0])
    released = migrate(ours, "--release-source", f"127.0.0.1:{theirs.socket.getpeername()[1]}")
    assert (released.status, source_fence.is_fenced(theirs)) == (int(has_committed), has_committed)
    with pytest.raises(ErrorReply, match="cancelled"):
        ours.call(*commits[0])


@pytest.mark.parametrize("has_config", [True, False])
def test_another_cluster_cannot_release_the_source(
    ours: Client, theirs: Client, source: SourceServer, tmp_path: Path, has_config: bool
) -> None:
    if not has_config:
        theirs.call("ACL", "SETUSER", "default", "-config")
    assert switch(ours, theirs, "replica").status == 0
    with Server(parent=tmp_path) as rehearsal:
        released = ironkv("migrate", "-p", rehearsal.port, "--release-source", f"127.0.0.1:{source.port}")
    assert "If no other cluster accepts writes" in released.err
    theirs.set_timeout(0.1)
    with pytest.raises(ErrorReply if has_config else TimeoutError):
        theirs.call("SET", "lost", 1)


def test_fence_of_two_clusters_belongs_to_neither(theirs: Client) -> None:
    theirs.call("CONFIG", "SET", "min-replicas-to-write", 2)
    source_fence.SourceFence(theirs, tag=999_999).refuse()
    source_fence.check_tag(theirs, 999_999)
    source_fence.SourceFence(theirs, tag=1).refuse()
    for tag in (999_999, 1):
        with pytest.raises(Refused, match="another cluster"):
            source_fence.check_tag(theirs, tag)
    source_fence.release(theirs)
    assert theirs.call("CONFIG", "GET", "min-replicas-to-write") == [b"min-replicas-to-write", b"2"]


def test_abort_lowers_the_fence_that_a_killed_switch_has_left_at_a_replica(
    ours: Client, theirs: Client, source: SourceServer, tmp_path: Path
) -> None:
    options = "--replicaof", "127.0.0.1", str(source.port), "--masterauth", PASSWORD
    with running_source(tmp_path / "replica", *options) as replica, replica.connect() as client:
        assert migrate(ours, f"127.0.0.1:{source.port}").status == 0
        wait_for(lambda: info(theirs.call("INFO"))["connected_slaves"] == "2", "the replica is connected")
        source_fence.SourceFence(client).refuse()
        assert migrate(ours, "--abort").status == 0
        assert not source_fence.is_fenced(client)


@pytest.mark.parametrize("may_refuse", [False, True])
def test_source_that_dies_behind_its_fence_casts_doubt_only_if_it_was_merely_paused(
    ours: Client, theirs: Client, source: SourceServer, monkeypatch: pytest.MonkeyPatch, may_refuse: bool
) -> None:
    if not may_refuse:
        theirs.call("ACL", "SETUSER", "default", "-config")
    before_first(monkeypatch, ends_migration, source.kill)
    ran = switch(ours, theirs, "replica")
    assert ran.status == int(not may_refuse)
    assert "FLUSHALL" not in ran.err, "the cluster may have writes of relayed clients already"
    assert ours.call("INCR", "old") == 2


def test_source_before_redis_7_stays_paused(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source_fence, "info", lambda reply: info(reply) | {"redis_version": "6.2.6"})
    assert "it pauses writes" in switch(ours, theirs, "replica").out
    theirs.set_timeout(0.05)
    with pytest.raises(TimeoutError):
        theirs.call("EVAL", "return 1", 0)


def test_import_does_not_take_redis_for_the_cluster(
    theirs: Client, source: SourceServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs.pipeline([["SAVE"], ["SET", "old", 2]])
    monkeypatch.setenv("IRONKV_PASSWORD", PASSWORD)
    ran = ironkv("import", "-p", source.port, "--replace", tmp_path / "redis" / "dump.rdb")
    assert "not an IronKV node" in ran.err
    assert theirs.call("GET", "old") == b"2"


@pytest.mark.parametrize("tool", ["import", "scan"])
def test_copy_fails_if_the_cluster_evicts(theirs: Client, tmp_path: Path, tool: str) -> None:
    theirs.pipeline([["SET", number, "v" * 100_000, "EX", 9_999] for number in range(300)])
    theirs.call("SAVE")
    with Server(parent=tmp_path) as node, node.connect() as ours:
        limit = int(info(ours.call("INFO", "memory"))["used_memory"]) + 15_000_000
        ours.call("CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "volatile-lru")
        if tool == "scan":
            ran = switch(ours, theirs, "scan")
        else:
            ran = ironkv("import", "-p", node.port, tmp_path / "redis" / "dump.rdb")
    assert (ran.status, source_fence.is_fenced(theirs)) == (1, False)
    assert "has evicted keys" in ran.err


def test_scan_names_the_way_out_of_a_pause_that_a_killed_switch_has_left(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs.pipeline([["ACL", "SETUSER", "default", "-config"], ["CLIENT", "PAUSE", 5_000, "WRITE"]])
    monkeypatch.setattr(scan_source, "TIMEOUT_S", 1.0)
    assert "see --release-source" in switch(ours, theirs, "scan").err


def test_scan_ignores_an_enter_from_before_its_question(
    ours: Client, theirs: Client, source: SourceServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    enter_pressed = scan_source._enter_pressed

    def look_once() -> bool:
        raise OSError(f"pressed: {enter_pressed()}")

    monkeypatch.setattr(scan_source, "_enter_pressed", look_once)
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal) as stdin:
        keys.write(b"\n")
        monkeypatch.setattr("sys.stdin", stdin)
        assert "pressed: False" in migrate(ours, "--mode", "scan", f"127.0.0.1:{source.port}").err


def test_scan_copies_changes_without_events_after_an_early_end_of_the_pause(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs.pipeline([["XADD", "s", 1, "f", "v"], ["XGROUP", "CREATE", "s", "g", 0]])
    theirs.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    writes: list[Any] = [["CLIENT", "UNPAUSE"], ["XACK", "s", "g", 1], ["FUNCTION", "LOAD", LIBRARY]]
    after_pause(monkeypatch, lambda: theirs.pipeline(writes), is_last=False)
    assert switch(ours, theirs, "scan").status == 0
    assert ours.pipeline([["XPENDING", "s", "g", "-", "+", 1], ["FCALL", "mine", 0]]) == [[], 1]


def test_scan_notices_a_flush_behind_a_reset_of_the_statistics(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    writes: list[Any] = [["FLUSHALL"], ["CONFIG", "RESETSTAT"], ["SET", "new", 1]]
    monkeypatch.setattr(scan_source, "RETRY_S", 0)
    before_first(monkeypatch, lambda words: words[0] == "SCAN", lambda: theirs.pipeline(writes))
    ran = switch(ours, theirs, "scan")
    assert (ran.status, ours.call("KEYS", "*")) == (0, [b"new"])
    assert "CONFIG RESETSTAT" in ran.out


@pytest.mark.parametrize("command", ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"])
def test_scan_notices_a_flush_but_no_swap_if_the_source_hides_its_statistics(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(scan_source, "RETRY_S", 0)
    monkeypatch.setattr(scan_source, "_command_calls", lambda source: {})
    before_first(
        monkeypatch,
        lambda words: words[:2] == ["FUNCTION", "RESTORE"],
        partial(theirs.call, *command.split()),
    )
    ran = switch(ours, theirs, "scan")
    assert (ran.status, ours.call("KEYS", "*")) == (0, [b"old"] if "SWAPDB" in command else [])
    assert "cannot notice SWAPDB" in ran.out


@pytest.mark.smoke
def test_scan_ends_although_the_source_publishes_misses(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs.call("CONFIG", "SET", "notify-keyspace-events", "KAm")
    before_first(monkeypatch, lambda words: words[0] == "SCAN", lambda: theirs.call("DEL", "old"))
    assert (switch(ours, theirs, "scan").status, ours.call("DBSIZE")) == (0, 0)


@pytest.mark.smoke
def test_scan_keeps_the_functions_of_the_cluster_and_an_abort_deletes_those_of_the_source(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail() -> None:
        raise OSError("interrupted")

    ours.call("FUNCTION", "LOAD", LIBRARY)
    assert "it has function libraries" in switch(ours, theirs, "scan").err
    assert ours.pipeline([["FCALL", "mine", 0], ["DBSIZE"], ["FUNCTION", "FLUSH"]]) == [1, 0, "OK"]

    theirs.call("FUNCTION", "LOAD", LIBRARY)
    after_pause(monkeypatch, fail, is_last=True)
    for _ in range(2):  # the second run finds the library that the first has copied
        assert "interrupted" in switch(ours, theirs, "scan").err
    assert migrate(ours, "--abort").status == 0
    assert ours.call("FUNCTION", "LIST") == []


@pytest.mark.sweep
@pytest.mark.smoke
@pytest.mark.parametrize("mode", ["replica", "scan"])
def test_abort_without_the_password_of_the_source_is_refused_during_a_switch(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    aborts: list[Ran] = []

    def abort() -> None:
        monkeypatch.delenv("IRONKV_SOURCE_PASSWORD")
        aborts.append(migrate(ours, "--abort"))

    before_first(monkeypatch, ends_migration, abort)
    assert (switch(ours, theirs, mode).status, ours.call("GET", "old")) == (0, b"1")
    assert "is working on the node" in aborts[0].err


@pytest.mark.parametrize("mode", ["replica", "scan"])
@pytest.mark.parametrize("lacks", ["client|setname", "client|list"])
def test_abort_that_can_lock_neither_nodes_nor_source_is_refused_during_a_switch(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch, mode: str, lacks: str
) -> None:
    aborts: list[Ran] = []

    def abort() -> None:
        monkeypatch.delenv("IRONKV_SOURCE_PASSWORD")
        monkeypatch.setenv("IRONKV_PASSWORD", "any")
        aborts.append(migrate(ours, "--user", "limited", "--abort"))
        monkeypatch.delenv("IRONKV_PASSWORD")

    ours.call("ACL", "SETUSER", "limited", "reset", "on", "nopass", "~*", "+@all", f"-{lacks}")
    before_first(monkeypatch, ends_migration, abort)
    assert (switch(ours, theirs, mode).status, ours.call("GET", "old")) == (0, b"1")
    assert "needs +client|setname +client|list" in aborts[0].err


@pytest.mark.parametrize("mode", ["replica", "scan"])
def test_switch_waits_for_the_indexes(
    ours: Client, theirs: Client, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    """No source with indexes is at hand, so the first figures of the node are replaced."""
    backlog = [{"search_indexes_building": "1"}, {"search_dirty_keys": "50000"}]

    def behind(reply: Any) -> dict[str, str]:
        fields = info(reply)
        if backlog and backlog[0].keys() <= fields.keys():
            theirs.call("INCR", "old")  # the source still serves its clients
            return fields | backlog.pop(0)
        return fields

    monkeypatch.setattr(index_copy, "info", behind)
    ran = switch(ours, theirs, mode)
    assert (ran.status, ours.call("GET", "old")) == (0, b"3")
    assert "1 search index to build" in ran.out


def test_a_missing_password_is_named_by_its_own_variable(
    source: SourceServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("IRONKV_SOURCE_PASSWORD")
    address = f"127.0.0.1:{source.port}"
    with Server(settings={"server": {"requirepass": "secret"}}) as node:
        assert "set IRONKV_PASSWORD" in ironkv("migrate", "-p", node.port, address).err
        command = "migrate", "-p", node.port, "-a", "secret"
        assert "set IRONKV_SOURCE_PASSWORD" in ironkv(*command, address).err
        with monkeypatch.context() as patch:
            patch.setenv("IRONKV_SOURCE_PASSWORD", PASSWORD)
            assert ironkv(*command, address).status == 0
        assert "set IRONKV_SOURCE_PASSWORD" in ironkv(*command, "--finish", ACCEPT).err
