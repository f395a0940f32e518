"""Command that plants known bugs one by one in a copy of the tree and runs the tests. See `--help`."""

from __future__ import annotations

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.util import cache_from_source
from pathlib import Path
from typing import NamedTuple

from tests.mutation.plants import CORE, PLANTS, SHARDS, STORIES, WHOLE, Plant

ROOT = Path(__file__).resolve().parents[2]
COPIED = ("ironkv", "tests", "bench", "pyproject.toml", "config", "docs", "tools")
MEMORY = 4 << 30
"""Maximum bytes of data of a suite, because a bug may make it grow.

Not address space: LMDB maps a terabyte.
"""

PYTEST = ("-m", "pytest", "-x", "-q", "-p", "no:cacheprovider")
SUITES: dict[str, tuple[int, tuple[str, ...]]] = {
    STORIES: (200, (*PYTEST, "tests/raft")),
    CORE: (300, ("-m", "tests.sim", "1", "60")),
    WHOLE: (600, ("-m", "tests.sim.whole", "-x", "--first", "1", "--seeds", "60", "--jobs", "1")),
    SHARDS: (600, ("-m", "tests.sim.shards", "-x", "--first", "1", "--seeds", "300")),
}
"""Maximum seconds and arguments of each suite. Other names of suites are files for pytest."""


class Failure(NamedTuple):
    """A failure of a suite, and the shortest run that repeats it."""

    complaint: str
    arguments: tuple[str, ...]
    seconds: int
    profile: str


def planted(plant: Plant) -> dict[str, str]:
    """Return the text of each file with the bug. Raises SystemExit unless its text is found exactly once."""
    texts: dict[str, str] = {}
    for name, old, new in ((plant.file, plant.old, plant.new), *plant.also):
        text = texts.get(name) or (ROOT / "ironkv" / name).read_text()
        if text.count(old) != 1:
            sys.exit(f"stale: {plant.name!r} is found {text.count(old)} times in {name}")
        texts[name] = text.replace(old, new)
    return texts


def run(arguments: Sequence[str], seconds: int, profile: str, place: Path) -> Failure | None:
    """Run Python with these arguments in a copy of the tree. Return the first failure, or None."""
    command = [
        "bash", "-c", f'ulimit -d {MEMORY // 1024}; exec "$@"', "mutate", sys.executable, *arguments,
    ]  # fmt: skip
    environment = {**os.environ, "PYTHONPATH": str(place), "HYPOTHESIS_PROFILE": profile, "COLUMNS": "1000"}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    whole = Failure("", tuple(arguments), seconds, profile)
    with subprocess.Popen(
        command, cwd=place, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
        start_new_session=True,
    ) as process:  # fmt: skip
        try:
            said, _ = process.communicate(timeout=seconds)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            process.communicate()
            return whole._replace(complaint=f"does not end within {seconds} s")
    if process.returncode == 0:
        return None
    if test := re.search(r"^(?:FAILED|ERROR) (tests/[\w/.]+::[\w:]+).*$", said, re.MULTILINE):
        return Failure(test[0][:150], (*PYTEST, test[1]), seconds, profile)
    seed = re.search(r"^seed (\d+).*$", said, re.MULTILINE)
    if seed and "--seeds" in arguments:  # without a bug, all seeds would exceed the limit on a slow machine
        whole = whole._replace(arguments=(*arguments, "--first", seed[1], "--seeds", "1"))
    last_line = said.strip().rpartition("\n")[2] or f"exit status {process.returncode}"
    return whole._replace(complaint=(seed[0] if seed else last_line)[:150])


def ask(suite: str, place: Path) -> Failure | None:
    """Run the suite. Return its first failure, or None.

    The short profile of CI catches most plants, but it leaves out cases that some of them need.
    """
    seconds, arguments = SUITES.get(suite) or (600, (*PYTEST, suite))
    profiles = ("ci", "full") if "pytest" in arguments else ("full",)
    return next(filter(None, (run(arguments, seconds, profile, place) for profile in profiles)), None)


