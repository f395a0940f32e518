"""Remembers through a restart that a job library uses this node.

After a restart of all nodes, the proxy sends the waiting writes of running jobs before the search has found a
queue. A full node must give these jobs room, but must keep Redis's limit if it has no queue.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ironkv.replication.disk.persistence import Persistence

FILE: Final = "job-queues"
"""Name of the file in the data directory. It holds 1 or 0, and is missing until a queue has been found."""


class LibraryMarker:
    """Whether the last table of queues that this node knew had a queue of a library."""

    def __init__(self, persistence: Persistence) -> None:
        self._persistence = persistence
        self._file = persistence.directory.path / FILE
        self.is_set = False
        with suppress(OSError):
            self.is_set = self._file.read_bytes() == b"1\n"

    def update(self, *, has_library: bool) -> None:
        if has_library != self.is_set:
            self.is_set = has_library
            self._persistence.write_file(self._file, b"%d\n" % has_library, lambda error: None)
