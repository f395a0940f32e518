"""Simulated runs of whole nodes (`tests.sim.whole`): new seeds, and every seed that ever failed."""

from __future__ import annotations

import itertools
import os
import random
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.redis_programs import REDIS
from tests.serial import server
from tests.sim.whole import knobs, seeds
from tests.sim.whole.cluster import run

FRESH_S = float(os.environ.get("IRONKV_FRESH_S", "10"))
"""Seconds for which new seeds run; `tools/test --nightly` runs them for hours."""


@pytest.fixture(scope="module")
def redis() -> Iterator[Path | None]:
    """Return the server of the serial oracle. Outside of CI, the seeds also run without one."""
    with server.running(REDIS.require() if os.environ.get("CI") else REDIS.find()) as path:
        yield path


def run_one(seed: int, redis: Path | None) -> None:
    try:
        run(seed, redis=redis)
    except Exception as error:
        pytest.fail(f"{type(error).__name__}: {error}\nreplay: ./tools/sim --replay {seed}", pytrace=False)


def test_each_drawn_constant_exists() -> None:
    for path in knobs.CONSTANTS:
        assert knobs.holders(path)


def test_seeds_that_failed_before(redis: Path | None) -> None:
    for seed in seeds.FAILED:
        run_one(seed, redis)


def test_fresh_seeds(redis: Path | None) -> None:
    first, until = random.SystemRandom().randrange(1 << 40), time.monotonic() + FRESH_S
    for seed in itertools.count(first):
        run_one(seed, redis)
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
