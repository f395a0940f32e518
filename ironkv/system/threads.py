"""Raises an exception in another thread, as a signal handler can in the main thread."""

import ctypes
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Final

_interrupting: Final = threading.Lock()


def interrupt_thread(thread: int, must_end: Callable[[FrameType], bool], error: type[BaseException]) -> None:
    """Abort the work of another thread by raising `error` in it, if `must_end` returns True.

    `thread` is the thread's identifier, and `must_end` gets the stack frame that the thread is running. A
    signal cannot do this job, because only the main thread handles signals.

    The exception arrives asynchronously, possibly after the thread has left that frame. So the thread must
    call `take_interruption` at the end of the code that may be aborted.
    """
    with _interrupting:
        frame = sys._current_frames().get(thread)
        if frame is not None and must_end(frame):
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), ctypes.py_object(error))


def take_interruption() -> None:
    """Raise now any exception that `interrupt_thread` has sent to this thread. None arrives later."""
    if _interrupting.locked():
        with _interrupting:
            pass
    _deliver()


def _deliver() -> None:
    """Do nothing. Python raises a pending exception of the thread when a function begins."""
