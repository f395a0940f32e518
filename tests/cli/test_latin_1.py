"""The offline tools accept every path that the system accepts, even one that is not valid UTF-8."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.conftest import Builder, fill


@pytest.mark.system
def test_tools_accept_a_path_in_latin_1(builder: Builder, tmp_path: Path) -> None:
    fill(builder, 3)
    folder = tmp_path / os.fsdecode("café".encode("latin-1"))
    folder.mkdir()
    path = builder.stop().rename(folder / "old")
    for tool, *options in (["verify"], ["dump"], ["compact"], ["compact", "--into", str(folder / "new")]):
        words = [sys.executable, "-m", "ironkv.cli", tool, path, *options]
        done = subprocess.run(words, capture_output=True, timeout=60, check=False)
        assert done.returncode == 0, done.stderr
