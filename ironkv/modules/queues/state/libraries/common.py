"""Limits and parsers that the libraries share."""

import re
from contextlib import suppress
from datetime import datetime
from typing import Final

from ironkv.modules.queues.state.view import EDGE_BYTES

WORKERS_MAX: Final = 200
"""Maximum workers or running jobs that one sample examines. With more, their number is not shown."""
ALIVE_MS: Final = 60_000
"""Age of a worker's heartbeat up to which the worker counts as alive."""
ONE_OFF: Final = re.compile(rb"[0-9a-f]{8}-[0-9a-f]{4}-|[0-9a-f]{16}|pidbox|celeryev", re.IGNORECASE)
"""Matches the names of queues for one reply or one process."""


def as_number(text: bytes | None) -> float | None:
    return float(text) if text and re.fullmatch(rb"\d{1,15}(\.\d{1,12})?", text) else None


def json_number(name: bytes, job: bytes) -> float | None:
    """Return a field that the library has put behind the arguments of a job."""
    _, found, rest = job[-EDGE_BYTES:].rpartition(b'"%b":' % name)
    return as_number(re.split(rb"[,}]", rest)[0]) if found else None


def iso_ms(text: bytes | None) -> float | None:
    with suppress(ValueError, OverflowError):
        if text and text.endswith(b"Z"):
            return datetime.fromisoformat(text.decode()).timestamp() * 1000
    return None
