"""The Python side of the protocol that `__init__` describes."""

import json
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

from tests.applications.catalog import settings_for
from tests.long_run.programs import SLOW_JOB_S, SLOW_JOBS

HAS_SLOW_JOBS = SLOW_JOBS in sys.argv

_lock = threading.Lock()
_output = os.fdopen(os.dup(1), "w")
os.dup2(2, 1)  # the libraries print banners


def _say(**message: Any) -> None:
    with _lock:
        print(json.dumps(message), file=_output, flush=True)


class _ErrorHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        _say(error=self.format(record))


def settings_of(library: str) -> dict[str, Any]:
    """Run the library's code in the guide with this program's URL, and return its names."""
    names: dict[str, Any] = {}
    exec(settings_for(library).replace("redis://127.0.0.1:6379/0", sys.argv[2]), {}, names)
    return names


def carry_out(payload: str) -> int:
    """Do the work of a job."""
    if HAS_SLOW_JOBS:
        time.sleep(SLOW_JOB_S)
    _say(done=payload)
    return len(payload)


def _end_with_input() -> None:
    os.read(0, 1)
    os._exit(1)


def main(work: Callable[[], None], *functions: Callable[..., None]) -> None:
    """Act as a worker of a queue, or as its producer, which has these functions."""
    logging.getLogger().addHandler(_ErrorHandler(logging.WARNING))
    if sys.argv[1] == "worker":
        threading.Thread(target=_end_with_input, daemon=True).start()
        try:
            work()
        except Exception:
            _say(error=traceback.format_exc())
        return
    by_name = {function.__name__: function for function in functions}
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        try:
            by_name[name](*arguments)
        except Exception:
            _say(failure=traceback.format_exc())
        else:
            _say(reply=None)
