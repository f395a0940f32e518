"""Log formats: text for people, or JSON with one object per line for programs."""

from __future__ import annotations

import json
import logging
import sys
from datetime import UTC, datetime
from logging.handlers import WatchedFileHandler

TEXT = "%(asctime)s %(levelname)-7s %(name)s: %(message)s"


class JsonLines(logging.Formatter):
    """Formatter for JSON lines.

    A line is `{"time": …, "level": …, "logger": …, "message": …}`, plus `error` for a traceback.
    """

    def format(self, record: logging.LogRecord) -> str:
        line = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
        }
        if record.exc_info:
            line["error"] = self.formatException(record.exc_info)
        return json.dumps(line, ensure_ascii=False)


def begin(level: str, format_: str, file: str = "") -> None:
    """Configure logging, with the values of log.level, log.format and log.file. Raises OSError.

    Without a file, the log goes to standard error. A file is opened again after logrotate has moved it, and
    the reason why a node ends still goes to standard error, too.
    """
    handlers: list[logging.Handler] = [logging.StreamHandler(sys.stderr)]
    if file:
        handlers[0].setLevel(logging.CRITICAL)
        handlers.append(WatchedFileHandler(file, encoding="utf-8", errors="backslashreplace"))
    for handler in handlers:
        handler.setFormatter(JsonLines() if format_ == "json" else logging.Formatter(TEXT))
    logging.basicConfig(level=level.upper(), handlers=handlers)
