"""Version history: remembers across restarts which entries another version of IronKV may have applied.

Suppose that a leader of the old version acknowledges a write, and a bug makes that write fail in the new
version. Nodes of the new version then have equal data without the write. If they confirmed each other's data
(`comparison`), the write would be lost. A running node sees the version of its peers. But after a restart,
the old leader may be down or upgraded too, and a single server never has a peer.

So a node exits whenever a *foreign* entry fails. An entry becomes foreign in three ways:

- It was in the log when this version first started in the directory.
- It has arrived from a leader of another version. That leader may acknowledge the write and crash before any
  follower has applied it, so a follower stores this fact before it stores the leader's first entry.
- It has failed here while a peer ran another version.

If no version can apply the entry, the operator deletes `FOREIGN_FILE`. That is never automatic, because a
node cannot know that a third version would fail, too.
"""

import hashlib
import logging
import zlib
from pathlib import Path
from typing import Final

from ironkv import __version__
from ironkv.storage.directory import replacing
from ironkv.storage.flush import sync_directory

log = logging.getLogger(__name__)

VERSION_FILE: Final = "version"
"""File with the version whose entries the log has received since `FOREIGN_FILE` was last updated.

Without it, the whole log is foreign. Version 1.0.0rc2 does not write it.
"""
FOREIGN_FILE: Final = "other-version"
"""File with the index of the last foreign entry."""


def version_of(package: Path) -> str:
    """Return the version number with a digest of the code that applies entries, such as `1.0.0+3fa85f64`.

    Two builds from Git may have the same number, although only one of them has a bug.
    """
    digest = hashlib.sha256()
    for folder in ("state", "modules"):
        for file in sorted((package / folder).rglob("*.py")):
            digest.update(file.read_bytes())
    return f"{__version__}+{digest.hexdigest()[:8]}"


OWN_VERSION: Final = version_of(Path(__file__).parents[2])
BUILD: Final = zlib.crc32(OWN_VERSION.encode())
"""Checksum of `OWN_VERSION` for the hello, which strangers can read."""


class VersionHistory:
    """The foreign entries of one data directory."""

    def __init__(self, directory: Path, version: str, last_index: int, *, may_roll_back: bool) -> None:
        """Read the files, and update them if `version` is new here. `last_index` is the end of the log.

        With `may_roll_back`, the previous version may have run here since the files were written, and version
        1.0.0rc2 leaves no sign of that. So `version` counts as new, unless `FOREIGN_FILE` was deleted.
        """
        self._directory = directory
        stored = self._read(FOREIGN_FILE)
        self._last_foreign = int(stored) if stored.isdigit() else 0
        self._version = version
        self._is_all_foreign = self._read(VERSION_FILE) != version.encode() or (
            may_roll_back and bool(stored)
        )
        self.follow_own_version(last_index)

    def follow_other_version(self) -> None:
        """Count all entries as foreign, even those still to come, until `follow_own_version` is called."""
        if self._is_all_foreign:
            return
        self._is_all_foreign = True
        try:  # unlike a write, this also works on a full disk
            (self._directory / VERSION_FILE).unlink(missing_ok=True)
            sync_directory(self._directory)
        except OSError as error:
            log.warning("%s cannot be deleted: %s", self._directory / VERSION_FILE, error)

    def follow_own_version(self, last_index: int) -> None:
        """Record that the entries after `last_index` come from a leader of this version."""
        if self._is_all_foreign:
            self._is_all_foreign = False
            if self.mark_foreign(last_index):
                self._write(VERSION_FILE, self._version)

    def is_foreign(self, index: int) -> bool:
        """Return whether another version may have applied and acknowledged the entry at `index`."""
        return self._is_all_foreign or index <= self._last_foreign

    def mark_foreign(self, index: int) -> bool:
        """Count all entries up to `index` as foreign. Return whether that is stored on the disk."""
        if index <= self._last_foreign:
            return True
        self._last_foreign = index
        return self._write(FOREIGN_FILE, str(index))

    def _read(self, name: str) -> bytes:
        try:
            return (self._directory / name).read_bytes().strip()
        except FileNotFoundError:
            return b""

    def _write(self, name: str, text: str) -> bool:
        try:
            with replacing(self._directory / name) as out:
                out.write(text.encode() + b"\n")
        except OSError as error:  # a node with a full disk must still start, so that keys can be deleted
            log.warning("%s cannot be written: %s", self._directory / name, error)
            return False
        return True
