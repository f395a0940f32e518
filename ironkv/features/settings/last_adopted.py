"""Records which of this node's settings the cluster has last adopted, to tell an edit from a stale file.

Suppose that the cluster has replaced the users A by B, and a node starts with A. If that node has had B
before, the operator takes the edit back. If it has had A all along, it has only missed the edit, and A may
have a leaked password. Only the node can know which is the case, so it keeps digests in a file.
"""

import logging
from collections.abc import Iterable
from pathlib import Path

from ironkv.storage.directory import replacing

log = logging.getLogger(__name__)


class LastAdopted:
    """The file with the digests. Without it, the node counts as one whose settings nobody has edited."""

    def __init__(self, file: Path) -> None:
        self._file = file
        try:
            self.digests = sorted(map(bytes.fromhex, self._file.read_text().split()))
        except OSError, ValueError:
            self.digests = []

    def record(self, adopted: Iterable[bytes]) -> None:
        """Store these digests. A failure is only logged, so that a node runs on a full disk."""
        digests = sorted(adopted)
        if digests == self.digests:
            return
        self.digests = digests
        try:
            with replacing(self._file) as out:
                out.writelines(each.hex().encode() + b"\n" for each in digests)
        except OSError as error:
            log.warning("%s cannot be written: %s", self._file, error)
