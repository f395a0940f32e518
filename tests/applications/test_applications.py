"""A short form of `python -m tests.applications`."""

from __future__ import annotations

from pathlib import Path

import pytest

from ironkv.testing import Cluster
from tests.applications import campaign, catalog, outages
from tests.profiles import scaled
from tests.programs import NODE

pytestmark = pytest.mark.system


def test_job_queues_behind_the_proxy_notice_no_kill(tmp_path: Path) -> None:
    NODE.require()
    with Cluster(parent=tmp_path, settings={"raft": {"election_timeout_ms": 600}}) as cluster:
        verdicts = campaign.run(catalog.IN_SUITE, cluster, kills=scaled(5, in_ci=1), seed=1, interval_s=0.3)
    assert {name: each.problems for name, each in verdicts.items() if each.problems} == {}


@pytest.mark.slow
def test_workers_survive_outages(tmp_path: Path) -> None:
    NODE.require()
    problems = outages.of_a_cluster(catalog.JOB_QUEUES, 15, tmp_path)
    assert {name: found for name, found in problems.items() if found} == {}
