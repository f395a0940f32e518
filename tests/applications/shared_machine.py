"""A machine with little memory that several nodes share, as they do in Docker Compose on a laptop.

A control group would not do, because a node finds the limit of its group and adapts to it. Instead, each node
runs in a mount namespace whose /proc/meminfo is a plain file. A thread keeps that file up to date.
"""

import contextlib
import os
import re
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ironkv.admin.local.processes import Process
from ironkv.testing import Node

INTERVAL_S: Final = 0.02
_RESIDENT_KB: Final = re.compile(r"^RssAnon:\s+(\d+) kB", re.MULTILINE)


class SharedMachine:
    """Reports `size_mb` minus the resident memory of `nodes` as the available memory. Needs root."""

    def __init__(self, file: Path, size_mb: int, nodes: Sequence[Node]) -> None:
        self.inside: tuple[str, ...] = (
            "unshare", "--mount", "sh", "-c", 'mount --bind "$0" /proc/meminfo && exec "$@"', str(file),
        )  # fmt: skip
        """The words that run a command on this machine."""
        self.was_exhausted = False
        """Whether the nodes have ever taken all memory, so that a real kernel would have killed one."""
        self._size_kb = size_mb << 10
        self._nodes = nodes
        self._file = os.open(file, os.O_WRONLY | os.O_CREAT)
        self._closed = threading.Event()
        self._update()
        self._thread = threading.Thread(target=self._keep_updating)
        self._thread.start()

    def _keep_updating(self) -> None:
        while not self._closed.wait(INTERVAL_S):
            self._update()

    def _update(self) -> None:
        free_kb = max(self._size_kb - sum(map(_resident_kb, self._nodes)), 0)
        self.was_exhausted |= not free_kb
        sizes = {"MemTotal": self._size_kb, "MemFree": free_kb, "MemAvailable": free_kb}
        # The length never changes, so a node never reads a truncated file.
        os.pwrite(self._file, "".join(f"{name}: {kb:12} kB\n" for name, kb in sizes.items()).encode(), 0)

    def close(self) -> None:
        self._closed.set()
        self._thread.join()
        os.close(self._file)


def _resident_kb(node: Node) -> int:
    with contextlib.suppress(OSError):
        process = Process.load(node.pid_path)
        if process and (found := _RESIDENT_KB.search(Path(f"/proc/{process.pid}/status").read_text())):
            return int(found[1])
    return 0
