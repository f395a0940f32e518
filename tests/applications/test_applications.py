"""Short forms of `python -m tests.applications` and of `python -m tests.applications.table`."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from ironkv.testing import Cluster
from tests.applications import campaign, catalog, trial
from tests.applications.verdict import problems_with_guide
from tests.applications.workloads import GUIDE
from tests.profiles import scaled
from tests.programs import COMPILER, NODE

pytestmark = pytest.mark.system


def test_job_queues_behind_the_proxy_notice_no_kill(tmp_path: Path) -> None:
    NODE.require()
    with Cluster(parent=tmp_path, settings={"raft": {"election_timeout_ms": 600}}) as cluster:
        verdicts = campaign.run(catalog.IN_SUITE, cluster, kills=scaled(5, in_ci=1), seed=1, interval_s=0.3)
    assert {name: each.problems for name, each in verdicts.items() if each.problems} == {}


@pytest.mark.slow
def test_celery_loses_no_job_while_all_disks_hang(tmp_path: Path) -> None:
    COMPILER.require()
    plan = trial.Plan("all-disks", [("Celery", GUIDE)], seed=1, duration_s=15, python=sys.executable)
    (counts,) = trial.run(plan, tmp_path / "logs", on_redis=False).counts.values()
    assert problems_with_guide("Celery", plan.fault, counts) == []
