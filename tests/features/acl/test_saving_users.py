"""ACL SAVE leaves no files that undo a revocation, and the doctor names a user that only old files had."""

import shutil
from pathlib import Path
from unittest import mock

import pytest

from ironkv.config.settings import Settings
from tests.support.settings import findings
from tests.support.users import ALL, APP, ask, restart, started, valid
from tests.support.virtual_cluster import Cluster, Maker

BOB = f"bob on >p {ALL}"


@pytest.fixture
def cluster(make_cluster: Maker, tmp_path: Path) -> Cluster:
    """Return a cluster in which each node has its own ACL file, to which a line for bob was just added."""
    cluster = make_cluster(3)
    usual = cluster._settings

    def settings(name: str) -> Settings:
        made = usual(name)
        made.server.aclfile = str(tmp_path / name / "users.acl")
        return made

    cluster._settings = settings
    for name in cluster.names:
        (tmp_path / name).mkdir()
        (tmp_path / name / "users.acl").write_text(f"user {APP}\n")
    cluster.boot().elect("node1")
    for name in cluster.names:
        (tmp_path / name / "users.acl").write_text(f"user {APP}\nuser {BOB}\n")
    assert ask(cluster, f"ACL SETUSER {BOB}", "ACL DELUSER bob") == [b"OK", 1]
    return cluster


@pytest.mark.parametrize("at", ["node1", "node2"])
@pytest.mark.parametrize("down", [(), ("node3",)])
def test_saved_revocation_survives_a_restart(cluster: Cluster, at: str, down: tuple[str, ...]) -> None:
    for name in down:
        cluster.crash(name)
    (reply,) = cluster.nodes[at].client().ask("ACL SAVE")
    # The file of node3 still has the user, and one more such file would be a majority.
    assert ("(node3: no answer)" if down else "OK") in str(reply)
    for name in down:
        cluster.boot(name)
    restart(cluster)
    assert valid(cluster, "bob", "p") == []
    assert valid(cluster, "app", "old") == ["old"]


def test_error_names_the_node_that_cannot_save(cluster: Cluster, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "node3")
    (reply,) = ask(cluster, "ACL SAVE")
    assert reply.startswith("-ERR the users are saved only on node1, node2")
    assert "node3: There was an error trying to save the ACLs: No such file" in reply


def test_silent_majority_is_an_error(cluster: Cluster) -> None:
    client = cluster.leader().client()
    with mock.patch.object(cluster.leader().group.channel, "send"):
        client.send("ACL SAVE")
        cluster.advance(6_000)
    assert "node2: no answer; node3: no answer" in client.take()[0]


def test_node_that_is_cut_off_saves_nothing(cluster: Cluster, tmp_path: Path) -> None:
    cluster.isolate("node3")
    client = cluster.nodes["node3"].client().send("ACL SAVE")
    cluster.advance(15_000)
    assert client.take()[0].startswith("-CLUSTERDOWN nothing was saved")
    assert "bob" in (tmp_path / "node3" / "users.acl").read_text()


def test_doctor_names_the_user_that_replaced_machines_have_left_behind(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP)
    restart(cluster, users=f"{APP}\n{BOB}")
    for name in cluster.names:
        cluster.crash(name)
        shutil.rmtree(cluster.path / name)
        cluster.server = {"users": APP}
        cluster.boot(name).advance(1_000).elect()
    cluster.advance(2_500)
    assert valid(cluster, "bob", "p") == ["p"]
    assert ["send `ACL DELUSER bob`" in each for each in findings(cluster)] == [True] * 3
    ask(cluster, "ACL DELUSER bob")
    assert (valid(cluster, "bob", "p"), findings(cluster)) == ([], [])
