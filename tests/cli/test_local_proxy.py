"""The proxy of a local cluster runs the same code as the tool that starts it."""

import subprocess

import pytest

from ironkv.admin.local.proxy import proxy_command_line
from ironkv.testing import Server

pytestmark = pytest.mark.system


def test_the_proxy_imports_nothing_from_the_directory_of_the_cluster(tmp_path):
    """That directory may be the checkout of the previous version."""
    with Server() as node:
        words = proxy_command_line(1, node)
    (tmp_path / "ironkv").mkdir()
    (tmp_path / "ironkv" / "__init__.py").write_text("raise ImportError")
    done = subprocess.run([*words, "--help"], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.startswith("usage: ironkv proxy"), done.stderr
