"""Shared pytest hooks: profiles, tiers, time limits, distribution over workers, cleanup, and the summary."""

import gc
import logging
import os
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from contextlib import nullcontext

import pytest
from hypothesis import HealthCheck, Phase, settings

from tests import fork_server, process_state, tiers
from tests.profiles import PROFILE
from tests.recount import all_recounted

# `tools/mutate` only asks whether a test fails. Finding the smallest failing example can take minutes.
PHASES = (Phase.explicit, Phase.generate) if os.environ.get("IRONKV_NO_SHRINKING") else tuple(Phase)
# No deadlines: slowness of a busy machine is not a failure.
settings.register_profile("full", deadline=None, suppress_health_check=[HealthCheck.too_slow], phases=PHASES)
# `tools/test` runs the same examples each time, so a failure comes from the change. New examples are
# found by `tools/test --nightly`, and with HYPOTHESIS_PROFILE=full.
settings.register_profile(
    "ci", settings.get_profile("full"), derandomize=True, print_blob=True, max_examples=100
)
settings.register_profile("quick", settings.get_profile("full"), derandomize=True, max_examples=10)
settings.load_profile(PROFILE)

# As in a node: by default, each new database of 16,384 slots causes 23 collections.
gc.set_threshold(50_000, 20, 20)

fork_server.install()
tiers.install()
pytest.register_assert_rewrite("tests.support")

pytest_plugins = ["tests.recording", "tests.state.commands.oracle"]

