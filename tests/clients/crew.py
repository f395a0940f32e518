"""Client programs that run in parallel, each with a time limit. Their child processes end with them."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

SIDE_BY_SIDE = 3
LIMIT_S = 180
_SHOWN = 6_000


class Crew:
    """A queue of programs, of which a few run at a time, and their outcomes."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._pool = ThreadPoolExecutor(SIDE_BY_SIDE)
        self._outcomes: dict[str, Future[str]] = {}

    def send(self, name: str, command: Sequence[str]) -> None:
        """Queue a program."""
        self._outcomes[name] = self._pool.submit(run, command, self._directory)

    def outcome(self, name: str) -> str:
        """Return the program's output. If it failed, raise AssertionError with the output."""
        return self._outcomes[name].result()

    def close(self) -> None:
        self._pool.shutdown(cancel_futures=True)


def run(command: Sequence[str], directory: Path, stdin: bytes = b"", limit_s: float = LIMIT_S) -> str:
    """Run a program, end its workers and return its output. If it fails, raise AssertionError with that."""
    process = subprocess.Popen(
        command,
        cwd=directory,
        env=surroundings(),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    )
    try:
        printed, _ = process.communicate(stdin, limit_s)
    except subprocess.TimeoutExpired:
        _end(process)
        printed, _ = process.communicate()
        raise AssertionError(f"not done within {limit_s:g} s: {command}\n{_tail(printed)}") from None
    finally:
        _end(process)
    assert process.returncode == 0, f"exit status {process.returncode}: {command}\n{_tail(printed)}"
    return printed.decode(errors="replace")


def _end(process: subprocess.Popen[bytes]) -> None:
    """Kill the program and its remaining child processes, which share its session."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


def _tail(printed: bytes) -> str:
    return printed[-_SHOWN:].decode(errors="replace")


def surroundings() -> Mapping[str, str]:
    """Return the environment without settings of the user or of a nearby Django project."""
    foreign = ("IRONKV_", "DJANGO_", "CELERY_", "RQ_", "REDISCLI_", "NODE_OPTIONS")
    return {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
