"""Writes the audit log as JSON lines, to two rotating files of limited size. Any thread may write.

A flood of records could push the important ones out of the files. Anybody can cause records of rejected
requests, even without a password, and applications may often run some audited commands, such as SCRIPT KILL.
So these two kinds of record are rate-limited, and the excess is only counted.
"""

import json
import logging
import os
import sys
import threading
from collections.abc import Hashable
from datetime import UTC, datetime
from typing import Final

from ironkv.errors import FatalError
from ironkv.system import clock

log = logging.getLogger(__name__)

STANDARD_OUTPUT: Final = "-"
BURST: Final = 100
RECORDS_PER_S: Final = 1.0
"""Rate limit for each kind of limited records."""


class AuditFile:
    """The file `path`, and `path.1` with older records. Both together hold at most `max_bytes`."""

    def __init__(self, path: str, max_bytes: int) -> None:
        """Create the file if it is missing. Raises FatalError."""
        self._path = path
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._credits: dict[Hashable, tuple[float, float]] = {}
        """Records that each kind may still write, and the time in seconds at which that was computed."""
        self._omitted = 0
        """Number of records that were not written, since the last line that said so."""
        self._is_failing = False
        try:
            self._append(b"")
        except OSError as error:
            raise FatalError(f"cannot open {path} (audit.file): {error.strerror}") from error

    def write(self, record: dict[str, object]) -> None:
        with self._lock:
            self._omitted += not self._written(record)

    def write_limited(self, kind: Hashable, record: dict[str, object]) -> None:
        """Write a record, or only count it if there are too many of its kind."""
        with self._lock:
            now_s = clock.boot_s()
            credit, credited_s = self._credits.get(kind, (BURST, now_s))
            credit = min(credit + RECORDS_PER_S * (now_s - credited_s), BURST)
            is_allowed = credit >= 1
            self._credits[kind] = credit - is_allowed, now_s
            self._omitted += not (is_allowed and self._written(record))

    def write_omitted(self) -> None:
        """Write the number of omitted records, if there are any."""
        with self._lock:
            full_s = clock.boot_s() - BURST / RECORDS_PER_S
            self._credits = {kind: each for kind, each in self._credits.items() if each[1] > full_s}
            if self._omitted and self._written({"omitted": self._omitted}):
                self._omitted = 0

    def _written(self, record: dict[str, object]) -> bool:
        now = datetime.fromtimestamp(clock.wall_s(), UTC).isoformat(timespec="milliseconds")
        try:
            self._append(json.dumps({"time": now, **record}).encode() + b"\n")
        except OSError as error:  # a full disk must not prevent the FLUSHALL that would free it
            if not self._is_failing:
                log.error(
                    "audit records are lost, because %s (audit.file) cannot be written: %s",
                    self._path,
                    error.strerror,
                )
            self._is_failing = True
        else:
            self._is_failing = False
        return not self._is_failing

    def _append(self, line: bytes) -> None:
        """Append a line. The file is opened each time, so that other programs may move it."""
        if self._path == STANDARD_OUTPUT:
            # Without a buffer: `sys.stdout` would keep a failed record, and fail the exit of the process.
            while line and sys.stdout is not None:
                line = line[os.write(sys.stdout.fileno(), line) :]
            return
        with open(self._path, "ab") as file:
            if not (file.seekable() and file.tell()) or file.tell() + len(line) <= self._max_bytes // 2:
                file.write(line)
                return
        os.replace(self._path, f"{self._path}.1")
        self._append(line)
