"""An edit of the users in the settings takes effect, and so do those users after a restore."""

from pathlib import Path

import pytest

from ironkv.config.settings import Settings
from ironkv.features.acl.edited_users import PATIENCE_S
from ironkv.state.commands.acl.user_edits import restore_id_for
from ironkv.state.commands.scripting.effects import HANDLERS, SETTINGS_USERS, as_redis_commands
from ironkv.state.tables import feature_level
from ironkv.state.tables.feature_level import EDITED_USERS, OLDEST_PEER
from ironkv.state.tables.settings_users import NO_USERS, SettingsUsers
from ironkv.state.tables.users import User
from ironkv.storage.origins import write_origins
from tests.state.commands.local import Local
from tests.support.users import ALL, APP, NEW_APP, ask, restart, started, valid
from tests.support.virtual_cluster import Cluster, Maker


@pytest.mark.parametrize("size", [1, 3])
def test_password_rights_and_removal(make_cluster: Maker, size: int) -> None:
    cluster = started(make_cluster, size, users=f"{APP}\ngone on >p {ALL}")
    ask(cluster, "ACL SETUSER own on >p")
    restart(cluster, users=f"{NEW_APP} -del\nadded on >p")
    assert valid(cluster, "app", "old", "new") == ["new"]
    users, _, denied = ask(cluster, "ACL USERS", "AUTH app new", "DEL k")
    assert users == [b"added", b"app", b"default", b"own"]
    assert str(denied).startswith("-NOPERM")
    restart(cluster)
    assert ask(cluster, "ACL USERS") == [[b"default", b"own"]]


def test_first_user_of_the_settings_joins_those_of_commands(make_cluster: Maker) -> None:
    cluster = started(make_cluster)
    ask(cluster, "ACL SETUSER own on >p")
    restart(cluster, users=APP)
    assert ask(cluster, "ACL USERS") == [[b"app", b"default", b"own"]]


def test_a_majority_decides_whoever_leads(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP)
    restart(cluster, "node2", users=NEW_APP)
    assert valid(cluster, "app", "old", "new") == ["old"]
    assert b"users_not_adopted:edit" in cluster.nodes["node2"].client().ask("INFO health")[0]
    restart(cluster, "node3", users=NEW_APP)
    assert cluster.leader().id == "node1"
    assert valid(cluster, "app", "old", "new") == ["new"]
    restart(cluster, "node1", users=APP)
    cluster.elect("node1")
    cluster.advance(2_500)
    assert valid(cluster, "app", "old", "new") == ["new"]


def test_vote_ends_with_its_process(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP)
    restart(cluster, "node2", users=NEW_APP)
    cluster.nodes["node2"].client().send("SAVE")  # with the adopted users at its start, it sends no vote
    cluster.advance(1_000)
    restart(cluster, "node2", users=APP)
    applied = cluster.leader().keyspace.applied_index
    restart(cluster, "node3", users=NEW_APP)
    assert cluster.leader().keyspace.applied_index == applied, "the edit must not hold even for a moment"
    assert valid(cluster, "app", "old", "new") == ["old"]


def test_restart_without_an_edit_logs_nothing(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP)
    ask(cluster, "ACL SETUSER app resetpass >new")
    restart(cluster, users=APP)
    applied = cluster.leader().keyspace.applied_index
    cluster.advance(3_000)
    assert cluster.leader().keyspace.applied_index == applied
    assert valid(cluster, "app", "old", "new") == ["new"]


def test_rotation_keeps_a_client_working(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP)
    for users, password in ((f"{APP} >new", "old"), (NEW_APP, "new")):
        for name in cluster.names:
            restart(cluster, name, users=users)
            assert valid(cluster, "app", password) == [password]
    assert valid(cluster, "app", "old", "new") == ["new"]


def test_requirepass_replaces_a_stored_password_only_when_edited(make_cluster: Maker) -> None:
    cluster = started(make_cluster, requirepass="first")
    assert cluster.leader().keyspace.tables.settings_users == NO_USERS
    ask(cluster, "AUTH first", "CONFIG SET requirepass stored")
    restart(cluster, requirepass="first")
    assert valid(cluster, "default", "first", "stored") == ["stored"]
    restart(cluster, requirepass="next", previous_requirepass="first")
    assert valid(cluster, "default", "first", "stored", "next") == ["stored", "next"]
    restart(cluster, requirepass="next")
    assert valid(cluster, "default", "first", "stored", "next") == ["next"]


def test_move_to_requirepass_opens_no_node(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=f"default on >old {ALL}")
    restart(cluster, "node2", "node3", requirepass="new")
    assert valid(cluster, "default", "old", "new") == ["new"]


