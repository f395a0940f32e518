"""The verdict of the benchmark: its statistic under synthetic noise, the turns, and what fails a run."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from random import Random

import pytest

from bench import busy, paired, regression
from bench.connections import Crowd
from bench.faults.outcomes import IMPATIENT_IRONKV, IRONKV, REDIS, Fault, Outcome, Results, Setup
from bench.machine import Machine
from bench.report import Report

FIGURES = 30
REPORT = Report(Machine("a processor", 2, 8, "Linux", "3.11", "ext4", 0.2, 0.4), 3, quick=False, load=0)


def noisy_pair(rng: Random, ratio: float, offset_deviation: float) -> float:
    """Return the result of a pair whose rounds vary by 10 %. Every tenth round is badly disturbed."""
    offset = rng.gauss(0, offset_deviation)
    rounds = [
        ratio * math.exp(offset + rng.gauss(0, 0.1)) * rng.choices((1, 3, 1 / 3), (18, 1, 1))[0]
        for _ in range(regression.ROUNDS)
    ]
    return paired.ratio_of_pair(rounds)


def noisy_run(rng: Random, ratios: Sequence[float], offset_deviation: float = 0.03) -> list[paired.Change]:
    """Return what a run finds for figures with these true ratios."""
    measured = {
        f"figure {number}": [noisy_pair(rng, ratio, offset_deviation) for _ in range(regression.PAIRS)]
        for number, ratio in enumerate(ratios)
    }
    return [*paired.changes(measured).values()]


@pytest.mark.parametrize(
    ("probability", "degrees_of_freedom", "in_tables"),
    [(0.975, 1, 12.706), (0.999, 2, 22.327), (0.95, 7, 1.895), (0.999, 7, 4.785), (0.9995, 30, 3.646)],
)
def test_quantiles_are_those_of_the_tables(
    probability: float, degrees_of_freedom: int, in_tables: float
) -> None:
    assert paired.t_quantile(probability, degrees_of_freedom) == pytest.approx(in_tables, abs=0.001)


@pytest.mark.parametrize("offset_deviation", [0.03, 0.3])
def test_equal_costs_pass_however_much_processes_differ(offset_deviation: float) -> None:
    rng = Random(1)
    found = [change for _ in range(5) for change in noisy_run(rng, [1] * FIGURES, offset_deviation)]
    assert not any(change.is_regression for change in found)


def test_a_quarter_more_in_one_figure_is_usually_found() -> None:
    rng = Random(2)
    found = [change for _ in range(5) for change in noisy_run(rng, [1.25] * FIGURES)]
    assert sum(change.is_regression for change in found) >= 0.8 * len(found)


def test_false_alarms_at_the_tolerance_do_not_add_up_with_the_figures() -> None:
    rng = Random(3)
    runs = 100
    failed = 0
    for _ in range(runs):
        ratios = {
            f"figure {number}": [
                paired.TOLERANCE * rng.lognormvariate(0, 0.05) for _ in range(regression.PAIRS)
            ]
            for number in range(10)
        }
        failed += any(change.is_regression for change in paired.changes(ratios).values())
    # Without the correction, 40 % of these runs would fail.
    assert 0 < failed <= 2 * paired.FALSE_ALARMS * runs


def test_a_noisy_figure_is_undecided_and_a_steady_one_is_judged() -> None:
    ratios = {
        "noisy": [0.8, 1.9, 1.0, 1.6],
        "same": [1.0, 1.01, 0.99, 1.0],
        "worse": [1.25, 1.26, 1.24, 1.25],
    }
    comparison = regression.Comparison("606c761d", ratios, paired.changes(ratios))
    assert [row[-1] for row in comparison.answers()[1]] == ["undecided", "no", "YES"]
    report = replace(REPORT, regression=comparison)
    assert report.failures() == ["worse is 1.25 times that of 606c761d"]
    assert report.text().endswith("FAILED: worse is 1.25 times that of 606c761d")


def test_turns_cancel_a_drift_and_the_cost_of_going_first() -> None:
    turns: list[str] = []

    def rounds(version: str) -> regression.Rounds:
        for _ in range(4):
            is_first = len(turns) % 2 == 0
            turns.append(version)
            yield {"time": 1.02 ** len(turns) * (1.5 if is_first else 1)}

    found = regression.in_turns(rounds("A"), rounds("B"), own_goes_first=True)
    assert "".join(turns) == "ABBAABBA"
    assert found == {"time": pytest.approx(1)}


def test_an_error_in_one_version_stops_the_other() -> None:
    stopped = []

    def rounds(*results: Mapping[str, float]) -> regression.Rounds:
        try:
            yield from results
            raise SystemExit("a server has refused a request")
        finally:
            stopped.append(len(results))

    with pytest.raises(SystemExit):
        regression.in_turns(rounds({}, {}), rounds(), own_goes_first=True)
    assert stopped == [0, 2]


def test_errors_fail_a_run() -> None:
    crowds = [Crowd(1_000, 1_000, 8_000), Crowd(10_000, 10_000, 80_000, ["a wrong reply"])]
    report = replace(REPORT, connections=crowds, busy={"SORT": busy.Outcome(errors=["UNKNOWN"])})
    assert report.failures() == [
        "errors with 10,000 connections: a wrong reply",
        "errors during SORT: UNKNOWN",
    ]


@pytest.mark.parametrize(
    ("setup", "lost", "doubled", "repeated", "fails"),
    [
        (IRONKV, 0, 0, 0, False),
        (IRONKV, 1, 0, 0, True),
        (IRONKV, 0, 1, 0, True),
        (IMPATIENT_IRONKV, 0, 2, 4, False),
        (IMPATIENT_IRONKV, 1, 0, 4, True),
        (REDIS, 900, 1, 0, False),
    ],
)
def test_writes_that_ironkv_loses_or_doubles_fail_a_run(
    setup: Setup, lost: int, doubled: int, repeated: int, fails: bool
) -> None:
    faults = Results({(Fault.CUT, setup): [Outcome(1_000, lost, doubled, repeated, 0.3)]})
    assert bool(replace(REPORT, faults=faults).failures()) == fails
