"""The repair guide starts no node before all have the other version, or they could confirm wrong data."""

import os
import re
import subprocess
import textwrap
from pathlib import Path

import pytest

pytestmark = pytest.mark.system

SECTION = "A write fails during an upgrade"
PAGE = Path(__file__).parents[2] / "docs/repair.md"


@pytest.mark.parametrize(
    ("failing", "expected"),
    [
        ("nothing", ["node2 install", "node3 install", "node2 start", "node3 start"]),
        ("node3 /opt", ["node2 install", "node3 install"]),
    ],
)
def test_nodes_start_only_after_all_installations(tmp_path, failing, expected):
    section = PAGE.read_text().partition(f"## {SECTION}\n")[2]
    script = textwrap.dedent(re.search(r"```bash\n(.*?)```", section, re.DOTALL)[1])
    for name in ("ssh", "scp"):
        (tmp_path / name).write_text(f'#!/bin/bash\necho "$*"\n[[ $* != *"{failing}"* ]]\n')
        (tmp_path / name).chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    output = subprocess.run(["bash", "-c", script], env=environment, capture_output=True, text=True).stdout
    steps = re.findall(r"^root@(\w+) .* (install|start) ", output, re.MULTILINE)
    assert [" ".join(step) for step in steps] == expected