@pytest.mark.parametrize("default", ["off", f"on >secret {ALL}", "on nopass +ping"])
def test_forgotten_settings_do_not_open_the_cluster(
    make_cluster: Maker, default: str, caplog: pytest.LogCaptureFixture
) -> None:
    users = f"default {default}\n{APP}"
    cluster = started(make_cluster, users=users)
    for forgetful in ({"users": APP}, {}, {}):
        restart(cluster, **forgetful)
        assert str(ask(cluster, "SET k v")[0]).startswith(("-NOAUTH", "-NOPERM"))
    assert "`default` stays as it is" in caplog.text
    assert valid(cluster, "app", "old") == []
    restart(cluster, users=users)
    assert valid(cluster, "app", "old") == ["old"]


@pytest.mark.parametrize("setting", ["users", "requirepass"])
def test_only_remaining_node_undoes_no_edit(make_cluster: Maker, setting: str) -> None:
    """As after `ironkv recover`, a node that has missed an edit is a majority by itself."""
    user = "app" if setting == "users" else "default"

    def settings(password: str) -> dict[str, str]:
        return {setting: f"app on >{password} {ALL}" if setting == "users" else password}

    cluster = started(make_cluster, **settings("old"))
    ask(cluster, f"AUTH {user} old", f"ACL SETUSER {user} >old")
    restart(cluster, "node2", "node3", **settings("new"))
    for name in ("node2", "node3"):
        assert ask(cluster, f"AUTH {user} new", f"RAFT REMOVE {name}") == [b"OK", b"OK"]
        cluster.crash(name)
    restart(cluster, "node1", **settings("old"))
    assert valid(cluster, user, "old", "new") == ["new"]
    restart(cluster, "node1", **settings("newest"))
    assert valid(cluster, user, "old", "new", "newest") == ["newest"]


@pytest.mark.parametrize("size", [1, 3])
def test_an_edit_can_be_taken_back(make_cluster: Maker, size: int) -> None:
    cluster = started(make_cluster, size, users=APP)
    restart(cluster, users=NEW_APP)
    restart(cluster, users=APP)
    assert valid(cluster, "app", "old", "new") == ["old"]


def test_saved_file_undoes_no_later_command(make_cluster: Maker, tmp_path: Path) -> None:
    file = tmp_path / "users.acl"
    file.write_text(f"user {APP}\n")
    cluster = started(make_cluster, 1, aclfile=str(file))
    ask(cluster, "ACL SETUSER bob on >p", "ACL SAVE", "ACL DELUSER bob")
    restart(cluster, aclfile=str(file))
    assert ask(cluster, "ACL USERS") == [[b"app", b"default"]]


def test_saved_files_of_all_nodes_undo_no_later_command(make_cluster: Maker, tmp_path: Path) -> None:
    file = tmp_path / "users.acl"
    file.write_text(f"user {APP}\n")
    cluster = started(make_cluster, aclfile=str(file))
    ask(cluster, "ACL SETUSER bob on >p")
    for node in cluster.nodes.values():
        assert node.client().ask("ACL SAVE") == [b"OK"]
    assert ask(cluster, "ACL DELUSER bob") == [1]
    assert ask(cluster, "ACL USERS") == [[b"app", b"default"]]
    restart(cluster, aclfile=str(file))
    assert ask(cluster, "ACL USERS") == [[b"app", b"default"]]


def test_late_vote_for_saved_files_undoes_no_later_command(make_cluster: Maker, tmp_path: Path) -> None:
    file = tmp_path / "users.acl"
    file.write_text(f"user {APP}\n")
    cluster = started(make_cluster, aclfile=str(file))
    ask(cluster, "ACL SETUSER bob on >p")
    saved = {**cluster.leader().keyspace.tables.users}
    assert ask(cluster, "ACL DELUSER bob") == [1]
    for name in "node2", "node3":
        cluster.nodes[name].features.edited_users.note_saved(saved)
    cluster.advance(2_500)
    assert ask(cluster, "ACL USERS") == [[b"app", b"default"]]


def test_edit_closes_the_logins_of_the_password_that_it_removes(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=f"{APP} >new")
    restart(cluster, "node2", users=NEW_APP)
    clients = {
        (name, password): cluster.nodes[name].client().send(f"AUTH app {password}", "GET k")
        for name in ("node1", "node2")
        for password in ("old", "new")
    }
    cluster.advance(500)
    assert all(each.take() == [b"OK", None] for each in clients.values())
    restart(cluster, "node3", users=NEW_APP)
    closed = [key for key, each in clients.items() if each.transport.aborted]
    assert closed == [("node1", "old"), ("node2", "old")]


