"""Version and Git commit of the running code.

In a Git checkout, the commit is read from `.git`. Any other copy of the code has it in the file
`ironkv/COMMIT`. That file is filled in by `git archive` (see .gitattributes), or when a wheel or source
package is built (see setup.py).
"""

import re
from functools import cache
from pathlib import Path
from typing import Final

from ironkv import __version__

PACKAGE: Final = Path(__file__).resolve().parent
SHORT_DIGITS: Final = 7


@cache
def full_version() -> str:
    """Return version and commit, such as `1.0.0+3f2a9c1`, or only the version if the commit is unknown.

    The result is cached. So a running node keeps reporting its own version after a newer one has been
    installed.
    """
    commit = find_commit(PACKAGE)
    return f"{__version__}+{commit[:SHORT_DIGITS]}" if commit else __version__


def find_commit(package: Path) -> str:
    """Return the hash of the commit that the package in this directory comes from, or "" if it is unknown."""
    commit = _text(package / "COMMIT")
    if not _is_hash(commit):
        commit = _head(package.parent / ".git")
    return commit if _is_hash(commit) else ""


def _head(git: Path) -> str:
    """Resolve HEAD from the files (gitrepository-layout(5)), because a server may have no program `git`."""
    if git.is_file():  # a linked work tree or a submodule
        git = git.parent / _text(git).removeprefix("gitdir: ")
    head = _text(git / "HEAD")
    if not head.startswith("ref: "):
        return head
    name = head.removeprefix("ref: ")
    common = git / _text(git / "commondir")
    packed = re.search(rf"^(\w+) {re.escape(name)}$", _text(common / "packed-refs"), re.MULTILINE)
    return _text(common / name) or (packed[1] if packed else "")


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""


def _is_hash(text: str) -> bool:
    return re.fullmatch(r"[0-9a-f]{40,64}", text) is not None
