"""A process with a real client library. `programs` describes the protocol."""

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final

from tests.long_run import programs
from tests.long_run.clients import LIMIT_S, InDoubt, start_thread
from tests.long_run.recording import Recorder
from tests.programs import NODE, ROOT

MODULES: Final = ROOT / "tests/clients/node/node_modules"
_RQ_STOPS: Final = "pubsub thread exiting"
"""What an RQ worker may log when it stops, because it closes a socket on which its own thread still waits."""


class LibraryProcess:
    """One running program. Its errors go to the recorder, and a thread of its own calls the two callbacks."""

    def __init__(
        self,
        file: str,
        role: str,
        url: str,
        recorder: Recorder,
        on_done: Callable[[str], None] = lambda payload: None,
        on_error: Callable[[str], None] = lambda text: None,
        options: Sequence[str] = (),
    ) -> None:
        path = Path(programs.__file__).with_name(file)
        self.name = f"the {role} of {path.stem}"
        self._is_closing = False
        self._recorder = recorder
        self._on_done = on_done
        self._on_error = on_error
        self._answers: SimpleQueue[dict[str, Any]] = SimpleQueue()
        command = [NODE.require(), str(path)]
        if path.suffix == ".py":
            command = [sys.executable, "-m", f"{programs.__name__}.{path.stem}"]
        with (recorder.directory / f"{path.stem}.stderr").open("a") as log:
            self._process = subprocess.Popen(
                [*command, role, url, *options],
                cwd=ROOT,
                env={**os.environ, "NODE_PATH": str(MODULES)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        self._reader = start_thread(self.name, self._read, recorder)

    @property
    def has_ended(self) -> bool:
        return not self._reader.is_alive()

    def _read(self) -> None:
        for message in map(json.loads, self._process.stdout):
            if "done" in message:
                self._on_done(message["done"])
            elif "error" in message:
                if self._is_closing and _RQ_STOPS in message["error"]:
                    continue
                self._recorder.error(self.name, message["error"])
                self._on_error(message["error"])
            else:
                self._answers.put(message)
        self._answers.put({"failure": "the process has ended"})

    def call(self, function: str, *arguments: Any, limit_s: float = LIMIT_S) -> Any:
        """Return the result of a function of the program. Raises InDoubt with the library's error."""
        print(json.dumps([function, *arguments]), file=self._process.stdin, flush=True)
        answer = self._answers.get(timeout=limit_s)
        if "failure" in answer:
            raise InDoubt(answer["failure"])
        return answer["reply"]

    def close(self) -> None:
        """Stop the program with SIGTERM, which lets a worker finish its jobs."""
        self._is_closing = True
        with contextlib.suppress(BrokenPipeError), self._process as process:
            process.terminate()
            self._reader.join(60)
            process.kill()
            self._reader.join()
