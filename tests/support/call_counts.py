"""A count of the package's function calls during some work."""

import sys
from collections.abc import Callable
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

import ironkv

PACKAGE = str(Path(ironkv.__file__).parent)


def calls_in(work: Callable[[], object]) -> int:
    """Return the number of IronKV's function calls in `work`."""
    count = 0
    known: dict[CodeType, bool] = {}

    def notice(frame: FrameType, event: str, _: Any) -> None:
        nonlocal count
        if event == "call":
            code = frame.f_code
            if code not in known:
                known[code] = code.co_filename.startswith(PACKAGE)
            count += known[code]

    sys.setprofile(notice)
    try:
        work()
    finally:
        sys.setprofile(None)
    return count
