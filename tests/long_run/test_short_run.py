"""A few minutes of the long run: every application, operation and phase, with small backlogs."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.long_run.__main__ import NOT_RUN
from tests.programs import MOUNT, NODE, REDIS, ROOT

pytestmark = pytest.mark.system

SHORT = ("--minutes", "0", "--backlog", "300", "--crowd", "70", "--keys", "6", "--seed", "1")


def run(tmp_path: Path, *options: str) -> None:
    NODE.require()
    command = [sys.executable, "-m", "tests.long_run", "--into", str(tmp_path / "run"), *SHORT, *options]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            output, _ = process.communicate()
        finally:
            process.terminate()  # after SIGKILL, the disks would stay mounted
    if process.returncode == NOT_RUN:
        pytest.skip(output.splitlines()[-1])
    assert process.returncode == 0, output


def test_the_clients_find_no_fault_in_redis(tmp_path: Path) -> None:
    REDIS.require()
    run(tmp_path, "--redis")


@pytest.mark.timeout(2_400)  # it takes about 20 minutes on an overloaded machine
def test_an_ordinary_month_causes_no_error(tmp_path: Path) -> None:
    MOUNT.require()
    run(
        tmp_path,
        "--cache",
        "--outage-minutes",
        "0",
        "--long-outage",
        "20",
        "--careless",
        "bits_at_huge_offsets",
    )
