"""The branches of `replication/`, `server/` and `features/` that the runs reach, by coverage.py."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import coverage

ROOT: Final = Path(__file__).resolve().parents[3]
PLACE: Final = ROOT / "build" / "sim-coverage"
PACKAGES: Final = ("replication", "server", "features")


def _measurement(*, of_a_process: bool) -> coverage.Coverage:
    include = [f"{ROOT}/ironkv/{package}/*" for package in PACKAGES]
    return coverage.Coverage(
        str(PLACE / "data"), data_suffix=of_a_process or None, branch=True, include=include, config_file=False
    )


def forget() -> None:
    """Remove the results of an earlier measurement."""
    PLACE.mkdir(parents=True, exist_ok=True)
    for file in PLACE.glob("data*"):
        file.unlink()


@contextlib.contextmanager
def measured() -> Iterator[None]:
    """Measure the block, in one of several processes."""
    measurement = _measurement(of_a_process=True)
    measurement.start()
    try:
        yield
    finally:
        measurement.stop()
        measurement.save()


def report() -> None:
    """Print the branches that no process has reached, as `line→line`, and the share of the others."""
    measurement, result = _measurement(of_a_process=False), PLACE / "coverage.json"
    measurement.combine()
    measurement.json_report(outfile=str(result))
    found = json.loads(result.read_text())
    for name, file in found["files"].items():
        if missing := file["missing_branches"]:
            arcs = " ".join(f"{line}→{target if target > 0 else 'exit'}" for line, target in missing)
            print(f"{name}: {len(missing)} of {file['summary']['num_branches']} not reached: {arcs}")
    reached, whole = found["totals"]["covered_branches"], found["totals"]["num_branches"]
    print(f"{reached:,} of {whole:,} branches reached: {100 * reached / whole:.1f} %")
