"""The programs outside of Python that tests use, and the one way to ask for them.

A test calls `require()` before it uses a program. If the program is missing, the test is skipped with the
command that installs it, so `tools/test` passes on a machine that has nothing but Python. `.ci/run` installs
all of them, and there a missing one fails the test. Only a POSIX shell, bash, tar and the core utilities are
taken for granted.

`python -m tests.programs` prints what is missing. `python -m tests.without_programs` runs the suite without
them.
"""

import functools
import os
import re
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

import pytest

ROOT: Final = Path(__file__).resolve().parents[1]
BUILD: Final = ROOT / "build"
"""Directory below which `.ci/run` installs programs from conda-forge, each in a folder of its own."""
HIDDEN: Final = "HIDDEN_PROGRAMS"
"""Environment variable with the names of executables that count as missing, separated by blanks."""
APT: Final = "Debian: apt install {}"
CONDA: Final = "micromamba create -y -p build/{} -c conda-forge {}"


class Requirement[T](ABC):
    """Something that tests need from the machine."""

    def __init__(self, title: str, executables: tuple[str, ...], how_to_install: str) -> None:
        self.title = title
        self.executables = executables
        """Names of the files without which it is missing."""
        self.how_to_install = how_to_install

    @abstractmethod
    def find(self) -> T | None:
        """Return it, or None if it is missing."""

    def require(self) -> T:
        """Return it. If it is missing, skip the test, or fail the test in CI."""
        return self.find() or _lacking(self.complaint)

    @property
    def complaint(self) -> str:
        """Sentence for the case that it is missing."""
        return f"no {self} here ({self.how_to_install})"

    def __str__(self) -> str:
        return self.title


class Program(Requirement[str]):
    """A program of any version, which is found as the path of its executable."""

    def __init__(self, name: str, how_to_install: str, *other_names: str) -> None:
        super().__init__(name, (name, *other_names), how_to_install)

    def find(self) -> str | None:
        return next((str(path) for name in self.executables for path in _paths_of(name, name)), None)


class NodeClients(Requirement[str]):
    """Node.js with the client libraries of `tests/clients/node`. It is found as the path of `node`."""

    OLDEST: Final = 26

    def find(self) -> str | None:
        if not (ROOT / "tests/clients/node/node_modules/.package-lock.json").exists():
            return None
        for path in _paths_of("node", "node"):
            if int(_version_line(path).removeprefix("v").partition(".")[0] or 0) >= self.OLDEST:
                return str(path)
        return None


class PythonClients(Requirement[str]):
    """The Python 3.14 of `tools/redisvl-env`, with the client libraries that have no release for 3.15.

    It is found as the path of its interpreter. It does not have IronKV.
    """

    def find(self) -> str | None:
        environment = BUILD / "redisvl"
        if not (environment / "installed.txt").exists():
            return None
        own = environment / "bin" / "python3.14"
        return str(own) if own in _paths_of(own.name, environment.name) else None


class Installation(NamedTuple):
    """A Redis or Valkey server and its tools, which lie in one directory."""

    product: str
    """`redis` or `valkey`, with which the names of the programs begin."""
    version: tuple[int, ...]
    directory: Path

    def program(self, tool: str) -> str:
        """Return the path of a program. `tool` is `server`, `cli`, `benchmark` or `check-rdb`."""
        return str(self.directory / f"{self.product}-{tool}")

    def __str__(self) -> str:
        return f"{self.product.title()} {'.'.join(map(str, self.version))}"


class Release(Requirement[Installation]):
    """A release of Redis or Valkey. Other releases differ in their replies, so they do not count."""

    def __init__(self, product: str, numbers: tuple[int, ...], how_to_install: str) -> None:
        """`numbers` are the leading numbers of the version, and are empty if any version will do."""
        title = f"{product.title()} {'.'.join(map(str, numbers))}".strip()
        tools = tuple(f"{product}-{tool}" for tool in ("server", "cli", "benchmark", "check-rdb"))
        super().__init__(title, tools, how_to_install)
        self.product = product
        self.release = numbers

    def find(self) -> Installation | None:
        for server in _paths_of(f"{self.product}-server", self.product):
            # Valkey also installs a `redis-server`, which is not a Redis.
            found = re.match(rf"{self.product.title()} server v=(\d+)\.(\d+)\.(\d+)", _version_line(server))
            if found is not None:
                version = tuple(map(int, found.groups()))
                if version[: len(self.release)] == self.release:
                    return Installation(self.product, version, server.parent)
        return None


