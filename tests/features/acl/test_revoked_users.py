"""What a command or an edit has revoked stays revoked, whatever settings the nodes start with later."""

import shutil

import pytest

from tests.support.users import ALL, APP, NEW_APP, ask, restart, started, valid
from tests.support.virtual_cluster import Cluster, Maker

# -- a start without the users


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("forgetful", [{}, {"users": "other on >p"}])
def test_users_return_as_the_commands_have_left_them(
    make_cluster: Maker, size: int, forgetful: dict[str, str]
) -> None:
    users = f"{APP}\nbob on >p {ALL}\nother on >p"
    cluster = started(make_cluster, size, users=users)
    ask(cluster, "ACL SETUSER app resetpass >new -del", "ACL DELUSER bob")
    restart(cluster, **forgetful)
    assert valid(cluster, "app", "old", "new") == []
    for node in cluster.nodes.values():
        node.client().send("SAVE")
    cluster.advance(1_000)
    restart(cluster, users=users.replace("\n", " -set\n", 1))
    assert valid(cluster, "app", "old", "new") == ["new"]
    assert valid(cluster, "bob", "p") == []
    assert [str(each)[:7] for each in ask(cluster, "AUTH app new", "DEL k", "SET k v")[1:]] == ["-NOPERM"] * 2
    assert cluster.leader().keyspace.tables.settings_users.removed == ()


def test_line_with_only_new_passwords_is_a_new_user(make_cluster: Maker) -> None:
    cluster = started(make_cluster, 1, users=APP)
    ask(cluster, "ACL DELUSER app")
    restart(cluster)
    restart(cluster, users=NEW_APP)
    assert valid(cluster, "app", "old", "new") == ["new"]


@pytest.mark.parametrize("forgetful", [{}, {"requirepass": "other"}])
@pytest.mark.parametrize("settings", [{"users": f"default on >old {ALL}"}, {"requirepass": "old"}])
def test_default_keeps_the_password_of_a_command(
    make_cluster: Maker, settings: dict[str, str], forgetful: dict[str, str]
) -> None:
    cluster = started(make_cluster, 1, **settings)
    ask(cluster, "AUTH old", "CONFIG SET requirepass new")
    restart(cluster, **(forgetful if "users" in settings else {}))
    restart(cluster, **settings)
    assert valid(cluster, "default", "old", "new", "other") == ["new"]


def test_default_keeps_a_password_that_was_set_without_the_settings(make_cluster: Maker) -> None:
    users = f"default on >old {ALL}"
    cluster = started(make_cluster, 1, users=users)
    restart(cluster)
    ask(cluster, "AUTH old", "CONFIG SET requirepass new")
    restart(cluster, users=users)
    assert valid(cluster, "default", "old", "new") == ["new"]


@pytest.mark.parametrize("line", ["default off", f"default on >old {ALL}", "default on nopass +ping"])
def test_returning_line_closes_a_default_that_a_command_has_opened(make_cluster: Maker, line: str) -> None:
    cluster = started(make_cluster, 1, users=f"{line}\n{APP}")
    restart(cluster, users=APP)
    ask(cluster, "AUTH app old", f"ACL SETUSER default on nopass {ALL}")
    assert ask(cluster, "SET k v") == [b"OK"]
    restart(cluster, users=f"{line}\n{APP}")
    assert str(ask(cluster, "SET k v")[0]).startswith(("-NOAUTH", "-NOPERM"))


# -- settings that an edit has left behind


def edit_and_remove_editors(cluster):
    """Edit the users of the three founders, and then remove two of them."""
    for name in ("node2", "node3", "node1"):
        restart(cluster, name, users=NEW_APP)
    cluster.elect("node1")
    for name in ("node2", "node3"):
        assert ask(cluster, f"RAFT REMOVE {name}") == [b"OK"]
        cluster.crash(name)


def with_a_stale_majority(make_cluster: Maker) -> Cluster:
    """Return a cluster of node1, which has the edit to `NEW_APP`, and node4 and node5, which missed it."""
    cluster = started(make_cluster, 5, users=APP)
    cluster.advance(500)
    edit_and_remove_editors(cluster)
    cluster.advance(3_000)
    return cluster


