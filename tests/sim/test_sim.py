"""Simulated runs with fixed seeds; the nightly run has new ones. See the docstring of the package."""

from dataclasses import replace

import pytest

from tests.sim.cluster import Cluster
from tests.sim.faults import CALM

FAILED = (900008, 1000857, 1042430, 1045192, 3002927, 3030558, 7000858, 540104639139, 851678128768)
"""Seeds that found a fault, in the core or in the checks."""


@pytest.mark.parametrize("seed", FAILED)
def test_seeds_that_failed_before(seed: int) -> None:
    Cluster(seed).run()


@pytest.mark.parametrize("seed", range(20))
def test_lease_outlives_the_nodes_that_confirmed_it(seed: int) -> None:
    """Such a node may forget the leader, but not its promise, which lasts from the end of the process."""
    cluster = Cluster(seed)
    cluster.weather = replace(CALM, trouble_every=700, client_every=5, troubles=("thin lease",) * 9)
    cluster.run()


def test_runs_have_spare_followers() -> None:
    clusters = [Cluster(seed) for seed in range(10)]
    for cluster in clusters:
        cluster.run()
    assert sum(cluster.spared_commits > 0 for cluster in clusters) >= 4


@pytest.mark.parametrize("seed", range(100))
def test_run(seed: int) -> None:
    try:
        Cluster(seed).run()
    except Exception as error:
        pytest.fail(
            f"{type(error).__name__}: {error}\nreplay: python -m tests.sim {seed} --trace", pytrace=False
        )
