"""One redis-server for all tests of commands."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.state.commands.oracle import Oracle, running_oracle


@pytest.fixture(scope="session")
def oracle() -> Iterator[Oracle]:
    with running_oracle() as server:
        yield server


@pytest.fixture(autouse=True)
def _without_keys_of_other_tests(request: pytest.FixtureRequest) -> None:
    """Empty the server before each test that uses it, so that the order of the tests does not matter."""
    if "oracle" in request.fixturenames:
        server: Oracle = request.getfixturevalue("oracle")
        for proto in (2, 3):
            server.ask([b"SELECT", b"0"], proto)
        server.ask([b"FLUSHALL"])