@pytest.mark.parametrize("also", [{}, {"requirepass": "unrelated"}])
def test_stale_majority_undoes_no_edit(make_cluster: Maker, also: dict[str, str]) -> None:
    cluster = with_a_stale_majority(make_cluster)
    assert valid(cluster, "app", "old", "new") == ["new"]
    for name in ("node4", "node5"):
        restart(cluster, name, users=APP, **also)
    assert valid(cluster, "app", "old", "new") == ["new"]
    restart(cluster, "node1", users=APP, **also)  # the operator takes the edit back
    assert valid(cluster, "app", "old", "new") == ["old"]


@pytest.mark.parametrize("stale", [{}, {"users": APP}])
def test_new_nodes_with_stale_settings_undo_no_edit(make_cluster: Maker, stale: dict[str, str]) -> None:
    cluster = started(make_cluster, users=APP)
    restart(cluster, users=NEW_APP)
    cluster.server = stale
    for name in ("node2", "node3"):
        cluster.crash(name)
        shutil.rmtree(cluster.path / name)
        cluster.heal(lose=True)
        cluster.boot(name).advance(3_000)
    assert valid(cluster, "app", "old", "new") == ["new"]
    for name in ("node2", "node3"):
        restart(cluster, name, **stale)
    assert valid(cluster, "app", "old", "new") == ["new"]
    assert b"users_not_adopted:edit" in cluster.nodes["node2"].client().ask("INFO health")[0]


def test_node_that_starts_late_with_a_replaced_edit_takes_nothing_back(make_cluster: Maker) -> None:
    cluster = started(make_cluster, 5, users=f"app on >oldest {ALL}")
    for name in ("node2", "node3", "node4"):
        restart(cluster, name, users=APP)
    edit_and_remove_editors(cluster)
    restart(cluster, "node5", users=APP)
    assert valid(cluster, "app", "old", "new") == ["new"]


@pytest.mark.parametrize("passwords", [["r"], ["r", "s"]])
def test_requirepass_without_effect_blocks_no_edit(make_cluster: Maker, passwords: list[str]) -> None:
    cluster = started(make_cluster, users=APP, requirepass="r")
    ask(cluster, "AUTH r", "CONFIG SET requirepass stored")
    for each in passwords:
        restart(cluster, users=APP, requirepass=each)
    restart(cluster, users=f"default off\n{APP}", requirepass=passwords[-1])
    for users, password in ((NEW_APP, "new"), (APP, "old")):
        restart(cluster, users=f"default off\n{users}", requirepass="r")
        assert valid(cluster, "app", "old", "new") == [password]


# -- the first moments after a start


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize(
    ("before", "after", "login"),
    [
        (APP, NEW_APP, "AUTH app old"),
        (APP, "other on >p", "HELLO 2 AUTH app old"),
        (APP, f"{APP} off", "AUTH app old"),
        (APP, f"{APP}\ndefault on >p {ALL}", "PING"),
    ],
)
def test_removed_login_never_works_after_a_restart_of_all_nodes(
    make_cluster: Maker, size: int, before: str, after: str, login: str
) -> None:
    cluster = started(make_cluster, size, users=before)
    for node in cluster.nodes.values():
        node.client().send("SAVE")
    cluster.advance(1_000)
    cluster.server = {"users": after}
    for name in cluster.names:
        cluster.crash(name)
    cluster.boot()
    replies = []
    clients = []
    tables = cluster.nodes["node1"].keyspace.tables
    adopted = tables.settings_users
    while tables.settings_users == adopted:
        clients += [node.client().send(login) for node in cluster.nodes.values()]
        replies += [each.take() for each in clients]
        cluster.advance(50)
    cluster.advance(500)
    replies += [each.take() for each in clients]
    assert any(replies)
    assert [reply for some in replies for reply in some if not str(reply).startswith("-")] == []


def test_edit_of_one_node_only_delays_the_login_that_it_would_remove(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP)
    cluster.crash("node2")
    cluster.server = {"users": NEW_APP}
    cluster.boot("node2").advance(1_000)
    client = cluster.nodes["node2"].client().send("AUTH app old")
    cluster.advance(200)
    assert client.take() == []
    cluster.advance(2_500)
    assert client.take() == [b"OK"]


def test_node_with_stale_settings_accepts_the_present_password_without_a_leader(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP)
    restart(cluster, "node2", "node3", users=NEW_APP)
    cluster.nodes["node1"].client().send("SAVE")
    cluster.advance(1_000)
    for name in cluster.names:
        cluster.crash(name)
    cluster.server = {"users": APP}
    cluster.boot("node1").advance(500)
    assert cluster.nodes["node1"].client().ask("AUTH app new") == [b"OK"]
