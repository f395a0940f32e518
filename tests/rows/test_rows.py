"""Every row handles any request. The seeds are fixed."""

from collections.abc import Iterator

import pytest

from ironkv.state.commands import registry  # noqa: F401  (fills the table)
from ironkv.state.commands.table import Command, Route, every
from tests.profiles import scaled
from tests.rows import direct
from tests.rows.data import SMALL, Data
from tests.rows.requests import Requests
from tests.rows.served import WAYS, Served, serving

SEED = 0
PARTS = 4
"""Tests into which the rows are divided, so that they can run side by side."""


def rows_of(part: int) -> list[Command]:
    return every()[part::PARTS]


@pytest.fixture(scope="module")
def small() -> Data:
    return Data(SMALL)


@pytest.fixture
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    with serving(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.mark.parametrize("route", Route, ids=lambda route: route.value)
def test_hooks_handle_any_request(small: Data, route: Route) -> None:
    for row in every():
        if row.route is route:
            requests = Requests(row, small, SEED)
            count = scaled(20, in_ci=10)
            direct.call_hooks(row, small, [*requests.drawn(count), *requests.shortest()])


@pytest.mark.extended
@pytest.mark.sweep
@pytest.mark.parametrize("part", range(PARTS))
def test_node_serves_any_request(small: Data, served: Served, part: int) -> None:
    for row in rows_of(part):
        requests = Requests(row, small, SEED)
        served.prepare(row)
        for args in (requests.well_formed(), *requests.drawn(scaled(2, in_ci=1) * len(WAYS))):
            if direct.has_arity(row, args):
                with direct.naming(args):
                    served.serve(args)
        served.finish(row)
