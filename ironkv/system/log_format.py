"""Log formats: text for people, or JSON with one object per line for programs."""

import json
import logging
import re
import sys
from datetime import UTC, datetime
from typing import Final

from ironkv.system.log_output import LogOutput

TEXT = "%(asctime)s %(levelname)-7s %(name)s: %(message)s"
_CONTROLS: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""Characters that end a line, command a terminal, or change the direction of the text."""


def _escaped(text: str) -> str:
    return _CONTROLS.sub(lambda found: ascii(found[0])[1:-1], text)


class TextLines(logging.Formatter):
    """Formatter for text, in which only the first line of a record begins in the first column.

    A message may contain the text of a client, such as a user name or an argument of `redis.log`. So control
    characters are escaped as in Python, and the lines of a traceback are indented.
    """

    def __init__(self) -> None:
        super().__init__(TEXT)

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802
        return _escaped(super().formatMessage(record))

    def format(self, record: logging.LogRecord) -> str:
        return "\n  ".join(map(_escaped, super().format(record).split("\n")))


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
        # JSON itself only escapes the control characters of ASCII.
        return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", json.dumps(line, ensure_ascii=False))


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
        handler.setFormatter(JsonLines() if format_ == "json" else TextLines())
    logging.basicConfig(level=level.upper(), handlers=handlers)
    return output
