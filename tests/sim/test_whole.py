"""Simulated runs of whole nodes (`tests.sim.whole`): new seeds, and every seed that ever failed."""

from __future__ import annotations

import itertools
import os
import random
import subprocess
import sys
import time

import pytest

from tests.sim.whole import knobs, seeds
from tests.sim.whole.cluster import run

FRESH_S = float(os.environ.get("IRONKV_FRESH_S", "10"))
"""Seconds for which new seeds run; `tools/test --nightly` runs them for hours."""


def run_one(seed: int) -> None:
    try:
        run(seed)
    except Exception as error:
        pytest.fail(f"{type(error).__name__}: {error}\nreplay: ./tools/sim --replay {seed}", pytrace=False)


def test_each_drawn_constant_exists() -> None:
    for path in knobs.CONSTANTS:
        assert knobs.holders(path)


def test_seeds_that_failed_before() -> None:
    for seed in seeds.FAILED:
        run_one(seed)


def test_fresh_seeds() -> None:
    first, until = random.SystemRandom().randrange(1 << 40), time.monotonic() + FRESH_S
    for seed in itertools.count(first):
        run_one(seed)
        if time.monotonic() > until:
            break


def test_a_seed_always_gives_the_same_run() -> None:
    """A failure can be replayed only if the run does not depend on how Python hashes strings."""
    traces = [
        subprocess.run(
            [sys.executable, "-m", "tests.sim.whole", "--replay", "17"],
            env={**os.environ, "PYTHONHASHSEED": salt},
            capture_output=True,
            check=True,
            timeout=120,
        ).stdout
        for salt in ("1", "2")
    ]
    assert traces[0] == traces[1]
