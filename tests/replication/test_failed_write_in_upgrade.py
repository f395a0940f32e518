"""A write that fails only in the new version: the advice keeps what the old leader has applied."""

from pathlib import Path
from typing import Any

import pytest

import ironkv
from ironkv.errors import FatalError
from ironkv.raft.messages import Entry, EntryKind
from ironkv.replication.divergence import comparison
from ironkv.replication.divergence.version_history import FOREIGN_FILE, VERSION_FILE, version_of
from ironkv.state.commands.lists import lists
from ironkv.state.keyspace.database import Database
from ironkv.state.tables import feature_level
from tests.guides.sections import sections_of
from tests.support import versions
from tests.support.differing_replicas import founded
from tests.support.exceptions import Planted
from tests.support.virtual_cluster import Cluster, Maker

pytestmark = pytest.mark.extended


def test_majority_of_one_version_exits_and_names_the_other_version(
    make_cluster: Maker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """node2 and node3 have equal data. If they confirmed it to each other, the job would be lost."""
    cluster = founded(make_cluster)
    leader = cluster.nodes["node1"]
    for name in ("node2", "node3"):
        cluster.nodes[name].group.links.identity.feature_levels["node1"] = versions.NEW
    new_list = lists.new_list

    def fail_on_followers(db: Database, *arguments: Any) -> Any:
        if db.keyspace is not leader.keyspace:
            raise Planted
        return new_list(db, *arguments)

    monkeypatch.setattr(lists, "new_list", fail_on_followers)
    assert leader.client().ask("RPUSH jobs job") == [1]
    with pytest.raises(FatalError) as raised:
        cluster.advance(500)
    advice = str(raised.value)
    assert "Install the version of node1 on this node" in advice
    assert "Do not install this node's version on node1" in advice
    assert "skip" not in advice
    assert advice.endswith("docs/repair.md#a-write-fails-during-an-upgrade")
    assert "A write fails during an upgrade" in sections_of("repair.md")


@pytest.fixture
def buggy(monkeypatch: pytest.MonkeyPatch) -> set[int]:
    """Return the feature levels of the versions in which a push to a new list fails."""
    levels = set()
    new_list = lists.new_list

    def fail(db: Database, *arguments: Any) -> Any:
        if feature_level.LEVEL in levels:
            raise Planted
        return new_list(db, *arguments)

    monkeypatch.setattr(lists, "new_list", fail)
    return levels


def install(cluster: Cluster, level: int, *names: str) -> None:
    for name in names:
        if name in cluster.nodes:
            cluster.crash(name)
        cluster.levels[name] = level
    cluster.boot(*names)


def exits(cluster: Cluster) -> set[str]:
    """Let three seconds pass, and return the nodes that have exited."""
    names = set()
    for _ in range(30):
        try:
            cluster.advance(100)
        except FatalError as error:
            if "has failed unexpectedly" not in str(error):
                raise
            [name] = [name for name, node in cluster.nodes.items() if node.faults]
            names.add(name)
            cluster.crash(name)
    return names


def restart_exits(cluster: Cluster, level: int, *names: str) -> set[str]:
    """Start these nodes with one version, and return those that exit, at their start or soon after."""
    at_start = set()
    for name in names:
        if name in cluster.nodes:
            cluster.crash(name)
    for name in names:
        try:
            install(cluster, level, name)
        except FatalError as error:
            if "has failed unexpectedly" not in str(error):
                raise
            at_start.add(name)
    return at_start | exits(cluster)


def half_upgraded(make_cluster: Maker) -> Cluster:
    cluster = founded(make_cluster)
    install(cluster, versions.NEW, "node2", "node3")
    assert cluster.advance(1_000).leader().id == "node1"
    return cluster


@pytest.mark.parametrize("upgraded", [("node2", "node3"), ("node1", "node2", "node3")], ids=len)
def test_a_version_that_has_failed_does_not_confirm_itself_after_a_restart(
    make_cluster: Maker, buggy: set[int], upgraded: tuple[str, ...]
) -> None:
    cluster = half_upgraded(make_cluster)
    buggy.add(versions.NEW)
    assert cluster.leader().client().ask("RPUSH jobs job") == [1]
    assert exits(cluster) == {"node2", "node3"}
    cluster.crash("node1")
    for _ in range(2):
        assert restart_exits(cluster, versions.NEW, *upgraded)
        assert not any(node.leading for node in cluster.nodes.values())
    assert not restart_exits(cluster, versions.OLD, *cluster.names)
    assert cluster.leader().client().ask("LRANGE jobs 0 -1") == [[b"job"]]


@pytest.mark.parametrize("crashed", [("node1",), ("node1", "node2", "node3")], ids=len)
def test_a_write_is_kept_if_its_leader_crashes_before_the_followers_apply_it(
    make_cluster: Maker, buggy: set[int], crashed: tuple[str, ...]
) -> None:
    cluster = half_upgraded(make_cluster)
    buggy.add(versions.NEW)
    assert cluster.leader().client().ask("RPUSH jobs job") == [1]
    assert not any(node.group.is_suspect for node in cluster.nodes.values())
    for name in crashed:
        cluster.crash(name)
    for node in cluster.nodes.values():  # as after a patch release, which keeps the feature level
        node.links.identity.feature_levels.clear()
    assert restart_exits(cluster, versions.NEW, *crashed[1:])
    assert not any(node.leading and not node.group.is_suspect for node in cluster.nodes.values())
    assert not restart_exits(cluster, versions.OLD, *cluster.names)
    assert cluster.leader().client().ask("LRANGE jobs 0 -1") == [[b"job"]]


def test_writes_after_the_upgrade_are_not_foreign(make_cluster: Maker, buggy: set[int]) -> None:
    cluster = half_upgraded(make_cluster)
    assert not restart_exits(cluster, versions.NEW, "node1")
    buggy.add(versions.NEW)
    cluster.leader().client().send("RPUSH jobs job")
    assert not exits(cluster)
    assert not restart_exits(cluster, versions.NEW, *cluster.names)


@pytest.mark.parametrize("has_file", [True, False], ids=["from this version", "from 1.0.0rc2"])
def test_a_single_server_keeps_a_write_that_fails_after_its_upgrade(
    make_cluster: Maker, buggy: set[int], has_file: bool
) -> None:
    cluster = founded(make_cluster, 1)
    buggy.add(versions.NEW)
    assert cluster.leader().client().ask("RPUSH jobs job") == [1]
    if not has_file:
        (cluster.path / "node1" / VERSION_FILE).unlink(missing_ok=True)
    for _ in range(2):
        assert restart_exits(cluster, versions.NEW, "node1") == {"node1"}
    assert not restart_exits(cluster, versions.OLD, "node1")
    assert cluster.leader().client().ask("LRANGE jobs 0 -1") == [[b"job"]]


def test_a_second_upgrade_keeps_a_write_from_the_time_of_the_rollback(
    make_cluster: Maker, buggy: set[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Version 1.0.0rc2 leaves the two files as the newer version has written them."""
    cluster = founded(make_cluster, 1)
    settings_of = cluster._settings

    def with_hold(name: str) -> Any:
        settings = settings_of(name)
        settings.cluster.hold_feature_level = True
        return settings

    monkeypatch.setattr(feature_level, "OLDEST_PEER", versions.OLD)
    monkeypatch.setattr(cluster, "_settings", with_hold)
    assert not restart_exits(cluster, versions.NEW, "node1")
    files = {file: file.read_bytes() for file in (cluster.path / "node1").glob("*version")}
    assert not restart_exits(cluster, versions.OLD, "node1")
    assert cluster.leader().client().ask("RPUSH jobs job") == [1]
    for file, content in files.items():
        file.write_bytes(content)
    buggy.add(versions.NEW)
    assert restart_exits(cluster, versions.NEW, "node1") == {"node1"}
    (cluster.path / "node1" / FOREIGN_FILE).unlink()
    assert not restart_exits(cluster, versions.NEW, "node1")


def test_a_passing_failure_costs_one_restart(make_cluster: Maker, buggy: set[int]) -> None:
    cluster = founded(make_cluster, 1)
    assert cluster.leader().client().ask("RPUSH jobs job") == [1]
    buggy.add(versions.NEW)
    assert restart_exits(cluster, versions.NEW, "node1") == {"node1"}
    buggy.clear()
    assert not restart_exits(cluster, versions.NEW, "node1")
    assert cluster.leader().client().ask("LLEN jobs") == [1]


def test_the_cluster_continues_if_both_versions_fail(make_cluster: Maker, buggy: set[int]) -> None:
    cluster = half_upgraded(make_cluster)
    buggy.update([versions.OLD, versions.NEW])
    cluster.leader().client().send("RPUSH jobs job")
    assert "node1" in exits(cluster)
    assert restart_exits(cluster, versions.OLD, *cluster.names)
    for name in cluster.names:
        (cluster.path / name / FOREIGN_FILE).unlink()
    assert not restart_exits(cluster, versions.OLD, *cluster.names)
    assert cluster.leader().client().ask("EXISTS jobs key1") == [1]


@pytest.mark.parametrize("fault", [FatalError("a bug"), KeyError(1)], ids=repr)
def test_entry_that_cannot_be_applied_names_the_previous_version_before_a_skip(
    make_cluster: Maker, fault: Exception
) -> None:
    persistence = founded(make_cluster).leader().persistence
    advice = str(persistence.cannot_apply(Entry(9, 1, EntryKind.BATCH, b""), fault))
    assert "the previous or a newer version" in advice.partition("skip")[0]


def test_two_builds_with_one_number_are_different_versions(tmp_path: Path) -> None:
    file = tmp_path / "state/commands/lists.py"
    file.parent.mkdir(parents=True)
    builds = []
    for code in ("right", "wrong", "right"):
        file.write_text(code)
        builds.append(version_of(tmp_path))
    assert builds[0] == builds[2] != builds[1]
    assert version_of(Path(ironkv.__file__).parent) == comparison.VERSION.decode()
