"""The products of docs/clients.md: their installation, their settings, and work under kills."""

import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ironkv.testing import Cluster, surroundings, wait_for
from tests.applications.catalog import OWN, PROGRAMS, ROOT
from tests.programs import Program
from tests.support import leader_loss

PAGE: Final = ROOT / "docs" / "clients.md"
MICROMAMBA: Final = Program("micromamba", "https://mamba.readthedocs.io")
PATIENCE_S: Final = 180.0

Job = Callable[[int], None]
"""Does the piece of work with this number, and raises if the result is wrong."""


class Product:
    """A product in the version and with the settings that its section of the page gives."""

    def __init__(self, name: str, cluster: Cluster, directory: Path) -> None:
        section = re.search(
            rf"^### {name}\n\n{name} ([\d.]+) .*?^```\w+\n(.*?)^```",
            PAGE.read_text(),
            re.MULTILINE | re.DOTALL,
        )
        assert section is not None, f"{PAGE.name} lacks the version or the settings of {name}"
        self.settings = section[2].replace(":6379", f":{cluster.proxy().port}")
        self._name = name.lower()
        self._version = section[1]
        self._prefix = OWN / f"{self._name}-{self._version}"
        self._cluster = cluster
        self._directory = directory
        self._log_path = directory / f"{self._name}.log"

    def install_from_conda_forge(self) -> None:
        """Install the product unless it is there. Skips the test if that needs the missing micromamba."""
        if not self._is_installed():
            create = [MICROMAMBA.require(), "create", "--yes", "--quiet", "--prefix", str(self._prefix)]
            self._install([*create, "-c", "conda-forge", f"{self._name}={self._version}"])

    def install_from_pypi(self) -> None:
        """Install the product with its extra for Redis in a virtual environment, unless it is there."""
        if not self._is_installed():
            pip = [str(self._prefix / "bin" / "pip"), "install", "--quiet", "--no-compile"]
            self._install(
                [sys.executable, "-m", "venv", str(self._prefix)],
                [*pip, f"{self._name}[redis]=={self._version}.*"],
            )

    def _is_installed(self) -> bool:
        return (self._prefix / "installed").exists()

    def _install(self, *commands: list[str]) -> None:
        shutil.rmtree(self._prefix, ignore_errors=True)  # the remains of an interrupted installation
        for command in commands:
            subprocess.run(command, check=True)
        (self._prefix / "installed").touch()

    @contextmanager
    def jobs_of(self, program: str, environment: Mapping[str, str] = {}) -> Iterator[Job]:
        """Run a Python program of `programs/`, and yield a function that lets it do one job."""
        with self.running(
            "python", str(PROGRAMS / program), environment=environment, has_pipe=True
        ) as process:

            def job(number: int) -> None:
                assert process.stdout is not None
                print(number, file=process.stdin, flush=True)
                assert f"{number}\n" in process.stdout, f"{program} has ended"

            yield job

    @contextmanager
    def running(
        self, *words: str, environment: Mapping[str, str] = {}, has_pipe: bool = False
    ) -> Iterator[subprocess.Popen[str]]:
        """Run a program of the installation in the test's directory. Its output goes to the log or a pipe."""
        variables = surroundings() | {"HOME": str(self._directory), **environment}
        variables["PATH"] = f"{self._prefix / 'bin'}:{variables['PATH']}"
        with (
            self._log_path.open("a") as log,
            subprocess.Popen(
                words, cwd=self._directory, env=variables, text=True,
                stdin=subprocess.PIPE, stdout=subprocess.PIPE if has_pipe else log, stderr=log,
            ) as process,
        ):  # fmt: skip
            try:
                yield process
            finally:
                process.kill()

    def log(self) -> str:
        """Return what the product's processes have printed."""
        return self._log_path.read_text() if self._log_path.exists() else ""

    def work_under_kills(self, job: Job) -> int:
        """Do one job after the other while the leader is killed several times, and return their number."""
        done = 0
        over = threading.Event()

        def work() -> None:
            nonlocal done
            while not over.is_set():
                job(done)
                done += 1

        def wait_for_a_whole_job() -> None:
            wanted = done + 2  # the first one has already begun
            wait_for(lambda: done >= wanted or worker.done(), "two more jobs", PATIENCE_S)
            if worker.done():
                worker.result()

        threads = ThreadPoolExecutor(1)
        worker = threads.submit(work)
        try:
            wait_for_a_whole_job()
            for way in (*leader_loss.WAYS, leader_loss.KILL):
                leader_loss.depose(self._cluster.wait_for_leader(), way)
                wait_for_a_whole_job()
                self._cluster.start()
        finally:
            over.set()
            threads.shutdown(wait=False)  # a job that hangs ends with the product's processes
        worker.result(PATIENCE_S)
        return done
