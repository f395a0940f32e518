"""The package as it was at an earlier commit, for comparisons and for tests of upgrades."""

import io
import subprocess
import zipfile
from pathlib import Path
from typing import Final

from bench.machine import ROOT

PREVIOUS_COMMIT: Final = "b6854abebe4f6005240445aeda63cd71784806dd"
"""Commit of the previous version, which `tests/upgrade/__init__.py` names."""


def extract(commit: str, directory: Path) -> bool:
    """Write the package `ironkv` of a commit into a directory, which can then be put into PYTHONPATH.

    Returns False without git or without that commit, as in a shallow clone or a source distribution.
    """
    command = ["git", "-C", str(ROOT), "archive", "--format=zip", commit, "ironkv"]
    try:
        archive = subprocess.run(command, capture_output=True, check=True).stdout
    except OSError, subprocess.CalledProcessError:
        return False
    zipfile.ZipFile(io.BytesIO(archive)).extractall(directory)
    return True
