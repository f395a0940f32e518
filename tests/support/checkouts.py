"""A copy of the working tree, committed to a repository of its own."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.programs import GIT

ROOT = Path(__file__).resolve().parents[2]
COMMIT = ("git", "-c", "user.name=t", "-c", "user.email=t@example.org", "commit", "-qm", "all")


def run(*command: str | Path, cwd: Path, environment: dict[str, str] | None = None) -> str:
    done = subprocess.run(
        command, cwd=cwd, env=environment or clean(), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, (command, done.stdout[-2000:], done.stderr[-2000:])
    return done.stdout


def clean() -> dict[str, str]:
    """Return an environment in which Python does not find this checkout."""
    return {name: text for name, text in os.environ.items() if not name.startswith(("IRONKV_", "PYTHONPATH"))}


def committed_copy(tree: Path) -> None:
    """Create a Git checkout in `tree` whose only commit has the files as they are here, committed or not."""
    GIT.require()
    if not (ROOT / ".git").exists():
        pytest.skip("a release is built from a git checkout, and this is a plain copy")
    names = run("git", "ls-files", "--cached", "--others", "--exclude-standard", cwd=ROOT).splitlines()
    for name in names:
        if (ROOT / name).is_file() and not name.startswith("tests/"):
            (tree / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, tree / name)
    run("git", "init", "--quiet", cwd=tree)
    run("git", "add", ".", cwd=tree)
    run(*COMMIT, cwd=tree)
