"""The rules of `python -m tests.applications.table`."""

import pytest

from tests.applications import report
from tests.applications.faults import FAULTS
from tests.applications.trial import Outcome, Plan
from tests.applications.verdict import (
    BYSTANDER,
    EXCUSES,
    HARMS,
    Row,
    problems_of_replacement,
    problems_with_defaults,
    problems_with_guide,
)
from tests.applications.workloads import WORKLOADS
from tests.support.verdicts import UNHARMED


@pytest.mark.parametrize("harm", HARMS)
def test_with_the_settings_of_the_guides_nothing_may_go_wrong(harm: str) -> None:
    assert not problems_with_guide("RQ", "no-majority", UNHARMED)
    assert problems_with_guide("RQ", "no-majority", UNHARMED._replace(**{harm: 1}))


def test_an_exception_holds_only_in_its_cell_and_up_to_its_bound() -> None:
    assert not problems_with_guide("BLPOP", "proxy-restarted", UNHARMED._replace(lost=1))
    assert problems_with_guide("BLPOP", "proxy-restarted", UNHARMED._replace(lost=2))
    assert problems_with_guide("BLPOP", "all-disks", UNHARMED._replace(lost=1))


def test_each_exception_names_cells_that_exist() -> None:
    for excuse in EXCUSES:
        assert {*excuse.applications} <= WORKLOADS.keys()
        assert {*excuse.faults} <= FAULTS.keys()


@pytest.mark.parametrize(("harm", "allowed"), [("lost", 2), ("reserved", 3), ("repeated", 7), ("exits", 2)])
def test_defaults_may_exceed_redis_only_by_the_requests_in_flight(harm: str, allowed: int) -> None:
    on_redis = UNHARMED._replace(**{harm: 2})
    assert not problems_with_defaults("BLPOP", "none", UNHARMED._replace(**{harm: allowed}), on_redis)
    assert problems_with_defaults("BLPOP", "none", UNHARMED._replace(**{harm: allowed + 1}), on_redis)


def test_with_defaults_a_job_may_be_lost_only_where_an_exception_lets_it() -> None:
    lost = UNHARMED._replace(lost=1)
    assert not problems_with_defaults("BLPOP", "proxy-gone", lost, UNHARMED)
    assert problems_with_defaults("BLPOP", "proxy-gone", UNHARMED._replace(lost=2), lost)
    assert problems_with_defaults("BLPOP", "no-majority", lost, UNHARMED)


def test_with_defaults_a_worker_may_exit_only_where_an_exception_lets_it() -> None:
    exited = UNHARMED._replace(exits=1)
    assert not problems_with_defaults("RQ", "proxy-restarted", exited, UNHARMED)
    assert problems_with_defaults("RQ", "proxy-restarted", UNHARMED._replace(exits=2), UNHARMED)
    assert problems_with_defaults("RQ", "no-majority", exited, UNHARMED)


@pytest.mark.parametrize(("exits", "is_red"), [(0, True), (1, False)])
def test_celery_may_leave_jobs_reserved_only_if_it_has_exited(exits: int, is_red: bool) -> None:
    counts = UNHARMED._replace(reserved=2, exits=exits)
    assert bool(problems_with_guide("Celery", "proxy-restarted", counts)) is is_red
    assert bool(problems_with_defaults("Celery", "proxy-restarted", counts, UNHARMED)) is is_red


def test_with_defaults_a_worker_may_hang_only_as_on_redis_or_if_its_proxy_has_vanished() -> None:
    hung = UNHARMED._replace(hung=1)
    assert problems_with_defaults("Celery", "no-majority", hung, UNHARMED)
    assert not problems_with_defaults("Celery", "no-majority", hung, hung)
    assert not problems_with_defaults("Celery", "proxy-gone", hung, UNHARMED)
    assert problems_with_guide("Celery", "proxy-gone", hung)


def test_a_fault_that_has_not_reached_the_application_proves_nothing() -> None:
    missed = UNHARMED._replace(was_reached=False)
    assert problems_with_guide("RQ", "no-majority", missed)
    assert problems_with_defaults("RQ", "no-majority", missed, UNHARMED)
    assert problems_with_defaults("RQ", "no-majority", UNHARMED, missed)


def test_the_table_marks_red_cells_and_has_redis_beside_ironkv() -> None:
    plan = Plan("stalling-follower", [("RQ", "guide")], seed=1, duration_s=30, python="python")
    ironkv = Outcome({"RQ-guide": UNHARMED._replace(lost=2, exits=1)}, slow_share=0.72)
    row = Row(plan, "IronKV 1.2.3", ironkv, Outcome({"RQ-guide": UNHARMED}, slow_share=0.0))
    assert [*row.problems()] == ["RQ-guide", BYSTANDER]
    page = report.markdown([row])
    assert "| RQ | guides | **✗ breaks its rule**, 2 jobs lost, 1 worker exited | no harm |" in page
    assert page.count("7 errors<br>50 to 50 s pause") == 2
    assert "**✗** While the follower stalled, another client spent 72 %" in page


@pytest.mark.parametrize("harm", [*HARMS, "errors"])
def test_a_replacement_of_the_proxy_has_no_allowance(harm: str) -> None:
    unnoticed = UNHARMED._replace(errors=0)
    assert not problems_of_replacement(unnoticed)
    assert problems_of_replacement(unnoticed._replace(**{harm: 1}))
