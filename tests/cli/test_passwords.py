"""The passwords in the folder of `ironkv init`: in a restore, and in the commands that change them."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from ironkv.admin.client.access import Access
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.production import passwords
from ironkv.cli.production.inventory import read_secret
from ironkv.state.commands.acl.users import Accounts
from tests.modules.archive.helpers import ironkv
from tests.modules.shards.cli.test_shard_directories import Log, backup_of
from tests.state.commands.local import Local

pytestmark = pytest.mark.system


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    assert ironkv("init", "node1", "node2", "node3", "--dir", tmp_path / "folder").status == 0
    return tmp_path / "folder"


def restored_users(folder: Path, *writes: str) -> Accounts:
    """Return the users after a restore with the folder's passwords, from a backup of these writes."""
    work = folder.parent
    log = Log(work / "data")
    log.write(*writes)
    log.stop()
    (work / "backup").write_bytes(backup_of(log, log.index, work))
    ran = ironkv("restore", work / "backup", "--cluster=new", f"--into=n1={work}/new", "--passwords", folder)
    assert ran.status == 0, ran.err
    with OfflineNode(work / "new") as node:
        return Accounts(node.state().keyspace, lambda: ("requirepass",), {})


def test_restore_does_not_revive_old_passwords(folder: Path) -> None:
    users = (*passwords.ALL_USERS, "own")
    accounts = restored_users(folder, *(f"ACL SETUSER {user} on >old" for user in users))
    assert [user for user in users if accounts.accepts(user.encode(), b"old")] == ["own"]
    for user in passwords.ALL_USERS:
        assert accounts.accepts(user.encode(), read_secret(folder / f"{user}.secret").encode())


def test_restore_during_a_change_locks_nobody_out(folder: Path) -> None:
    working = {user: read_secret(folder / f"{user}.secret") for user in ("admin", "app")}
    for user in working:
        (folder / f"{user}.secret").write_text("a-new-password-for-both")
    ironkv("init", "--dir", folder)
    accounts = restored_users(folder, *(f"ACL SETUSER {user} on >old" for user in working))
    for user, password in working.items():
        assert accounts.accepts(user.encode(), password.encode())
        assert accounts.accepts(user.encode(), b"a-new-password-for-both")
    assert accounts.accepts(b"default", b"requirepass")
    assert accounts.user(b"monitor") is None


def test_doctor_leads_out_of_a_restore_with_old_passwords(folder: Path) -> None:
    access = Access("node1", 7000, "admin", read_secret(folder / "admin.secret"))
    advice = str(passwords.judge_rejection(folder, access))
    assert f"--passwords {folder}" in advice
    assert f"{folder}/admin.secret.old" in advice
    (folder / "admin.secret.old").write_text("the-password-of-that-time")
    assert "ACL SETUSER admin" in ironkv("init", "--dir", folder).out


def run_with_redis_cli(folder: Path, script: str, command: str) -> str:
    """Return the output of a shell command with `tools.env`, where `script` stands in for redis-cli."""
    program = folder.parent / "redis-cli"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o700)
    environment = {"PATH": f"{folder.parent}:{os.environ['PATH']}"}
    words = ["sh", "-ec", f". {folder}/tools.env\n{command}"]
    return subprocess.run(words, env=environment, capture_output=True, check=True, timeout=60).stdout.decode()


def printed_commands(folder: Path) -> list[str]:
    return [line for line in ironkv("init", "--dir", folder).out.splitlines() if "ACL SETUSER" in line]


def request_of(folder: Path, command: str) -> list[bytes]:
    """Return the request that a printed command sends."""
    script = 'echo raft_leader:node1 "$@" "$(cat)"'
    sent = run_with_redis_cli(folder, script, command).removesuffix("\n")
    return sent[sent.index("ACL") :].encode().split(b" ")


@pytest.mark.parametrize("ending", ["\r\n", " \n"])
def test_whitespace_is_no_part_of_a_password(folder: Path, ending: str) -> None:
    (folder / "admin.secret").write_bytes(f"the-edited-password{ending}".encode())
    for command in printed_commands(folder):
        assert request_of(folder, command)[-1] == b">the-edited-password"
    script = 'printf %s "$REDISCLI_AUTH"'
    for command in ("redis-cli -h node1", "IRONKV_PASSWORD= redis-cli -h node1"):
        assert run_with_redis_cli(folder, script, command) == "the-edited-password"


@pytest.mark.parametrize("mistake", ["rm", "echo >"])
def test_no_command_sets_an_empty_password(folder: Path, mistake: str) -> None:
    """The operator may run the last command much later, for example from another working directory."""
    (folder / "app.secret").write_text("the-edited-password")
    for command in printed_commands(folder):
        script = 'echo raft_leader:node1 "$@" "$(cat)"'
        sent = run_with_redis_cli(folder, script, f"{mistake} {folder}/app.secret || true; {command} || true")
        assert "SETUSER" not in sent


def test_both_passwords_of_default_work_during_a_change(folder: Path) -> None:
    old = read_secret(folder / "default.secret")
    (folder / "default.secret").write_text("the-edited-password")
    local = Local()
    accounts = Accounts(local.keyspace, lambda: (old,), {})
    for command, is_old_valid in zip(printed_commands(folder), (True, False), strict=True):
        local.ask(request_of(folder, command))
        assert accounts.accepts(b"default", b"the-edited-password")
        assert accounts.accepts(b"default", old.encode()) == is_old_valid


def test_second_run_repeats_the_last_command_for_admin(folder: Path) -> None:
    (folder / "admin.secret").write_text("the-edited-password")
    add_new, remove_old = printed_commands(folder)
    request_of(folder, add_new)
    assert printed_commands(folder) == [remove_old]
    assert printed_commands(folder) == []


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