def test_edit_closes_no_login_of_a_password_that_a_command_has_removed(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP)
    client = cluster.leader().client().send("AUTH app old", "ACL SETUSER app resetpass >new")
    cluster.advance(500)
    restart(cluster, "node2", "node3", users=f"{APP} -del")
    assert str(client.ask("DEL k")[-1]).startswith("-NOPERM")


@pytest.mark.parametrize("size", [1, 3])
def test_new_password_is_never_wrong_after_a_restart_of_all_nodes(make_cluster: Maker, size: int) -> None:
    cluster = started(make_cluster, size, users=APP)
    for node in cluster.nodes.values():
        node.client().send("SAVE")
    cluster.advance(1_000)
    cluster.server = {"users": NEW_APP}
    for name in cluster.names:
        cluster.crash(name)
    cluster.boot()
    clients = []
    assert cluster.nodes["node1"].features.authorizer.accounts.accepts(b"app", b"old")
    while not cluster.nodes["node1"].features.authorizer.accounts.accepts(b"app", b"new"):
        for node in cluster.nodes.values():
            clients.append([node.client().send(f"AUTH app {each}") for each in ("old", "new")])
        cluster.advance(50)
    cluster.advance(500)
    for old, new in clients:
        assert old.transport.aborted or old.take() != [b"OK"]
        (reply,) = new.take()
        assert not str(reply).startswith("-WRONGPASS")


def test_adoption_does_not_overwrite_a_command_that_came_first() -> None:
    local = Local()
    local.do("ACL SETUSER app on >newer")
    tables = local.keyspace.tables
    before = dict(tables.users)
    edited = User(b"app", enabled=True)
    item = [SETTINGS_USERS, SettingsUsers((edited,)).plain(), [[b"app", User(b"app").image, edited.plain()]]]
    HANDLERS[SETTINGS_USERS](local.keyspace.database(0), item, 0)
    assert (tables.users, tables.settings_users) == (before, NO_USERS)
    item[2].append([b"gone", b"", None])
    assert [each[:3] for each in as_redis_commands([item])] == [
        [b"ACL", b"SETUSER", b"app"], [b"ACL", b"DELUSER", b"gone"]
    ]  # fmt: skip


# -- an upgrade


