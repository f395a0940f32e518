"""The package runs on portable builds of Python, which leave out the wrappers of newer system calls."""

import re
from pathlib import Path

import pytest

from tests.cluster.limited_node import CONDA_FORGE

pytestmark = pytest.mark.lint

PACKAGE = Path(__file__).resolve().parents[1] / "ironkv"
WITH_FALLBACK = {
    ("admin/local/processes.py", "os.pidfd_open"),
    ("admin/local/processes.py", "signal.pidfd_send_signal"),
}


def test_a_missing_function_is_used_only_with_a_fallback():
    missing = re.compile(f"(?<!`)({'|'.join(map(re.escape, CONDA_FORGE.split(',')))})")
    used = {
        (str(path.relative_to(PACKAGE)), name)
        for path in PACKAGE.rglob("*.py")
        for name in missing.findall(path.read_text())
    }
    assert used == WITH_FALLBACK
