"""Command that plants known bugs in copies of the tree and runs the tests. See `--help`."""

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
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from importlib.util import cache_from_source
from pathlib import Path
from queue import SimpleQueue
from typing import NamedTuple

from tests.mutation.plant import CORE, ROOT, SHARDS, STORIES, WHOLE, Plant, all_plants

COPIED = ("ironkv", "tests", "bench", "pyproject.toml", "config", "docs", "design", "tools")
MEMORY = 4 << 30
"""Maximum bytes of data of a suite, because a bug may make it grow.

Not address space: LMDB maps a terabyte.
"""

PYTEST = ("-m", "pytest", "-x", "-q", "--tb=no", "-p", "no:cacheprovider")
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
    environment["IRONKV_NO_SHRINKING"] = "1"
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


def judge(plant: Plant, place: Path, *, every: bool) -> dict[str, Failure | None]:
    """Run the plant's suites until one fails, or all of them with `every`. Return the result of each."""
    results = {}
    # A simulation needs minutes to notice nothing, so it comes last.
    for suite in sorted(plant.suites, key=lambda name: name in (WHOLE, SHARDS)):
        results[suite] = ask(suite, place)
        if results[suite] is not None and not every:
            break
    return results


def check_without_bugs(failures: list[Failure], place: Path, jobs: int) -> None:
    """Raise SystemExit if a test that has caught a bug also fails without it: such a test proves nothing."""
    tests: dict[str, set[str]] = {}
    runs = set()
    for _, arguments, seconds, profile in failures:
        if "::" in arguments[-1]:
            tests.setdefault(profile, set()).add(arguments[-1])
        else:
            runs.add((arguments, seconds, profile))
    runs |= {((*PYTEST, *sorted(names)), 3600, profile) for profile, names in tests.items()}
    with ThreadPoolExecutor(jobs) as pool:
        results = pool.map(lambda each: run(*each, place), sorted(runs))
        complaints = [f"a test fails without any bug: {each.complaint}" for each in results if each]
    if complaints:
        sys.exit("\n".join(complaints))
    print("nothing planted: the tests that have caught the bugs pass")


def copy(place: Path) -> None:
    """Copy the tree, and link the programs that the tests use."""
    place.mkdir()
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


def plant_each(plants: list[Plant], places: list[Path], *, every: bool) -> list[list[Failure]]:
    """Return the failures that each bug causes. Each copy of the tree in `places` has one bug at a time."""
    unused: SimpleQueue[Path] = SimpleQueue()
    for place in places:
        unused.put(place)

    def plant_one(number: int, plant: Plant) -> list[Failure]:
        started = time.monotonic()
        place = unused.get()
        try:
            with written(planted(plant), place):
                results = judge(plant, place, every=every)
        finally:
            unused.put(place)
        failures = [failure for failure in results.values() if failure]
        report = f"{number}/{len(plants)} {plant.name} ({plant.file})\n"
        for suite, failure in results.items():
            report += f"    {suite}: {failure.complaint if failure else 'notices nothing'}\n"
        if not failures:
            report += "    SURVIVES\n"
        report += f"    {time.monotonic() - started:.0f} s\n"
        print(report, end="", flush=True)
        return failures

    with ThreadPoolExecutor(len(places)) as pool:
        return [*pool.map(plant_one, range(1, len(plants) + 1), plants)]


def main() -> int:
    parser = argparse.ArgumentParser(prog="tools/mutate", description="Does the suite notice known bugs?")
    parser.add_argument("--only", default="", metavar="WORDS", help="plants whose name has these words")
    parser.add_argument("--first", type=int, default=1, metavar="N", help="begin with plant number N")
    parser.add_argument("--every", action="store_true", help="ask all suites, not only until one notices")
    parser.add_argument(
        "--list", action="store_true", help="name the plants, and check that they fit the code"
    )
    parser.add_argument(
        "--jobs", type=int, default=os.cpu_count() or 1, metavar="N", help="bugs at a time (one per core)"
    )
    asked = parser.parse_args()
    if asked.jobs < 1:
        parser.error("--jobs must be at least 1")
    chosen = [plant for plant in all_plants()[asked.first - 1 :] if asked.only in plant.name]
    if asked.list:
        for number, plant in enumerate(chosen, 1):
            planted(plant)
            print(f"{number}/{len(chosen)} {plant.name} ({plant.file})")
        return 0
    with tempfile.TemporaryDirectory(prefix="ironkv-mutate-") as directory:
        places = [Path(directory, str(number)) for number in range(asked.jobs)]
        for place in places:
            copy(place)
        failures = plant_each(chosen, places, every=asked.every)
        survivors = [plant.name for plant, found in zip(chosen, failures, strict=True) if not found]
        print(f"{len(chosen) - len(survivors)} of {len(chosen)} are caught", flush=True)
        for name in survivors:
            print(f"  survives: {name}", flush=True)
        check_without_bugs([failure for found in failures for failure in found], places[0], asked.jobs)
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