def judge(plant: Plant, place: Path, *, every: bool) -> list[Failure]:
    """Return the failures of the plant's suites. With `every`, run all suites, not only until one fails."""
    failures = []
    # A simulation needs minutes to notice nothing, so it comes last.
    for suite in sorted(plant.suites, key=lambda name: name in (WHOLE, SHARDS)):
        failure = ask(suite, place)
        print(f"    {suite}: {failure.complaint if failure else 'notices nothing'}", flush=True)
        if failure is not None:
            failures.append(failure)
            if not every:
                break
    return failures


def check_without_bugs(failures: list[Failure], place: Path) -> None:
    """Raise SystemExit if a test that has caught a bug also fails without it: such a test proves nothing."""
    tests: dict[str, set[str]] = {}
    runs = set()
    for _, arguments, seconds, profile in failures:
        if "::" in arguments[-1]:
            tests.setdefault(profile, set()).add(arguments[-1])
        else:
            runs.add((arguments, seconds, profile))
    runs |= {((*PYTEST, *sorted(names)), 3600, profile) for profile, names in tests.items()}
    for arguments, seconds, profile in sorted(runs):
        if failure := run(arguments, seconds, profile, place):
            sys.exit(f"a test fails without any bug: {failure.complaint}")
    print("nothing planted: the tests that have caught the bugs pass")


def copy(place: Path) -> None:
    """Copy the tree, and link the programs that the tests use."""
    for name in COPIED:
        source = ROOT / name
        if source.is_dir():
            shutil.copytree(source, place / name, ignore=shutil.ignore_patterns("node_modules"))
        else:
            shutil.copy(source, place / name)
    (place / "build").symlink_to(ROOT / "build")


@contextmanager
def written(texts: dict[str, str], place: Path) -> Iterator[None]:
    """Replace files of the copied package during the block."""

    def write(name: str, text: str) -> None:
        path = place / "ironkv" / name
        path.write_text(text)
        # Python would take old bytecode for current if the size and the second of the change are equal.
        Path(cache_from_source(str(path))).unlink(missing_ok=True)

    before = {name: (place / "ironkv" / name).read_text() for name in texts}
    for name, text in texts.items():
        write(name, text)
    try:
        yield
    finally:
        for name, text in before.items():
            write(name, text)
        shutil.rmtree(place / ".hypothesis", ignore_errors=True)


def plant_each(plants: list[Plant], place: Path, *, every: bool) -> list[str]:
    """Plant the bugs one by one in a copy of the tree. Return the names of those that no suite notices."""
    survivors = []
    failures = []
    for number, plant in enumerate(plants, 1):
        started = time.monotonic()
        print(f"{number}/{len(plants)} {plant.name} ({plant.file})", flush=True)
        with written(planted(plant), place):
            found = judge(plant, place, every=every)
        failures += found
        if not found:
            survivors.append(plant.name)
            print("    SURVIVES", flush=True)
        print(f"    {time.monotonic() - started:.0f} s", flush=True)
    check_without_bugs(failures, place)
    return survivors


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/mutate", description="Does the suite notice known bugs?")
    parser.add_argument("--only", default="", metavar="WORDS", help="plants whose name has these words")
    parser.add_argument("--first", type=int, default=1, metavar="N", help="begin with plant number N")
    parser.add_argument("--every", action="store_true", help="ask all suites, not only until one notices")
    parser.add_argument(
        "--list", action="store_true", help="name the plants, and check that they fit the code"
    )
    asked = parser.parse_args()
    chosen = [plant for plant in PLANTS[asked.first - 1 :] if asked.only in plant.name]
    if asked.list:
        for number, plant in enumerate(chosen, 1):
            planted(plant)
            print(f"{number}/{len(chosen)} {plant.name} ({plant.file})")
        return 0
    with tempfile.TemporaryDirectory(prefix="ironkv-mutate-") as directory:
        copy(Path(directory))
        survivors = plant_each(chosen, Path(directory), every=asked.every)
    print(f"{len(chosen) - len(survivors)} of {len(chosen)} are caught")
    for name in survivors:
        print(f"  survives: {name}")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
