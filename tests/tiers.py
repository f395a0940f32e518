"""The tiers of tests, and the guard that keeps a logic test away from the outside world.

A test's tier says what the test depends on (design/testing.md):

    logic    no mark. Nothing but the injected clock and files in a temporary directory
    lint     the source and the documents
    smoke    real processes or sockets. A selection that runs with each change, one test at a time
    system   all other tests of real processes, sockets and other programs
    speed    measured time

A file's `pytestmark` gives the tier of its tests, and a mark on a single test takes precedence. Further
marks say when a test runs:

    extended   in CI, but not in the short run of `tools/test`. Most tests of the modules count as extended
    slow       only with `tools/test --all`
    sweep      many costly cases of the same code. A quarter of them runs, and the others count as slow
    nightly    only with `tools/test --nightly`
"""

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import ironkv.system.clock  # noqa: F401  binds the functions of `time` before the guard wraps them
from tests import recording

TIERS = ("smoke", "speed", "system", "lint")
TIME_LIMIT_S = {"logic": 120, "lint": 120, "smoke": 300, "system": 600, "speed": 600, "nightly": 7200}
"""Seconds after which a test fails. The limits end a test that hangs, and are far above its needs."""
FULL_PROFILE_FACTOR = 30
"""With the profile `full`, random tests have up to so many times more examples, and so much more time."""

OUTSIDE = {
    "socket.bind": "opens a socket",
    "socket.connect": "opens a socket",
    "socket.sendto": "opens a socket",
    "subprocess.Popen": "starts a process",
    "os.fork": "starts a process",
    "os.forkpty": "starts a process",
    "os.posix_spawn": "starts a process",
    "os.system": "starts a process",
}
"""Python's audit events that a logic test must not cause."""
REAL_TIME = (
    "sleep", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns",
    "process_time", "process_time_ns", "thread_time", "thread_time_ns",
)  # fmt: skip
"""Functions of the module `time` that the code of a logic test must not call."""

_offences: list[str] | None = None
"""What the running test has done against the rules, or None if no guard is up."""


def tier_of(item: pytest.Item) -> str:
    """Return the tier of a test: that of its closest mark, or `logic`."""
    return next((mark.name for mark in item.iter_markers() if mark.name in TIERS), "logic")


def time_limit_s(item: pytest.Item, profile: str) -> int:
    """Return the seconds that a test may take, with its fixtures."""
    if item.get_closest_marker("nightly"):
        return TIME_LIMIT_S["nightly"]
    limit = TIME_LIMIT_S["system" if item.get_closest_marker("slow") else tier_of(item)]
    return min(limit * FULL_PROFILE_FACTOR, TIME_LIMIT_S["nightly"]) if profile == "full" else limit


def _note(offence: str) -> None:
    """Record an offence. An exception could be caught by the code under test, and the test would pass."""
    if _offences is not None and offence not in _offences:
        _offences.append(offence)


def _audit(event: str, _: tuple[Any, ...]) -> None:
    if _offences is not None and event in OUTSIDE:  # at the exit, Python sets all globals to None
        _note(OUTSIDE[event])


def _watched(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function of the module `time` that notes calls by tests, but not by pytest or asyncio."""

    def call(*arguments: Any) -> Any:
        caller = sys._getframe(1).f_globals.get("__name__", "")
        if caller.startswith("tests."):
            _note(f"calls time.{name} in {caller}")
        return function(*arguments)

    return call


@contextmanager
def guarded() -> Iterator[list[str]]:
    """Yield a list that collects what the block does against the rules of a logic test."""
    global _offences
    before = _offences
    _offences = []
    try:
        yield _offences
    finally:
        _offences = before


def install() -> None:
    """Install the guard. Call this before a test file can run `from time import sleep`."""
    sys.addaudithook(_audit)
    for name in REAL_TIME:
        setattr(time, name, _watched(name, getattr(time, name)))


@contextmanager
def kept_inside(item: pytest.Item) -> Iterator[None]:
    """Fail a logic test that reaches outside during the block."""
    with guarded() as offences:
        yield
    if offences and is_guarded(item):
        pytest.fail(
            f"this logic test {' and '.join(offences)}. Use virtual time (tests/support/virtual_cluster.py), "
            "or give the test the mark `system` or `speed` (tests/tiers.py)",
            pytrace=False,
        )


def is_guarded(item: pytest.Item) -> bool:
    """Return whether a test must keep to the rules of logic tests."""
    if item.get_closest_marker("nightly") or recording.asks_real_redis(item):
        return False
    return tier_of(item) == "logic"
