"""The real servers that tests compare IronKV with, and where they are found.

    REDIS      Redis 8.8, the oracle of all comparisons: build/redis/bin, else the PATH
    VALKEY     Valkey 9.1, for migration, import and export: build/valkey/bin, else the PATH
    REDIS_7_0  Debian's Redis, for the same: the PATH
    ANY_REDIS  the first Redis of any version, for tests that only need a server or redis-cli

`.ci/run` installs all of them. A test calls `require()`, which skips it if the server is missing. In CI it
fails instead. `python -m tests.redis_programs` prints what was found, and which tests are skipped.
"""

from __future__ import annotations

import functools
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple, NoReturn

import pytest

BUILD = Path(__file__).resolve().parents[1] / "build"
CONDA = "micromamba create -y -p build/{0} -c conda-forge {0}-server={1}"


class Installation(NamedTuple):
    """A server and its tools, which lie in one directory."""

    product: str
    """`redis` or `valkey`, with which the names of the programs begin."""
    version: tuple[int, ...]
    directory: Path

    def program(self, tool: str) -> str:
        """Return the path of a program. `tool` is `server`, `cli`, `benchmark` or `check-rdb`."""
        return str(self.directory / f"{self.product}-{tool}")

    def __str__(self) -> str:
        return f"{self.product.title()} {'.'.join(map(str, self.version))}"


class Wanted(NamedTuple):
    """A server that tests need."""

    product: str
    release: tuple[int, ...]
    """Leading numbers of the version. Other releases differ in their replies, so they do not count."""
    needed_for: str
    how_to_install: str

    def find(self) -> Installation | None:
        """Return the first installation of this release, or None."""
        fitting = (
            each for each in _installed(self.product) if each.version[: len(self.release)] == self.release
        )
        return next(fitting, None)

    def require(self) -> Installation:
        """Return the installation. If there is none, skip the test, or fail it in CI."""
        return self.find() or lacking(f"no {self} here ({self.how_to_install})")

    def __str__(self) -> str:
        return f"{self.product.title()} {'.'.join(map(str, self.release))}".strip()


REDIS = Wanted("redis", (8, 8), "comparisons of replies, events and settings", CONDA.format("redis", "8.8"))
VALKEY = Wanted("valkey", (9, 1), "migration, import and export with it", CONDA.format("valkey", "9.1"))
REDIS_7_0 = Wanted(
    "redis", (7, 0), "migration, import and export with it", "Debian 12: apt install redis-server"
)
ANY_REDIS = Wanted(
    "redis", (), "tests with redis-cli and redis-benchmark", "Debian: apt install redis-server redis-tools"
)


def lacking(what: str) -> NoReturn:
    """Skip the test and give the reason. In CI, fail it, because nothing may be missing there."""
    if os.environ.get("CI"):
        pytest.fail(what)
    pytest.skip(what)


@functools.cache
def _installed(product: str) -> tuple[Installation, ...]:
    return tuple(_search(product))


def _search(product: str) -> Iterator[Installation]:
    """Yield the installations in build/ and on the PATH. Valkey's `redis-server` is not a Redis."""
    directories = [BUILD / product / "bin", *map(Path, os.get_exec_path())]
    for directory in dict.fromkeys(each.resolve() for each in directories):
        server = directory / f"{product}-server"
        if not os.access(server, os.X_OK):
            continue
        said = subprocess.run([server, "--version"], capture_output=True, text=True, check=False).stdout
        if found := re.match(rf"{product.title()} server v=(\d+)\.(\d+)\.(\d+)", said):
            yield Installation(product, tuple(map(int, found.groups())), directory)


def main() -> None:
    for wanted in (REDIS, VALKEY, REDIS_7_0, ANY_REDIS):
        found = wanted.find()
        if found is None:
            print(f"! no {wanted} here, so these are skipped: {wanted.needed_for} ({wanted.how_to_install})")
        elif wanted.release:
            print(f"· {found} in {found.directory}")


if __name__ == "__main__":
    main()
