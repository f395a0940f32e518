"""The commit of the running code is found in each kind of copy. tests/deploy/test_release.py has wheels."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from ironkv import __version__
from ironkv.admin.diagnosis import version_checks
from ironkv.state.tables.feature_level import LEVEL, OLDEST_PEER
from ironkv.version import find_commit
from tests.programs import GIT
from tests.upgrade import PREVIOUS_LEVEL, PREVIOUS_VERSION

ROOT = Path(__file__).resolve().parents[1]


def git(directory: Path, *words: str) -> str:
    environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
    command = [GIT.require(), "-c", "user.name=t", "-c", "user.email=t@example.org", *words]
    return subprocess.check_output(command, cwd=directory, env=environment, text=True).strip()


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    tree = tmp_path / "checkout"
    (tree / "ironkv").mkdir(parents=True)
    (tree / "ironkv" / "COMMIT").write_text("$Format:%H$\n")
    shutil.copy(ROOT / ".gitattributes", tree)
    git(tree, "init", "--quiet")
    git(tree, "add", ".")
    git(tree, "commit", "-qm", "first")
    return tree


@pytest.mark.system
def test_checkout(checkout: Path) -> None:
    for step in ("pack-refs --all", "commit --allow-empty -qm second", "checkout -q --detach HEAD~"):
        git(checkout, *step.split())
        assert find_commit(checkout / "ironkv") == git(checkout, "rev-parse", "HEAD"), step


@pytest.mark.system
def test_linked_work_tree(checkout: Path, tmp_path: Path) -> None:
    git(checkout, "worktree", "add", "--quiet", "../other")
    git(tmp_path / "other", "commit", "--allow-empty", "-qm", "second")
    assert find_commit(tmp_path / "other" / "ironkv") == git(tmp_path / "other", "rev-parse", "HEAD")


@pytest.mark.system
def test_archive(checkout: Path, tmp_path: Path) -> None:
    git(checkout, "archive", "--output", "../all.tar", "HEAD")
    subprocess.run(["tar", "-xf", "all.tar"], cwd=tmp_path, check=True)
    assert find_commit(tmp_path / "ironkv") == git(checkout, "rev-parse", "HEAD")


@pytest.mark.system
def test_copy_inside_another_repository_has_no_commit(checkout: Path) -> None:
    shutil.copytree(checkout / "ironkv", checkout / "vendor" / "ironkv")
    assert find_commit(checkout / "vendor" / "ironkv") == ""


def test_changelog_has_this_version() -> None:
    """The section of 1.0.0rc1 does not count for 1.0.0."""
    lines = (ROOT / "CHANGELOG.md").read_text().splitlines()
    assert __version__ in [line.split()[1] for line in lines if line.startswith("## ")]


def test_changelog_says_whether_the_feature_level_rises() -> None:
    """An operator concludes from this sentence whether the upgrade can be rolled back."""
    changes = (ROOT / "CHANGELOG.md").read_text().partition(f"\n## {PREVIOUS_VERSION}")[0]
    verb = "raises" if LEVEL > PREVIOUS_LEVEL else "does not raise"
    assert f"This release {verb} the feature level" in changes or "\n## " not in changes


def test_a_hold_keeps_the_level_of_the_previous_version() -> None:
    assert OLDEST_PEER == PREVIOUS_LEVEL


def test_the_doctor_accepts_the_version_that_the_upgrades_are_tested_with() -> None:
    assert version_checks.PREVIOUS_VERSION == PREVIOUS_VERSION
    assert version_checks.PREVIOUS_LEVEL == PREVIOUS_LEVEL