ORDER = ("smoke", "system", "speed", "lint", "logic")
"""Order of the tiers with several workers. A long test at the end would leave the other workers idle."""
FEWER_EXAMPLES: dict[str, Callable[[int], int]] = {
    "ci": lambda usual: max(-(-usual // 10), min(usual, 5)),
    "quick": lambda usual: min(usual, 10),
}
"""Number of examples of a profile, given the usual number."""
SEEDS_PART = 4
"""These profiles run the first of so many parts of a test's parameter `seed`, if that is a range."""
SWEEP_PART = 4
"""Of a test with the mark `sweep`, one of so many cases runs by default. `tools/test --all` runs them all."""
MODULE_SAMPLES = {
    "archive/test_restore_points.py", "archive/test_uploader.py", "bloom/test_in_a_cluster.py",
    "feeds/test_records.py", "json/test_commands.py", "migration/test_follow.py",
    "search/node/test_definitions.py", "search/state/test_query_language.py",
    "shards/cli/test_shards.py", "shards/node/test_joining.py",
}  # fmt: skip
"""Files below `tests/modules` that the short run includes. All others count as `extended`."""
CHEAP = {"collect_garbage"}
"""Fixtures that each worker may start for itself."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--tiers",
        type=lambda text: text.split(","),
        help="run only the tests of these tiers, such as logic,lint",
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Choose the tests, give each its time limit, and divide them among the workers."""
    if wanted := config.getoption("tiers"):
        if unknown := set(wanted) - set(ORDER):
            raise pytest.UsageError(f"no tier is named {unknown.pop()!r}: choose from {', '.join(ORDER)}")
        deselect(config, items, lambda item: tiers.tier_of(item) not in wanted)
    if PROFILE in FEWER_EXAMPLES:
        for function in {getattr(item, "function", None) for item in items}:
            reduce_examples(function, FEWER_EXAMPLES[PROFILE])
        for machine in {item.cls for item in items if item.name == "runTest"}:  # of hypothesis.stateful
            fewer = FEWER_EXAMPLES[PROFILE](machine.settings.max_examples)
            machine.settings = settings(machine.settings, max_examples=fewer)
        deselect(config, items, has_later_seed)
    mark_rest_of_sweeps(items)
    mark_tests_of_modules(items)
    for item in items:
        if not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(tiers.time_limit_s(item, PROFILE)))
    if not hasattr(config, "workerinput"):
        return
    for item in items:
        shared = shared_by(item)
        if shared is not None:
            item.add_marker(pytest.mark.xdist_group(shared))
    items.sort(key=lambda item: ORDER.index(tiers.tier_of(item)))


def deselect(
    config: pytest.Config, items: list[pytest.Item], is_unwanted: Callable[[pytest.Item], bool]
) -> None:
    config.hook.pytest_deselected(items=[item for item in items if is_unwanted(item)])
    items[:] = [item for item in items if not is_unwanted(item)]


def mark_rest_of_sweeps(items: list[pytest.Item]) -> None:
    """Give the mark `slow` to all but a part of the cases of each sweep.

    The part lies on a diagonal. Every fourth case would always have the same last parameter in a grid whose
    rows have two or four cases.
    """
    counts: Counter[object] = Counter()
    for item in items:
        if item.get_closest_marker("sweep"):
            function = item.function  # type: ignore[attr-defined]
            row, column = divmod(counts[function], SWEEP_PART)
            counts[function] += 1
            if column != row % SWEEP_PART:
                item.add_marker(pytest.mark.slow)


def mark_tests_of_modules(items: list[pytest.Item]) -> None:
    """Give the mark `extended` to the tests of the optional modules, except for `MODULE_SAMPLES`."""
    for item in items:
        file = item.nodeid.partition("::")[0]
        if file.startswith("tests/modules/") and file.removeprefix("tests/modules/") not in MODULE_SAMPLES:
            item.add_marker(pytest.mark.extended)


@pytest.fixture(scope="module", autouse=True)
def collect_garbage() -> Iterator[None]:
    """Report an unclosed socket or file at the end of the module that has left it, not in some later test.

    What is alive before a module begins, such as the collected tests and the reports of earlier ones, is
    frozen. A collection then visits only the objects of this module.
    """
    gc.collect()  # pytest still held the last test of the previous module during that module's collection
    gc.freeze()
    yield
    gc.collect()


@pytest.fixture(autouse=True)
def fresh_process_state() -> None:
    process_state.reset()


@pytest.fixture
def timeouts_without_a_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the failover timeout run in an outage, as it does if other nodes name an unreachable leader."""
    monkeypatch.setattr("ironkv.replication.group.Group.waits_in_outage", False)
    monkeypatch.setattr("ironkv.proxy.cluster.shard.ProxyShard.is_overdue", lambda shard, _: shard.is_lost)


@pytest.fixture(autouse=True)
def recount(request: pytest.FixtureRequest) -> Iterator[None]:
    """Check the counted size of the keyspaces in the tests of all value types, commands and modules."""
    is_checked = request.node.nodeid.startswith(("tests/state/", "tests/modules/", "tests/features/memory/"))
    with all_recounted() if is_checked else nullcontext():
        yield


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
    """Return the name of the group whose tests run in one worker, in turn, or None if any worker will do.

    All smoke tests are one group, so that their nodes never compete with those of another test. System tests
    that share a cluster are a group, which starts that cluster once. Other tests are grouped by file.
    """
    tier = tiers.tier_of(item)
    if tier == "smoke":
        return tier
    fixtures = item._fixtureinfo.name2fixturedefs  # type: ignore[attr-defined]
    ours = [f[-1] for name, f in fixtures.items() if f[-1].baseid.startswith("tests") and name not in CHEAP]
    if tier != "system" or any(fixture.scope == "module" for fixture in ours):
        return f"{item.path.parent.name}/{item.path.stem}"
    return next((fixture.argname for fixture in ours if fixture.scope in ("package", "session")), None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    """Fail a logic test whose fixtures reach outside."""
    with tiers.kept_inside(item):
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Fail a logic test that reaches outside."""
    with tiers.kept_inside(item):
        yield


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print one line for each reason to skip tests, such as a missing program."""
    reasons = Counter(report.longrepr[2] for report in terminalreporter.stats.get("skipped", ()))
    for reason, count in reasons.most_common():
        terminalreporter.write_line(f"{count:>4} skipped: {reason.removeprefix('Skipped: ')}")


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
