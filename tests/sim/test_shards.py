"""Simulated runs of shards (`tests.sim.shards`) with fixed seeds. The nightly run tries new ones."""

import os
import subprocess
import sys

import pytest

from tests.profiles import scaled
from tests.sim.shards import cluster, scale
from tests.sim.whole import knobs

pytestmark = pytest.mark.extended


def simulate(*words: str, hash_seed: str = "0") -> str:
    done = subprocess.run(
        [sys.executable, "-m", "tests.sim.shards", "--failures", os.devnull, *words],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-3_000:] + done.stderr
    return done.stdout


def test_each_drawn_constant_exists() -> None:
    for path in (*cluster.OF_SHARDS, *cluster.OF_SCANS):
        assert knobs.holders(path)


@pytest.mark.nightly  # each fault has a test of its own in tests/modules/shards/node
def test_seeds_that_failed_before() -> None:
    simulate("--failed")


@pytest.mark.smoke
def test_a_few_seeds_have_no_violation() -> None:
    simulate("--first", "1", "--seeds", str(scaled(3, in_ci=2)))


@pytest.mark.system
@pytest.mark.slow
def test_a_seed_gives_the_same_run_in_a_campaign_and_alone() -> None:
    last = str(scaled(12, in_ci=4))
    mark = simulate("--replay", last, hash_seed="1").split()[-1]
    assert simulate("--first", "1", "--seeds", last, hash_seed="2").split()[-1] == mark


@pytest.mark.nightly
def test_idle_leader_sends_a_bounded_number_of_messages() -> None:
    found = scale.measure(shards=20, nodes=1, idle_s=2, moves=1)
    assert 10 * 20 < found.messages_a_second <= 16 * 20
    assert max(found.learned_by_all_ms) < 200
