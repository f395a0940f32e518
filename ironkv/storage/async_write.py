"""Durable writes to a file that block neither the event loop nor a thread.

This uses Linux's asynchronous I/O (io_submit(2)) on a file that is opened with O_DIRECT and O_DSYNC. When the
data is on the disk, the kernel signals an eventfd, which the event loop watches. Writing in a thread instead
would cost five context switches, and compete with the event loop for the GIL
(design/raft-and-disks.md).

The system calls are made through ctypes, because libc has no wrappers for them. The library caio has
wrappers, but they cannot write from aligned memory, which O_DIRECT requires.
"""

import ctypes
import errno
import mmap
import os
import platform
import sys
from contextlib import ExitStack
from pathlib import Path
from struct import Struct
from typing import Final

_CALLS: Final = {("linux", "x86_64", 8): (206, 207, 208, 209), ("linux", "aarch64", 8): (0, 1, 4, 2)}
"""System call numbers of io_setup, io_destroy, io_getevents and io_submit.

The key is (operating system, architecture, pointer size). On any other platform, the same numbers would
invoke different system calls.
"""
_REQUEST: Final = Struct("<QIIHhIQQqQII")
"""struct iocb: data, key, rw_flags, opcode, reqprio, fildes, buf, nbytes, offset, reserved2, flags, resfd."""
_EVENT: Final = Struct("<QQqq")
"""struct io_event: data, request, result, second result."""
_PWRITE: Final = 1
_TIME: Final = Struct("<qq")
"""struct timespec: seconds, nanoseconds."""
WAIT_MS: Final = 2
"""Maximum time in ms that `has_ended` waits. A fast disk finishes a write well within it."""
_SIGNAL: Final = 1
"""IOCB_FLAG_RESFD: signal the eventfd."""


class AsyncWriter:
    """Writer of one preallocated file, one write at a time."""

    def __init__(self, path: Path, largest: int) -> None:
        """Open the file for writes of up to `largest` bytes. Raises OSError if the system cannot do them."""
        system = sys.platform, platform.machine(), ctypes.sizeof(ctypes.c_void_p)
        try:
            with ExitStack() as opened:
                setup, destroy, self._events, self._submit = _CALLS[system]
                self._call = ctypes.CDLL(None, use_errno=True).syscall
                self._call.restype = ctypes.c_long
                self.eventfd = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
                """File descriptor that becomes readable when the write has completed."""
                opened.callback(os.close, self.eventfd)
                self._fd = os.open(path, os.O_WRONLY | os.O_DIRECT | os.O_DSYNC)
                opened.callback(os.close, self._fd)
                self._context = ctypes.c_ulong()
                self._check(self._call(ctypes.c_long(setup), ctypes.c_long(1), ctypes.byref(self._context)))
                opened.callback(self._call, ctypes.c_long(destroy), self._context)
                self._opened = opened.pop_all()
        except (KeyError, AttributeError) as error:  # `os` has only what its build of Python has found
            raise OSError(f"no asynchronous writes on this system: {error!r}") from error
        self.buffer = mmap.mmap(-1, largest)
        """Aligned memory, from which the kernel takes the pages. The caller fills it before `start`."""
        self._address = ctypes.addressof(ctypes.c_char.from_buffer(self.buffer))
        self._request = ctypes.create_string_buffer(_REQUEST.size)
        self._event = ctypes.create_string_buffer(_EVENT.size)
        request = ctypes.pointer(ctypes.c_void_p(ctypes.addressof(self._request)))
        one = ctypes.c_long(1)
        self._submitting = ctypes.c_long(self._submit), self._context, one, request
        self._ending = ctypes.c_long(self._events), self._context, one, one, self._event, None
        now, soon = (ctypes.create_string_buffer(_TIME.pack(0, ms * 1_000_000)) for ms in (0, WAIT_MS))
        self._polling = (*self._ending[:-1], now)
        self._waiting = (*self._ending[:-1], soon)
        self._ended = False
        """Whether `_event` has the result of the write."""

    @staticmethod
    def _check(result: int) -> None:
        if result < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))

    def start(self, size: int, at: int) -> None:
        """Start to write the first `size` bytes of `buffer`, whole pages, at offset `at`. Raises OSError."""
        _REQUEST.pack_into(
            self._request, 0,
            0, 0, 0, _PWRITE, 0, self._fd, self._address, size, at, 0, _SIGNAL, self.eventfd,
        )  # fmt: skip
        if self._call(*self._submitting) < 0:
            self._check(-1)

    def has_ended(self, *, wait: bool) -> bool:
        """Return whether the write has completed. With `wait`, give it up to `WAIT_MS`."""
        has_ended: bool = self._call(*(self._waiting if wait else self._polling)) > 0
        self._ended = has_ended
        return has_ended

    def end(self) -> int:
        """Wait for the write to complete, and return the number of bytes that are durable. Raises OSError."""
        while not self._ended and self._call(*self._ending) < 0:
            if ctypes.get_errno() != errno.EINTR:
                self._check(-1)
        self._ended = False
        written: int = _EVENT.unpack(self._event)[2]
        if written < 0:
            raise OSError(-written, os.strerror(-written))
        return written

    def clear(self) -> None:
        """Make the eventfd unreadable. The kernel may signal it a moment after a write has completed."""
        try:  # `suppress` would cost three calls for each write
            os.eventfd_read(self.eventfd)
        except BlockingIOError:
            pass

    def close(self) -> None:
        """Release the file. No write may be in progress."""
        self._opened.close()
