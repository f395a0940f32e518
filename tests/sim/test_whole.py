"""Simulated runs of whole nodes (`tests.sim.whole`) with fixed seeds. The nightly run tries new ones."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.redis_programs import REDIS
from tests.sim.whole import knobs

NEWEST = 3
"""Number of the seeds that have failed which run with each change."""


def simulate(*words: str, hash_seed: str = "0") -> str:
    """Return the output of `tools/sim`. Outside of CI, the seeds also run without the serial oracle."""
    if os.environ.get("CI"):
        REDIS.require()
    done = subprocess.run(
        [sys.executable, "-m", "tests.sim.whole", "--jobs", "1", "--failures", os.devnull, *words],
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-3_000:] + done.stderr
    return done.stdout


def test_each_drawn_constant_exists() -> None:
    for path in knobs.CONSTANTS:
        assert knobs.holders(path)


def test_seeds_that_failed_before() -> None:
    simulate("--failed", "--seeds", str(NEWEST))


def test_a_seed_always_gives_the_same_run() -> None:
    """Clients get the same bytes in a campaign and in a replay, however Python hashes strings."""
    seed = "1012"  # it has scenes with tight limits, forwarding and eviction
    mark = simulate("--replay", seed, hash_seed="1").split()[-1]
    assert f"mark {mark}" in simulate("--first", seed, "--seeds", "1", hash_seed="2")
