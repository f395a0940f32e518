"""Log formats: text for people, or JSON with one object per line for programs."""

from __future__ import annotations

import json
import logging
import sys
from datetime import UTC, datetime

from ironkv.system.log_output import LogOutput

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


def begin(level: str, format_: str, file: str = "") -> LogOutput:
    """Set up logging from the settings `log.level`, `log.format` and `log.file`, and return the handler.

    If `file` is empty, the log goes to standard error. Otherwise it goes to the file, and critical messages,
    such as the reason why a node exits, go to standard error as well.

    The file is only opened when the first line is logged. To detect a bad path early, call `open` on the
    result.
    """
    output = LogOutput(file)
    handlers: list[logging.Handler] = [output]
    if file:
        last_words = logging.StreamHandler(sys.stderr)
        last_words.setLevel(logging.CRITICAL)
        handlers.append(last_words)
    for handler in handlers:
        handler.setFormatter(JsonLines() if format_ == "json" else logging.Formatter(TEXT))
    logging.basicConfig(level=level.upper(), handlers=handlers)
    return output
