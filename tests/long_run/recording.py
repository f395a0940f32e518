"""The files of a run: `events.jsonl` and `samples.jsonl`, with one JSON object on each line.

Each line is written at once, so a run that is killed can still be analysed and drawn.
"""

import contextlib
import json
import math
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from ironkv.system import clock

EVENTS: Final = "events.jsonl"
SAMPLES: Final = "samples.jsonl"

STAGE: Final = "stage"
FAULT: Final = "fault"
MOVE: Final = "move"
NOTE: Final = "note"
VIOLATION: Final = "violation"
DETAIL: Final = "detail"
"""Kind of the events that are not printed, such as the errors that clients may get."""

MONTH_BEGINS: Final = "the ordinary month begins"
FAULTS_BEGIN: Final = "the outages begin"
FAULTS_END: Final = "the outages end"
COMPLETE: Final = "all checks are done"


class Recorder:
    """Writer of the files. Any thread may use it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.violations = 0
        self.is_strict = False
        """Whether an error of a client is a violation."""
        self.script_ends_at = -math.inf
        """Monotonic time at which the last `long_script` has ended; infinite while one runs."""
        self.backlogs: dict[str, float] = {}
        """Queues with a backlog, by their names in the doctor's findings.

        The value is the monotonic time since which no worker has run, and infinite while the workers run.
        """
        self._forbidden_errors: Counter[str] = Counter()
        (directory / SAMPLES).touch()
        self._began = clock.boot_s()
        self._lock = threading.Lock()
        self._out = sys.stdout  # a command line that runs in this process redirects `sys.stdout` meanwhile

    @property
    def now_s(self) -> float:
        """Seconds since the start of the run."""
        return clock.boot_s() - self._began

    def event(self, kind: str, text: str, **more: Any) -> None:
        with self._lock:
            self.violations += kind == VIOLATION
            self._append(EVENTS, {"kind": kind, "text": text, **more})
            if kind != DETAIL:
                print(f"{self.now_s:7.1f}  {kind}: {text[:1000]}", file=self._out, flush=True)

    def violation(self, text: str) -> None:
        self.event(VIOLATION, text)

    @contextlib.contextmanager
    def strict(self) -> Iterator[None]:
        """Allow no error during the block."""
        self.is_strict = True
        try:
            yield
        finally:
            self.is_strict = False

    @contextlib.contextmanager
    def long_script(self) -> Iterator[None]:
        """Record that the block runs a script which makes all other clients wait."""
        self.script_ends_at = math.inf
        try:
            yield
        finally:
            self.script_ends_at = clock.boot_s()

    def error(self, client: str, text: str) -> None:
        """Record an error that a client has got. Of its forbidden ones, only the first five are printed."""
        kind = DETAIL
        if self.is_strict:
            self._forbidden_errors[client] += 1
            if self._forbidden_errors[client] <= 5:
                kind = VIOLATION
        last_line = text.strip().rpartition("\n")[2]
        self.event(kind, f"{client} has got an error: {last_line}", error=text, is_strict=self.is_strict)

    def sample(self, **measurements: Any) -> None:
        with self._lock:
            self._append(SAMPLES, measurements)

    def _append(self, name: str, fields: dict[str, Any]) -> None:
        # The logs of the nodes have the time of day.
        line = json.dumps({"at": round(self.now_s, 2), "clock": time.strftime("%H:%M:%S"), **fields})
        with (self.directory / name).open("a") as file:
            print(line, file=file)


class Recording(NamedTuple):
    """The files of a run, as they are read. `at` is in seconds since its start."""

    events: list[dict[str, Any]]
    samples: list[dict[str, Any]]

    @classmethod
    def read(cls, directory: Path) -> Recording:
        events = (directory / EVENTS).read_text().splitlines()
        samples = (directory / SAMPLES).read_text().splitlines()
        return cls([*map(json.loads, events)], [*map(json.loads, samples)])

    def of_kind(self, kind: str) -> list[dict[str, Any]]:
        return [event for event in self.events if event["kind"] == kind]

    def has_reached(self, stage: str) -> bool:
        return any(event["text"] == stage for event in self.of_kind(STAGE))

    def time_of(self, stage: str) -> float:
        """Return the time of a stage, or that of the last sample if the run has not come so far."""
        times = (event["at"] for event in self.of_kind(STAGE) if event["text"] == stage)
        return next(times, self.samples[-1]["at"])
