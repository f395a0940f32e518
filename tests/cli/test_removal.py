"""`ironkv init --remove` replaces every secret that the machine has, in two steps without an interruption."""

import tomllib
from collections.abc import Iterator
from contextlib import AbstractContextManager
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from ironkv import exit_status
from ironkv.cli.production import bundle, init, passwords
from ironkv.cli.production.inventory import read_secret
from ironkv.cli.production.node_file import SECRETS, password_hash
from ironkv.storage.directory import replacing
from tests.modules.archive.helpers import ironkv

pytestmark = pytest.mark.system


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    assert ironkv("init", *(f"node{n}" for n in range(1, 6)), "--dir", tmp_path / "folder").status == 0
    return tmp_path / "folder"


def secrets_on(folder: Path, host: str) -> set[str]:
    """Return those secrets of the folder, new or old, that a machine's bundle has as plain text."""
    content = (folder / f"{host}.tar").read_bytes()
    found = map(read_secret, folder.glob("*.secret*"))
    return {secret for secret in found if secret.encode() in content}


def accepted(folder: Path, secrets: set[str]) -> Iterator[str]:
    settings = passwords.last_bundle(folder, ["node1"])[bundle.SETTINGS].decode()
    return (each for each in secrets if each in settings or password_hash(each) in settings)


def complete(folder: Path) -> None:
    for file in folder.glob("*.old"):
        file.unlink()
    assert ironkv("init", "--dir", folder).status == 0


def test_old_secrets_work_until_the_last_step(folder: Path) -> None:
    taken = secrets_on(folder, "node5")
    of_application = read_secret(folder / "app.secret")
    assert len(taken) == 4
    assert ironkv("init", "--remove=node5", "--dir", folder).status == 0
    assert {*accepted(folder, taken)} == taken
    complete(folder)
    assert not [*accepted(folder, taken)]
    assert read_secret(folder / "app.secret") == of_application


def test_second_removal_before_the_first_is_complete(folder: Path) -> None:
    first = secrets_on(folder, "node5")
    ironkv("init", "--remove=node5", "--dir", folder)
    second = secrets_on(folder, "node4")
    ironkv("init", "--remove=node4", "--dir", folder)
    assert {*accepted(folder, first)} == first, "some nodes may know only these"
    complete(folder)
    assert not [*accepted(folder, first | second)]


def test_refused_removal_changes_no_file(folder: Path) -> None:
    before = {file: file.read_bytes() for file in folder.glob("*.*")}
    assert ironkv("init", "--remove=node5", "--proxy-port=7000", "--dir", folder).status == exit_status.USAGE
    assert {file: file.read_bytes() for file in folder.glob("*.*")} == before


@pytest.mark.parametrize("written", [2, 6, 9])
def test_interrupted_removal_keeps_the_working_secrets(
    folder: Path, written: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    taken = secrets_on(folder, "node5")
    calls = count()

    def interrupted(file: Path) -> AbstractContextManager[Any]:
        if next(calls) == written:
            raise KeyboardInterrupt
        return replacing(file)

    with monkeypatch.context() as patch:
        patch.setattr(init, "replacing", interrupted)
        assert ironkv("init", "--remove=node5", "--dir", folder).status != 0
    assert ironkv("init", "--remove=node5", "--dir", folder).status == 0
    assert {*accepted(folder, taken)} == taken
    assert taken.isdisjoint(read_secret(folder / f"{name}.secret") for name in SECRETS)


def test_rotation_with_the_old_value_in_the_operators_settings(folder: Path) -> None:
    old = read_secret(folder / "cluster.secret")
    own = (folder / "settings.toml").read_text()
    (folder / "cluster.secret").write_text("the-new-secret-of-the-cluster")
    for text in (own.replace("[cluster]", f'[cluster]\nprevious_secret = "{old}"'), own):
        (folder / "settings.toml").write_text(text)
        assert ironkv("init", "--dir", folder).status == 0
        settings = tomllib.loads(passwords.last_bundle(folder, ["node1"])[bundle.SETTINGS].decode())
        assert settings["cluster"].get("previous_secret") == (None if text == own else old)


@pytest.mark.parametrize("runs_init", [False, True])
def test_second_removal_keeps_a_password_of_admin_that_no_machine_has(folder: Path, runs_init: bool) -> None:
    """The operator has not waited for the steps of the first removal, and has revoked the stolen password."""
    ironkv("init", "--remove=node5", "--dir", folder)
    (folder / "admin.secret").write_text("the-only-password-that-works\n")
    if runs_init:
        ironkv("init", "--dir", folder)
    assert "the-only-password-that-works" not in secrets_on(folder, "node4")
    assert ironkv("init", "--remove=node4", "--dir", folder).status == 0
    assert read_secret(folder / "admin.secret") == "the-only-password-that-works"
