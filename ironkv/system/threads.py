"""Raises an exception in another thread, as a signal handler can in the main thread."""

from __future__ import annotations

import ctypes
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Final

_interrupting: Final = threading.Lock()


def interrupt_thread(thread: int, must_end: Callable[[FrameType], bool], error: type[BaseException]) -> None:
    """Raise `error` in another thread if `must_end` returns True for the frame that this thread is running.

    Only the main thread gets signals. The other thread may move on before the exception arrives, so it must
    call `take_interruption` when it leaves the code that may be aborted.
    """
    with _interrupting:
        frame = sys._current_frames().get(thread)
        if frame is not None and must_end(frame):
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(error))


def take_interruption() -> None:
    """Raise the exception of an `interrupt_thread` that is on its way. None arrives after this call."""
    if _interrupting.locked():
        with _interrupting:
            pass
    _deliver()


def _deliver() -> None:
    """Do nothing. Python raises a pending exception of the thread when a function begins."""
