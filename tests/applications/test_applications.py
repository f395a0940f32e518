"""Short forms of `python -m tests.applications` and of `python -m tests.applications.table`."""

import subprocess
import sys
from pathlib import Path

import pytest

from ironkv.testing import Cluster
from tests.applications import campaign, catalog
from tests.profiles import scaled
from tests.programs import COMPILER, NODE, REDIS

pytestmark = pytest.mark.system


def test_job_queues_behind_the_proxy_notice_no_kill(tmp_path: Path) -> None:
    NODE.require()
    with Cluster(parent=tmp_path, settings={"raft": {"election_timeout_ms": 600}}) as cluster:
        verdicts = campaign.run(catalog.IN_SUITE, cluster, kills=scaled(5, in_ci=1), seed=1, interval_s=0.3)
    assert {name: each.problems for name, each in verdicts.items() if each.problems} == {}


@pytest.mark.smoke
@pytest.mark.extended
def test_retries_on_hanging_disks_neither_lose_nor_repeat_more_jobs_than_on_redis(tmp_path: Path) -> None:
    """One cell of the table. If the leader logged each retry, each would copy its job or take another."""
    COMPILER.require()
    REDIS.require()
    # redis-py retries every 5 s. The fault ends between two retries, so that none meets the recovery.
    cell = "--faults all-disks --applications BLPOP --settings defaults --seed 1 --seconds 23"
    words = [sys.executable, "-m", "tests.applications.table", *cell.split(), "--results", str(tmp_path)]
    done = subprocess.run(words, cwd=catalog.ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
