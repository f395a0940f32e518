"""The files of a run: `events.jsonl` and `samples.jsonl`, with one JSON object on each line.

Each line is written at once, so a run that is killed can still be analysed and drawn.
"""

from __future__ import annotations

import json
import sys
import threading
import time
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
ATTACK: Final = "attack"
"""Kind of the event at the end of each attack, which is not printed either."""

FAULTS_BEGIN: Final = "the faults begin"
FAULTS_END: Final = "the faults end"
QUIET_END: Final = "the time without faults ends"
COMPLETE: Final = "all checks are done"


class Recorder:
    """Writer of the files. Any thread may use it."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.violations = 0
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
            if kind not in (DETAIL, ATTACK):
                print(f"{self.now_s:7.1f}  {kind}: {text[:1000]}", file=self._out, flush=True)

    def violation(self, text: str) -> None:
        self.event(VIOLATION, text)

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
