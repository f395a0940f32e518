"""The tables name what is missing before they start."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from random import Random

import pytest
import redis

from ironkv.testing import NeverHappened
from tests.applications import preparation, trial
from tests.applications.catalog import ROOT, Application
from tests.applications.load import Access, UnderLoad
from tests.applications.workloads import WORKLOADS
from tests.programs import HIDDEN, NODE, REDIS

pytestmark = pytest.mark.system


@pytest.mark.parametrize("command", ["table", "sentinel"])
def test_all_missing_programs_are_named_at_the_start(command: str) -> None:
    words = [sys.executable, "-m", f"tests.applications.{command}"]
    environment = {**os.environ, HIDDEN: "redis-server node"}
    done = subprocess.run(words, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (2, "")
    assert f"✗ {REDIS.complaint}\n" in done.stderr
    assert done.stderr.count(NODE.complaint) == 1


def test_a_missing_package_is_named() -> None:
    REDIS.require()
    NODE.require()
    assert not preparation.missing(WORKLOADS.values(), needs_network=False, needs_compiler=False)
    workloads = [WORKLOADS[name]._replace(packages=("absent",)) for name in ("BullMQ", "RQ")]
    of_npm, of_python = preparation.missing(workloads, needs_network=False, needs_compiler=False)
    assert of_npm == f"no npm package absent here ({NODE.how_to_install})"
    assert of_python.startswith("no Python package absent here")


def test_a_program_that_exits_at_its_start_ends_the_trial_with_its_message(tmp_path: Path) -> None:
    broken = WORKLOADS["RQ"]._replace(application=Application((sys.executable, "-c", "import absent")))
    with (
        closing(UnderLoad("RQ", broken, Access("", {}, redis.Redis()), tmp_path, Random(1))) as application,
        pytest.raises(NeverHappened, match="No module named 'absent'"),
    ):
        trial.begin_load([application])