@pytest.fixture
def held(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Let clusters write the data of a version that holds level 6, while the list is not empty."""
    is_held = [True]
    without = Cluster._settings

    def holding(cluster: Cluster, name: str) -> Settings:
        settings = without(cluster, name)
        settings.cluster.hold_feature_level = True
        monkeypatch.setattr(feature_level, "OLDEST_PEER", EDITED_USERS - 1 if is_held else OLDEST_PEER)
        return settings

    monkeypatch.setattr(Cluster, "_settings", holding)
    monkeypatch.setattr(
        "ironkv.replication.members.feature_level.FeatureLevel._is_new_cluster", lambda _: False
    )
    return is_held


def test_upgrade_changes_no_user(make_cluster: Maker, held: list[bool]) -> None:
    cluster = started(make_cluster, users=f"{APP}\ngone on >p")
    ask(cluster, "ACL SETUSER app resetpass >new", "ACL DELUSER gone")
    stale = f"{APP}\ngone on >p\nlate on >p"
    restart(cluster, users=stale)
    keyspace = cluster.leader().keyspace
    before = dict(keyspace.tables.users)
    assert keyspace.feature_level < EDITED_USERS
    held.clear()
    restart(cluster, users=stale)
    keyspace = cluster.leader().keyspace
    assert (keyspace.feature_level, keyspace.tables.users) == (EDITED_USERS, before)
    restart(cluster, users=f"{APP} -del\ngone on >p +get")
    assert valid(cluster, "app", "old", "new") == ["new"]
    users, _, denied = ask(cluster, "ACL USERS", "AUTH app new", "DEL k")
    assert (users, str(denied)[:7]) == ([b"app", b"default"], "-NOPERM")


def test_password_change_that_began_at_a_held_level(make_cluster: Maker, held: list[bool]) -> None:
    cluster = started(make_cluster, users=APP)
    restart(cluster, users=f"{APP} >new")
    held.clear()
    restart(cluster, users=f"{APP} >new")
    restart(cluster, users=NEW_APP)
    assert valid(cluster, "app", "old", "new") == ["new"]


# -- a restore


def stop_as_if_restored(cluster: Cluster, **server: str) -> None:
    """Start the nodes again with the mark of `ironkv restore`, and without a leader."""
    for name, node in [*cluster.nodes.items()]:
        incarnation = node.group.persistence.directory.incarnation
        restore_id = restore_id_for(node.keyspace.tables.users, "random")
        cluster.crash(name)
        write_origins(cluster.path / name, incarnation, (), restore_id)
    cluster.server = server
    cluster.boot()


def test_restore_applies_the_settings_once(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=f"{APP}\ngone on >p", requirepass="first")
    ask(
        cluster,
        "AUTH first",
        "ACL SETUSER app >leaked",
        "ACL SETUSER own on >p",
        "ACL SETUSER default >leaked",
    )
    for node in cluster.nodes.values():  # a restored node has only a snapshot
        node.client().send("AUTH app old", "SAVE")
    cluster.advance(1_000)
    stop_as_if_restored(cluster, users=APP, requirepass="first")
    for node in cluster.nodes.values():
        accounts = node.features.authorizer.accounts
        assert not [name for name in (b"app", b"default") if accounts.accepts(name, b"leaked")]
    early = cluster.nodes["node1"].client().send("AUTH app old", "ACL SETUSER app >later")
    cluster.elect("node1")
    cluster.advance(1_500)
    assert early.take() == [b"OK", b"OK"]
    restart(cluster, users=APP, requirepass="first")
    assert valid(cluster, "app", "old", "leaked", "later") == ["old", "later"]
    assert valid(cluster, "default", "first", "leaked") == ["first"]
    assert ask(cluster, "AUTH first", "ACL USERS")[1] == [b"app", b"default", b"own"]


def test_restore_without_users_in_the_settings_keeps_the_backups(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=f"default off\n{APP}")
    stop_as_if_restored(cluster)
    for _ in range(2):
        restart(cluster)
        assert valid(cluster, "app", "old") == ["old"]
        assert valid(cluster, "default", "any") == []


def test_restore_does_not_enable_default(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP, requirepass="first")
    ask(cluster, "AUTH app old", "ACL SETUSER default off")
    stop_as_if_restored(cluster)
    restart(cluster, users=APP, requirepass="first")
    assert valid(cluster, "default", "first") == []


@pytest.mark.parametrize(("users", "password"), [(APP, "old"), (NEW_APP, "new")], ids=["equal", "other"])
def test_restore_of_data_of_level_6(make_cluster: Maker, held: list[bool], users: str, password: str) -> None:
    cluster = started(make_cluster, users=APP)
    held.clear()
    stop_as_if_restored(cluster, users=users)
    restart(cluster, users=users)
    assert valid(cluster, "app", "old", "new") == [password]
    assert ask(cluster, "ACL SETUSER app resetpass >later") == [b"OK"]
    restart(cluster, users=users)
    assert valid(cluster, "app", "old", "new", "later") == ["later"]


def test_restore_that_was_adopted_at_level_6_is_not_adopted_again(
    make_cluster: Maker, held: list[bool]
) -> None:
    """Node3 has missed the adoption, and a later command that has returned to the users of the backup."""
    cluster = started(make_cluster, users=APP)
    ask(cluster, "ACL SETUSER app resetpass >new")
    away = cluster.nodes["node3"]
    away.client().send("AUTH app new", "SAVE")
    cluster.advance(1_000)
    incarnation = away.group.persistence.directory.incarnation
    restore_id = restore_id_for(away.keyspace.tables.users, "random")
    cluster.crash("node3")
    write_origins(cluster.path / "node3", incarnation, (), restore_id)
    ask(cluster, "ACL SETUSER app resetpass >old", "ACL SETUSER app resetpass >new")
    held.clear()
    for _ in range(2):
        cluster.crash("node1")
        cluster.crash("node2")
        cluster.boot("node1", "node2").elect("node1")
        if "node3" not in cluster.nodes:
            cluster.boot("node3")
        cluster.advance(2_500)
        assert valid(cluster, "app", "old", "new") == ["new"]


def test_restored_nodes_that_disagree_refuse_changes_of_users(make_cluster: Maker) -> None:
    cluster = started(make_cluster, users=APP)
    stop_as_if_restored(cluster, users=NEW_APP)
    for name in ("node2", "node3"):
        cluster.crash(name)
        cluster.server = {"users": f"{NEW_APP} >{name}"}
        cluster.boot(name)
    cluster.elect("node1")
    cluster.advance(1_000 * PATIENCE_S + 500)
    written, refused, health = ask(cluster, "SET k v", "ACL DELUSER app", "INFO health")
    assert (written, str(refused)[:9]) == (b"OK", "-TRYAGAIN")
    assert b"users_not_adopted:restore" in health
    restart(cluster, "node2", users=NEW_APP)
    assert ask(cluster, "ACL DELUSER app") == [1]
