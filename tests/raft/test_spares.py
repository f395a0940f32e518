"""The trials of a spare follower: they last while commits are steady, and cost little while they vary."""

from itertools import chain
from math import inf
from random import Random

import pytest

from ironkv.raft.spares import TRIAL_MS, CommitTimes
from ironkv.replication.raft_core import BASELINE_COMMITS

COMMITS = 30_000


def run(disk_ms):
    """Return the share of commits with a spare, and their p99 divided by that of a leader without spares."""
    times = CommitTimes(BASELINE_COMMITS)
    now = 0.0
    spared = 0
    taken = []
    with_all = []
    for _ in range(COMMITS):
        leader, needed, spare = disk_ms(), disk_ms(), disk_ms()
        with_all.append(sorted((leader, needed, spare))[1])
        if times.limit_ms < inf:
            spared += 1
            spare += times.limit_ms  # it gets the entry once the commit is late
        taken.append(sorted((leader, needed, spare))[1])
        now += taken[-1] + 5
        times.record(taken[-1], now, has_needed_spare=spare < max(leader, needed))
    own, other = (sorted(each)[COMMITS * 99 // 100] for each in (taken, with_all))
    return spared / COMMITS, own / other


@pytest.mark.parametrize("sigma", [0.0, 0.02, 0.05])
def test_steady_disks_have_a_spare_nearly_all_the_time(sigma):
    random = Random(1)
    share, ratio = run(lambda: 2 * random.lognormvariate(0, sigma))
    assert share > 0.9
    assert ratio <= 1.2


def test_a_machine_that_delays_all_nodes_alike_keeps_its_spare():
    random = Random(1)
    delays = chain.from_iterable([1.4 * random.lognormvariate(0, 0.6)] * 3 for _ in range(COMMITS))
    share, _ = run(lambda: next(delays))
    assert share > 0.75


@pytest.mark.parametrize("sigma", [0.1, 0.15, 0.2, 0.3, 0.5, 1.0])
def test_jitter_raises_the_p99_by_at_most_a_fifth(sigma):
    random = Random(1)
    _, ratio = run(lambda: 2 * random.lognormvariate(0, sigma))
    assert ratio <= 1.2


@pytest.mark.parametrize("spike_share", [0.002, 0.005, 0.01, 0.02, 0.04, 0.2])
def test_spikes_raise_the_p99_by_at_most_a_fifth(spike_share):
    random = Random(1)
    _, ratio = run(lambda: 2 * random.lognormvariate(0, 0.1) + 20 * (random.random() < spike_share))
    assert ratio <= 1.2


@pytest.mark.parametrize("outliers", [0, 3])
def test_a_trial_ends_if_the_spare_must_rescue_one_commit_in_150(outliers):
    times = CommitTimes(BASELINE_COMMITS)
    for number in range(BASELINE_COMMITS):
        times.record(20.0 if number < outliers else 1.0, 0.0)
    for _ in range(2):
        for _ in range(149):
            times.record(1.0, 0.0)
        times.record(2.5, 0.0, has_needed_spare=True)
    assert times.limit_ms == inf


def test_a_short_slow_period_in_the_baseline_does_not_excuse_a_slow_follower():
    times = CommitTimes(BASELINE_COMMITS)
    for number in range(BASELINE_COMMITS):
        times.record(30.0 if number < 30 else 3.0, 0.0)
    assert times.limit_ms < inf
    for _ in range(60):
        times.record(13.0, 0.0)
    assert times.limit_ms == inf


def test_a_limit_from_an_earlier_load_expires():
    times = CommitTimes(2)
    times.record(30.0, 0.0)
    times.record(30.0, 0.0)
    times.record(1.0, TRIAL_MS - 1)
    assert times.limit_ms == pytest.approx(31.5)
    times.record(1.0, TRIAL_MS)
    assert times.limit_ms == inf
