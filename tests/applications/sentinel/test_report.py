"""The rule and the tables of `python -m tests.applications.sentinel`."""

from typing import Any

import pytest

from tests.__main__ import NIGHT
from tests.applications.catalog import ROOT
from tests.applications.sentinel import report
from tests.applications.sentinel.trial import LOADS, Plan, Result
from tests.support.verdicts import UNHARMED


def result(setup: str, number: int = 1, **changes: Any) -> Result:
    counts = UNHARMED._replace(errors=0, pause_s=0.5)._replace(**changes)
    return Result(Plan("gone", setup, number), dict.fromkeys(LOADS, counts), "1.2.3", "today", "2 cores", 1)


@pytest.mark.parametrize("field", [*report.NOTICED, "errors"])
def test_on_ironkv_an_application_may_notice_only_a_pause(field: str) -> None:
    assert not report.problems([result("ironkv"), result("redis", **{field: 1})])
    assert report.problems([result("ironkv", **{field: 1})])


def test_a_fault_that_has_met_no_call_proves_nothing() -> None:
    assert report.problems([result("ironkv", was_reached=False)])


def test_a_cell_gives_the_range_of_the_runs_in_words() -> None:
    results = [
        result("ironkv", 1),
        result("ironkv", 2, call_s=0.7, accepted=120),
        result("redis", 1, pause_s=30.2),
        result("redis", 2, pause_s=115.9, hung=1, lost=3),
    ]
    of_ironkv = "no loss, no error<br>0.5 to 0.7 s pause<br>100 to 120 jobs accepted"
    of_redis = "**0 to 3 jobs lost**<br>**worker hung in 1 of 2 runs**<br>30 to over 115 s pause"
    assert f"| Celery | {of_ironkv} | {of_redis}<br>100 jobs accepted |" in report.tables(results)


def test_a_release_waits_for_the_nightly_campaign() -> None:
    (campaign,) = (name for name, words in NIGHT.items() if "tests.applications.sentinel" in words)
    workflow = (ROOT / ".github" / "workflows" / "release.yml").read_text()
    assert f"campaign: {campaign}\n" in workflow
    assert "needs: [check, machine-loss]\n" in workflow