REDIS: Final = Release("redis", (8, 8), CONDA.format("redis", "redis-server=8.8"))
"""The oracle of all comparisons of replies, events and settings."""
VALKEY: Final = Release("valkey", (9, 1), CONDA.format("valkey", "valkey-server=9.1"))
REDIS_7_0: Final = Release("redis", (7, 0), "Debian 12: apt install redis-server")
ANY_REDIS: Final = Release("redis", (), APT.format("redis-server redis-tools"))
"""For tests that only need some server, redis-cli or redis-benchmark."""
NODE: Final = NodeClients(
    "Node.js 26 with the client libraries", ("node",), "npm ci --ignore-scripts --prefix tests/clients/node"
)
REDISVL: Final = PythonClients("Python 3.14 with redisvl and LangGraph", ("python3.14",), "tools/redisvl-env")
GARAGE: Final = Program("garage", CONDA.format("garage", "garage=2.2"))
"""An S3 server."""
CHROMIUM: Final = Program("chromium", APT.format("chromium"), "chromium-browser", "google-chrome")
COMPILER: Final = Program("cc", APT.format("gcc libc6-dev"), "gcc")
GIT: Final = Program("git", APT.format("git"))
HAPROXY: Final = Program("haproxy", APT.format("haproxy"))
IP: Final = Program("ip", APT.format("iproute2"))
IPTABLES: Final = Program("iptables", APT.format("iptables"))
MERGERFS: Final = Program("mergerfs", APT.format("mergerfs"))
MKFS: Final = {
    "btrfs": Program("mkfs.btrfs", APT.format("btrfs-progs")),
    "xfs": Program("mkfs.xfs", APT.format("xfsprogs")),
}
MOUNT: Final = Program("mount", APT.format("mount"))
OPENSSL: Final = Program("openssl", APT.format("openssl"))
PGREP: Final = Program("pgrep", APT.format("procps"))
PROMETHEUS: Final = Program("prometheus", APT.format("prometheus"))
PROMTOOL: Final = Program("promtool", APT.format("prometheus"))
SETPRIV: Final = Program("setpriv", APT.format("util-linux"))
SIDEKIQ: Final = Program("sidekiq", APT.format("ruby-sidekiq"))
SYSTEMD_ANALYZE: Final = Program("systemd-analyze", APT.format("systemd"))
SYSTEMD_NSPAWN: Final = Program("systemd-nspawn", APT.format("systemd-container"))
TC: Final = Program("tc", APT.format("iproute2"))
UNSHARE: Final = Program("unshare", APT.format("util-linux"))

ALL: Final = tuple(each for each in dict(globals()).values() if isinstance(each, Requirement))


def _lacking(complaint: str) -> NoReturn:
    if os.environ.get("CI") and not os.environ.get(HIDDEN):
        pytest.fail(complaint)
    pytest.skip(complaint)


def _paths_of(executable: str, folder: str) -> Iterator[Path]:
    """Yield the files of this name in `build/folder/bin`, on the PATH, and where Debian keeps servers."""
    if executable in os.environ.get(HIDDEN, "").split():
        return
    for directory in (BUILD / folder / "bin", *map(Path, os.get_exec_path()), Path("/usr/sbin")):
        path = directory / executable
        if path.is_file() and os.access(path, os.X_OK):
            yield path


@functools.cache
def _version_line(path: Path) -> str:
    return subprocess.run([path, "--version"], capture_output=True, text=True, check=False).stdout


def main() -> None:
    for requirement in ALL:
        found = requirement.find()
        if found is None:
            print(f"! {requirement.complaint}: its tests are skipped")
        elif isinstance(requirement, Release) and requirement.release:
            print(f"· {found} in {found.directory}")


if __name__ == "__main__":
    main()
