"""Shared pytest hooks: hypothesis profiles, distribution over workers, and cleanup after each test."""

from __future__ import annotations

import gc
import logging
import os
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests import fork_server, process_state
from tests.profiles import PROFILE

# No deadlines: slowness of a busy machine is not a failure.
settings.register_profile("full", deadline=None, suppress_health_check=[HealthCheck.too_slow])
# `tools/test` runs the same examples each time, so a failure comes from the change. New examples are
# found each night, and with HYPOTHESIS_PROFILE=full.
settings.register_profile(
    "ci", settings.get_profile("full"), derandomize=True, print_blob=True, max_examples=100
)
settings.register_profile("quick", settings.get_profile("full"), derandomize=True, max_examples=10)
settings.load_profile(PROFILE)

# As in a node: by default, each new database of 16,384 slots causes 23 collections.
gc.set_threshold(50_000, 20, 20)

fork_server.install()

pytest_plugins = ["tests.recording", "tests.state.commands.oracle"]

SLOW = (
    "state/rdb", "sim", "applications", "members", "clients", "cluster", "cli", "chaos", "node", "server",
    "replication", "features", "storage", "deploy", "state/lua", "state/machine",
)  # fmt: skip
"""Folders with the longest tests. With several workers these tests run first: a long test at the end would
keep one worker busy while the others idle. Tests of other folders are distributed by whole files."""
FEWER_EXAMPLES: dict[str, Callable[[int], int]] = {
    "ci": lambda usual: max(-(-usual // 10), min(usual, 5)),
    "quick": lambda usual: min(usual, 10),
}
"""Number of examples of a profile, given the usual number."""
SEEDS_PART = 4
"""These profiles run the first of so many parts of a test's parameter `seed`, if that is a range."""
CHEAP = {"collect_garbage"}
"""Fixtures that each worker may start for itself."""


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Run tests that share a cluster in one worker (`--dist loadgroup`), and all others in any worker."""
    if PROFILE in FEWER_EXAMPLES:
        for function in {getattr(item, "function", None) for item in items}:
            reduce_examples(function, FEWER_EXAMPLES[PROFILE])
        for machine in {item.cls for item in items if item.name == "runTest"}:  # of hypothesis.stateful
            fewer = FEWER_EXAMPLES[PROFILE](machine.settings.max_examples)
            machine.settings = settings(machine.settings, max_examples=fewer)
        config.hook.pytest_deselected(items=[item for item in items if has_later_seed(item)])
        items[:] = [item for item in items if not has_later_seed(item)]
    if not hasattr(config, "workerinput"):
        return
    for item in items:
        shared = shared_by(item)
        if shared is not None:
            item.add_marker(pytest.mark.xdist_group(shared))
    items.sort(key=lambda item: rank(folder_of(item)))


def pytest_collection_finish() -> None:
    """Exclude the thousands of collected tests from garbage collections."""
    gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def collect_garbage() -> Iterator[None]:
    """Report an unclosed socket or file at the end of the module that has left it, not in some later test."""
    yield
    gc.collect()


@pytest.fixture(autouse=True)
def fresh_process_state() -> None:
    process_state.reset()


def reduce_examples(function: object, reduced: Callable[[int], int]) -> None:
    """Reduce the number of examples of a test that sets it itself."""
    name = "_hypothesis_internal_use_settings"
    wanted = getattr(function, name, None)
    if wanted is not None:
        setattr(function, name, settings(wanted, max_examples=reduced(wanted.max_examples)))


def has_later_seed(item: pytest.Item) -> bool:
    """Return whether a test's seed is beyond the first part of its range. Lists of seeds run completely."""
    for mark in item.iter_markers("parametrize"):
        if mark.args[0] == "seed" and isinstance(seeds := mark.args[1], range):
            return SEEDS_PART * seeds.index(item.callspec.params["seed"]) >= len(seeds)
    return False


def shared_by(item: pytest.Item) -> str | None:
    """Return a name for what this test shares with others: its file, or a fixture of several files."""
    fixtures = item._fixtureinfo.name2fixturedefs  # type: ignore[attr-defined]
    ours = [f[-1] for name, f in fixtures.items() if f[-1].baseid.startswith("tests") and name not in CHEAP]
    if folder_of(item) not in SLOW or any(fixture.scope == "module" for fixture in ours):
        return f"{item.path.parent.name}/{item.path.stem}"
    return next((fixture.argname for fixture in ours if fixture.scope in ("package", "session")), None)


def folder_of(item: pytest.Item) -> str:
    """Return the folder directly below tests/ or tests/state/ that has this test."""
    parts = item.path.relative_to(Path(__file__).parent).parts
    return "/".join(parts[:2]) if parts[0] == "state" else parts[0]


def rank(folder: str) -> int:
    return SLOW.index(folder) if folder in SLOW else len(SLOW)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol() -> Generator[None, object, object]:
    """Restore the environment, the umask and the log level after each test.

    Some tests call entry points of programs, which change them for the whole process.
    """
    environment = dict(os.environ)
    mask = os.umask(0o022)
    level = logging.getLogger().level
    os.umask(mask)
    try:
        return (yield)
    finally:
        if os.environ != environment:
            os.environ.clear()
            os.environ.update(environment)
        os.umask(mask)
        logging.getLogger().setLevel(level)
