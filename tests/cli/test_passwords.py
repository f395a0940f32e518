"""The passwords in the folder of `ironkv init`: in a restore, and in the commands that change them."""

from __future__ import annotations

from pathlib import Path

import pytest

from ironkv.admin.client.access import Access
from ironkv.cli.offline.data_dir import OfflineNode
from ironkv.cli.production import passwords
from ironkv.cli.production.inventory import read_secret
from ironkv.state.commands.acl.users import Accounts
from tests.modules.archive.helpers import ironkv
from tests.modules.shards.cli.test_shard_directories import Log, backup_of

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
