"""Doctor, status, console, /health and alerts report each state of `sick_states`."""

from pathlib import Path

import pytest

from tests.health.observers import assert_all_report
from tests.health.sick_states import STATES, SickState
from tests.programs import PROMTOOL

ROWS = [
    pytest.param(each, id=each.name, marks=[] if each.is_quick else pytest.mark.nightly) for each in STATES
]


@pytest.mark.system
@pytest.mark.slow
@pytest.mark.parametrize("state", ROWS)
def test_all_observers_report(state: SickState, tmp_path: Path) -> None:
    PROMTOOL.require()
    with state.cause(tmp_path) as node:
        assert_all_report(state.problem, state.said, node, tmp_path)
