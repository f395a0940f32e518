"""A program that runs in the background, with a log and a pid file: a node or a proxy."""

import contextlib
import signal
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO

from ironkv.admin.local.processes import Process


class BackgroundProgram(ABC):
    """A process that runs in `directory`, where it also has its log file and its pid file.

    If `process_group` is given, the process joins that Unix process group, so that a test can kill all of its
    processes together. Otherwise the process gets its own session, and keeps running after the terminal
    closes.
    """

    def __init__(
        self, id_: str, directory: Path, environment: Mapping[str, str] | None, process_group: int | None
    ) -> None:
        self.id = id_
        self.directory = directory
        self.environment = environment
        self._process_group = process_group
        self.log_path = directory / f"ironkv_{id_}.log"
        self.pid_path = directory / f"ironkv_{id_}.pid"
        self._child: subprocess.Popen[bytes] | None = None
        self.last_status = 0
        """Exit status of the process that this object started last, once `process` has seen it exit."""

    @abstractmethod
    def _command_line(self) -> list[str]:
        """Return the words that start the program."""

    def process(self) -> Process | None:
        """Return the program's process; None if it does not run or was not started from this directory."""
        if self._child is not None and (status := self._child.poll()) is not None:
            self._child = None
            self.last_status = status
        return Process.load(self.pid_path)

    def start(self) -> Process:
        """Start the program. Return before it listens. Raises RuntimeError if it exits immediately."""
        with self.log_path.open("ab") as log:
            self._child = self._launch(self._command_line(), log)
        process = Process.seen(self._child.pid)
        if process is None:
            raise RuntimeError(f"{self.id} exited immediately\n{self.log_tail()}")
        process.save(self.pid_path)
        return process

    def _launch(self, words: Sequence[str], log: IO[bytes]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            words,
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            start_new_session=self._process_group is None,
            process_group=self._process_group,
        )

    def kill(self) -> None:
        """Kill the program with SIGKILL and wait until it has exited."""
        self.stop(signal.SIGKILL)

    def pause(self) -> None:
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    def terminate(self) -> None:
        """Send SIGTERM and return at once."""
        self._signal(signal.SIGTERM)

    def stop(self, first: signal.Signals = signal.SIGTERM, grace: float = 10.0) -> bool:
        """Stop the program with the signal `first`, and with SIGKILL after `grace` seconds.

        Returns False if the program did not run. Raises RuntimeError if it survives SIGKILL for 30 s.
        """
        process = self.process()
        if process is not None:
            process.send(first)
            if not process.wait_gone(grace):
                process.send(signal.SIGKILL)
                if not process.wait_gone(30):
                    raise RuntimeError(f"{self.id}: pid {process.pid} still runs 30 s after SIGKILL")
        if self._child is not None:
            self._child.wait()
            self._child = None
        self.pid_path.unlink(missing_ok=True)
        return process is not None

    def exit_status(self, timeout: float = 10.0) -> int:
        """Wait until a process that this object started exits by itself, and return its exit status."""
        if self._child is None:
            raise RuntimeError(f"{self.id} was not started here")
        return self._child.wait(timeout)

    def _signal(self, number: signal.Signals) -> None:
        process = self.process()
        if process is not None:
            process.send(number)

    def log_tail(self, lines: int = 20) -> str:
        with contextlib.suppress(OSError):
            return "\n".join(self.log_path.read_text(errors="replace").splitlines()[-lines:])
        return ""
