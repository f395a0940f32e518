"""The branches of `replication/`, `server/` and `features/` that the runs reach, by coverage.py."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import coverage

ROOT: Final = Path(__file__).resolve().parents[3]
PLACE: Final = ROOT / "build" / "sim-coverage"
PACKAGES: Final = (
    "replication",
    "server",
    "features",
    "state/machine",
    "modules/*/node",
    "modules/*/machine",
)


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
    """Print the branches that no process has reached, as `line→line`, and the share of the others.

    A file of which no run has executed a line counts, too.
    """
    measurement = _measurement(of_a_process=False)
    result = PLACE / "coverage.json"
    measurement.combine()
    files = [str(file) for package in PACKAGES for file in (ROOT / "ironkv" / package).rglob("*.py")]
    measurement.json_report(files, outfile=str(result))
    found = json.loads(result.read_text())
    for name, file in found["files"].items():
        if missing := file["missing_branches"]:
            arcs = " ".join(f"{line}→{target if target > 0 else 'exit'}" for line, target in missing)
            print(f"{name}: {len(missing)} of {file['summary']['num_branches']} not reached: {arcs}")
    for packages in (("replication",), ("server",), ("replication", "server"), ("features",)):
        sums = [file["summary"] for name, file in found["files"].items() if name.split("/")[1] in packages]
        reached, whole = (sum(each[key] for each in sums) for key in ("covered_branches", "num_branches"))
        print(f"{' and '.join(packages)}: {reached:,} of {whole:,} reached, {100 * reached / whole:.1f} %")
