"""Campaign: the suite passes without the outside programs of `tests.programs`, all together and one by one.

    python -m tests.without_programs           all together, and then one by one
    python -m tests.without_programs --together

The programs really are absent from the PATH, so a test that uses one without `require()` fails. A test that
runs without all of them needs none. So the runs without a single program repeat only the files with skips.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from collections.abc import Collection, Sequence
from pathlib import Path
from xml.etree import ElementTree

from tests.__main__ import PYTEST, WHOLE_SUITE
from tests.programs import ALL, HIDDEN, ROOT


def link_programs(directory: Path, hidden: Collection[str]) -> None:
    """Fill a directory with links to all programs of the PATH, except the hidden ones."""
    for source in map(Path, os.get_exec_path()):
        for program in source.absolute().glob("*"):
            link = directory / program.name
            if program.name not in hidden and not link.is_symlink():
                link.symlink_to(program)


def run_without(hidden: Collection[str], files: Sequence[str]) -> tuple[bool, set[str]]:
    """Run these test files, or all. Return whether they pass, and the files in which tests were skipped."""
    print(f"\n== without {', '.join(sorted(hidden))}", flush=True)
    with tempfile.TemporaryDirectory(prefix="ironkv-without-") as place:
        programs = Path(place, "bin")
        programs.mkdir()
        link_programs(programs, hidden)
        report = Path(place, "report.xml")
        environment = {**os.environ, "PATH": str(programs), HIDDEN: " ".join(hidden)}
        pytest = [*PYTEST, f"--junitxml={report}", "-o", "junit_family=legacy", *files]
        status = subprocess.run([*pytest, *WHOLE_SUITE], cwd=ROOT, env=environment, check=False).returncode
        cases = ElementTree.parse(report).iterfind(".//testcase[skipped]")
        skipping = {case.attrib["file"] for case in cases}
    return status in (0, 5), skipping  # 5: these files have no such test


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.without_programs")
    parser.add_argument("--together", action="store_true", help="leave out the runs without a single program")
    options = parser.parse_args()
    groups = list(dict.fromkeys(requirement.executables for requirement in ALL))
    passes, skipping = run_without({name for group in groups for name in group}, [])
    failed = [] if passes else ["all programs"]
    if not options.together:
        failed += [group[0] for group in groups if not run_without(group, sorted(skipping))[0]]
    for name in failed:
        print(f"✗ the suite fails without {name}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
