"""Log output: writes log lines to a file or to standard error, and never raises.

Logging can fail for reasons that have nothing to do with the data. For example, the log's disk fills up, the
reader of its pipe exits, or logrotate creates the new file with the wrong owner. That often happens on all
machines at once, so it must not crash a node. The line is dropped and counted instead, and `log_status`
reports the failure to the metrics and to `ironkv doctor`.

As in Redis, a write can still block, for example on a pipe that nobody reads.
"""

import contextlib
import io
import logging
import os
import sys
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_APPEND: Final = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC


class LogStatus(NamedTuple):
    """State of this process's log."""

    lost_lines: int = 0
    """Number of lines that could not be written since the process started."""
    error: str = ""
    """Reason why the log cannot be written, such as `/var/log/ironkv.log: Permission denied`; else empty."""


class LogOutput(logging.Handler):
    """Handler that appends to the file `path`, or writes to standard error if `path` is empty."""

    def __init__(self, path: str = "") -> None:
        super().__init__()
        self._path = os.path.abspath(path) if path else ""
        self._descriptor: int | None = None
        """Descriptor of the file. It stays open, so that running out of descriptors can still be logged."""
        self._lost = 0
        self._unreported = 0
        """Number of lost lines that the log itself does not mention yet."""
        self._error = ""
        self._is_line_open = False
        """Whether a write has failed in the middle of a line, as happens when the disk fills up."""

    def open(self) -> int:
        """Return the descriptor to write to. A file is reopened if logrotate has moved it. Raises OSError."""
        if not self._path:
            return sys.stderr.fileno()
        if self._descriptor is not None:
            with contextlib.suppress(OSError):
                if os.path.samestat(os.stat(self._path), os.fstat(self._descriptor)):
                    return self._descriptor
            self._close_file()
        self._descriptor = os.open(self._path, _APPEND, 0o666)
        return self._descriptor

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self._report_loss()
            self._write(record)
        except OSError as error:
            self._note_failure(error)
            self._lost += 1
            self._unreported += 1
        except Exception:  # for example, the arguments do not fit the message
            self.handleError(record)

    def status(self) -> LogStatus:
        """Return the state of the log. Retry a failed log first, because a node may be quiet for days."""
        if self._error:
            self.acquire()
            try:
                self._report_loss()
            except OSError as error:
                self._note_failure(error)
            finally:
                self.release()
        return LogStatus(self._lost, self._error)

    def close(self) -> None:
        self._close_file()
        super().close()

    def _close_file(self) -> None:
        descriptor = self._descriptor
        self._descriptor = None
        if descriptor is not None:
            with contextlib.suppress(OSError):
                os.close(descriptor)

    def _note_failure(self, error: OSError) -> None:
        self._error = f"{self._path or 'standard error'}: {error.strerror or error}"

    def _report_loss(self) -> None:
        """Write a line about the lines that were lost, if there are any. Raises OSError."""
        if not self._error:
            return
        text = f"the log works again; lines lost: {self._unreported} (cause: {self._error})"
        self._write(logging.LogRecord(__name__, logging.WARNING, __file__, 0, text, None, None))
        self._unreported = 0
        self._error = ""

    def _write(self, record: logging.LogRecord) -> None:
        """Write one line without a buffer, so that no failed line is written later. Raises OSError."""
        data = f"{self.format(record)}\n".encode("utf-8", "backslashreplace")
        if self._is_line_open:
            data = b"\n" + data
        descriptor = self.open()
        while data:
            data = data[os.write(descriptor, data) :]
            self._is_line_open = bool(data)


def log_status() -> LogStatus:
    """Return the state of the log that `log_format.begin` has set up for this process."""
    for handler in logging.getLogger().handlers:
        if isinstance(handler, LogOutput):
            return handler.status()
    return LogStatus()


class _LossyFile(io.FileIO):
    """File that drops the data that it cannot write."""

    def write(self, data: ReadableBuffer, /) -> int:
        with contextlib.suppress(OSError):
            if written := super().write(data):  # None if a non-blocking pipe is full
                return written
        return memoryview(data).nbytes


def protect_standard_error() -> None:
    """Replace `sys.stderr` with a stream that drops its text, instead of raising, if a write fails.

    Otherwise, if standard error is redirected to a full disk, printing a progress line would abort a tool
    such as `ironkv backup`. Python would also exit with status 120, because it cannot flush the stream at
    exit.
    """
    original = sys.__stderr__
    if sys.stderr is None:  # the caller has closed it
        sys.stderr = open(os.devnull, "w")  # noqa: SIM115
    elif original is not None and sys.stderr is original:
        file = io.BufferedWriter(_LossyFile(original.fileno(), "w", closefd=False))
        sys.stderr = io.TextIOWrapper(file, original.encoding, "backslashreplace", line_buffering=True)
