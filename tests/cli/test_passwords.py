"""The passwords in the folder of `ironkv init`: in the bundles during a change, and in a restore."""

import json
import os
import subprocess
import tomllib
from pathlib import Path

import pytest

from ironkv.cli.production import bundle, passwords
from ironkv.cli.production.inventory import read_secret
from ironkv.cli.production.node_file import checked
from ironkv.features.acl.acl_file import read_users
from ironkv.state.commands.acl.users import Accounts
from ironkv.state.keyspace.keyspace import Keyspace
from tests.modules.archive.helpers import ironkv
from tests.node.conftest import make_cluster
from tests.stability.opening import boot, restore
from tests.support.shard_directories import Log, backup_of
from tests.support.virtual_cluster import Maker

__all__ = ["make_cluster"]

pytestmark = pytest.mark.system


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    assert ironkv("init", "node1", "node2", "node3", "--dir", tmp_path / "folder").status == 0
    return tmp_path / "folder"


def accounts_of_new_bundle(folder: Path) -> Accounts:
    assert ironkv("init", "--dir", folder).status == 0
    text = passwords.last_bundle(folder, ["node1"])[bundle.SETTINGS].decode()
    settings = checked(tomllib.loads(text), "node1")
    return Accounts(Keyspace(), lambda: settings.server.passwords, read_users(settings))


@pytest.mark.parametrize("user", passwords.ALL_USERS)
def test_both_passwords_work_until_the_old_one_is_deleted(folder: Path, user: str) -> None:
    old = read_secret(folder / f"{user}.secret").encode()
    (folder / f"{user}.secret").write_text("the-edited-password\r\n")
    for is_old_valid in (True, True, False, False):
        if not is_old_valid:
            (folder / f"{user}.secret.old").unlink(missing_ok=True)
        accounts = accounts_of_new_bundle(folder)
        assert accounts.accepts(user.encode(), b"the-edited-password")
        assert accounts.accepts(user.encode(), old) == is_old_valid


def test_restore_applies_the_settings_and_lists_the_other_users(
    tmp_path: Path, make_cluster: Maker, capsys: pytest.CaptureFixture[str]
) -> None:
    log = Log(tmp_path / "data")
    log.write("ACL SETUSER app on >old", "ACL SETUSER own on >old")
    log.stop()
    (tmp_path / "backup").write_bytes(backup_of(log, log.index, tmp_path))
    restore(tmp_path / "backup", tmp_path / "json", "--json")
    assert json.loads(capsys.readouterr().out)["kept_users"] == ["app", "own"]
    directory = restore(tmp_path / "backup", tmp_path)
    assert "settings define them: app, own." in capsys.readouterr().out

    cluster = boot(
        lambda size, **more: make_cluster(size, server={"users": "app on >new"}, **more), directory
    )
    node = cluster.elect()
    cluster.advance(2_500)
    accounts = node.features.authorizer.accounts
    assert not accounts.is_restore_pending
    assert [accounts.accepts(b"app", each) for each in (b"old", b"new")] == [False, True]
    assert accounts.accepts(b"own", b"old")


def run_with_redis_cli(folder: Path, script: str, command: str) -> str:
    """Return the output of a shell command with `tools.env`, where `script` stands in for redis-cli."""
    program = folder.parent / "redis-cli"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o700)
    environment = {"PATH": f"{folder.parent}:{os.environ['PATH']}"}
    words = ["sh", "-ec", f". {folder}/tools.env\n{command}"]
    return subprocess.run(words, env=environment, capture_output=True, check=True, timeout=60).stdout.decode()


@pytest.mark.parametrize("ending", ["\r\n", " \n"])
def test_whitespace_is_no_part_of_a_password(folder: Path, ending: str) -> None:
    (folder / "admin.secret").write_bytes(f"the-edited-password{ending}".encode())
    script = 'printf %s "$REDISCLI_AUTH"'
    for command in ("redis-cli -h node1", "IRONKV_PASSWORD= redis-cli -h node1"):
        assert run_with_redis_cli(folder, script, command) == "the-edited-password"


LEADS = "printf 'raft_member:1\\r\\nraft_leader:node3\\r\\n'"
CUT_OFF = "printf 'raft_leader:\\r\\nraft_member:1\\r\\n'"
REMOVED = "printf 'raft_member:0\\r\\nraft_leader:node3\\r\\n'"
DOWN = "exit 1"


@pytest.mark.parametrize(
    ("states", "chosen"),
    [
        ((LEADS, LEADS, LEADS), "node1"),
        ((CUT_OFF, LEADS, LEADS), "node2"),
        ((REMOVED, "exec sleep 30", LEADS), "node3"),
        ((DOWN, CUT_OFF, DOWN), "node2"),
        (("echo NOAUTH", DOWN, DOWN), "node1"),
    ],
)
def test_redis_cli_prefers_a_node_that_knows_a_leader(
    folder: Path, states: tuple[str, ...], chosen: str
) -> None:
    cases = "".join(f"*node{number}*) {state} ;; " for number, state in enumerate(states, 1))
    script = f'case "$*" in *GET*) printf %s "$2"; exit ;; esac; case $2 in {cases} esac'
    assert run_with_redis_cli(folder, script, "redis-cli GET key") == chosen
