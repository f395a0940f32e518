"""Data directory: used by one process at a time, and by one node of one cluster for its whole life.

The file `identity` says whose directory it is, and is written before anything else. The log is in `journal/`,
and the snapshots are in `snapshots/`. design/data-format.md lists all files.
"""

import fcntl
import json
import logging
import os
import secrets
import shlex
import stat
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, Final

from ironkv.errors import FatalError, check_format
from ironkv.raft.configuration import ALONE, Configuration, addresses_of
from ironkv.storage.advice import GUIDE
from ironkv.storage.disk_space import NETWORK, filesystem
from ironkv.storage.flush import flush, sync_directory, sync_own_name
from ironkv.system.file_status import exists

log = logging.getLogger(__name__)

FORMAT: Final = 3
"""Format version of the file `identity`, and of the small files that have no version of their own."""
MOVED: Final = "identity.moved-"
ARRIVING: Final = "identity.arriving-"
"""Names of the identity file in the old and the new directory of `ironkv compact --into`, plus a number."""
REFETCH_FILE: Final = "refetch"
AHEAD_FILE: Final = "ahead"


class DataDirectory:
    """A node's data directory, which is created if necessary, and locked until `close`.

    Raises FatalError if another process uses the directory, or if it belongs to another node or cluster.

    `first` is the cluster's initial membership, which applies until the log has a configuration. It is empty
    for a standalone server. It is stored when the directory is created. For an existing directory the
    argument is ignored, and `self.first` has the stored value.
    """

    def __init__(self, path: Path, node_id: str, cluster: str, first: Configuration = ALONE) -> None:
        self.path = path
        self.first = first
        kind = filesystem(path)
        if kind in NETWORK:
            raise FatalError(
                f"data directory {path} is on {kind}, a network file system, which cannot guarantee durable "
                "writes and locks. Use a local disk"
            )
        try:
            path.mkdir(parents=True, exist_ok=True)
            self._locks = locked(path, make=True)
        except BlockingIOError as error:
            raise FatalError(
                f"data directory {path} is in use by another process: choose another with --dir"
            ) from error
        except OSError as error:
            raise FatalError(
                f"data directory {path} cannot be created or locked: {error.strerror}. Check the path and "
                "its permissions, or choose another directory with --dir"
            ) from error
        try:
            self._identify(node_id, cluster)
            _refuse_if_ahead(path)
            _warn_if_readable(path)
        except BaseException:
            self.close()
            raise

    def _identify(self, node_id: str, cluster: str) -> None:
        file = self.path / "identity"
        mine = {"node": node_id, "cluster": cluster}
        self.incarnation = secrets.randbits(62)
        """Random ID of this directory. A new ID tells the other nodes that this node has lost its disk."""
        try:
            found = json.loads(file.read_bytes())
        except FileNotFoundError:
            refuse_if_moved(self.path)
            for part in ("journal", "snapshots"):
                if exists(self.path / part):
                    raise FatalError(
                        f"data directory {self.path} holds {part} but no identity file: the directory was "
                        "not fully created, or the file was deleted. Put the file `identity` back, or "
                        "repeat the interrupted restore, recovery or import with a new directory"
                    ) from None
            self._identity(node_id, cluster)
            return
        except ValueError as error:
            raise _damaged_identity(file, error) from error
        if not isinstance(found, dict):
            raise _damaged_identity(file, "it holds no JSON object")
        check_format(file, found.get("format"), FORMAT)
        for key, value in mine.items():
            if found.get(key) != value:
                raise FatalError(
                    f"data directory {self.path} belongs to {key} {found.get(key)!r}, but the settings name "
                    f"{key} {value!r}. Correct the settings, or choose another directory with --dir"
                )
        try:
            self.first = first_of(found)
        except FatalError as fault:
            raise _damaged_identity(file, fault) from fault
        # Without its journal, the node has forgotten its promises, so this is a new incarnation.
        if not exists(self.path / "journal" / "data.mdb"):
            self._identity(node_id, cluster)
        elif type(found.get("birth")) is int:
            self.incarnation = found["birth"]

    def renew(self, node_id: str, cluster: str) -> None:
        """Store a new `incarnation`, because the node has lost votes or log entries (`raft.voters`)."""
        self.incarnation = secrets.randbits(62)
        self._identity(node_id, cluster)

    def _identity(self, node_id: str, cluster: str) -> None:
        write_identity(self.path, node_id, cluster, self.first, self.incarnation)

    def refuse_starts(self, reason: str) -> None:
        """Keep a node from starting with this directory, which has writes that the other nodes lack."""
        file = self.path / AHEAD_FILE
        try:
            with replacing(file) as out:
                out.write(reason.encode() + b"\n")
        except OSError as error:
            log.error("%s cannot be written, so copy the directory before the next start: %s", file, error)

    def is_in_place(self) -> bool:
        """Return whether the directory and its main files still exist at their paths.

        If somebody deletes them, the process keeps writing to the open files without any error. Without this
        check, the node would go on acknowledging writes that disappear when it exits.
        """
        files = "identity", "journal/data.mdb", "snapshots/data.mdb"
        try:
            is_same = os.path.samestat(os.fstat(self._locks[0]), self.path.stat())
            return is_same and all(exists(self.path / file) for file in files)
        except OSError:
            return False

    def close(self) -> None:
        """Unlock the directory for other processes."""
        release(self._locks)


def _damaged_identity(file: Path, reason: Exception | str) -> FatalError:
    return FatalError(
        f"{file} cannot be read: {reason}. The file says to which node and cluster the data directory "
        f"belongs. If it was edited, undo the change. Otherwise keep the directory, and see {GUIDE}"
    )


def refuse_if_moved(path: Path) -> None:
    """Raise FatalError if `ironkv compact --into` is the reason why a directory has no identity file."""
    again = "If that command was interrupted, run it again"
    if any(path.glob(f"{MOVED}*")):
        raise FatalError(
            f"data directory {path} was moved by `ironkv compact --into`: use the new one. {again}"
        )
    if any(path.glob(f"{ARRIVING}*")):
        raise FatalError(f"`ironkv compact --into {path}` has not finished. {again}")


def _refuse_if_ahead(path: Path) -> None:
    file = path / AHEAD_FILE
    if exists(file):
        raise FatalError(
            f"{file.read_text(errors='replace').strip()}. The node does not start while {file} exists"
        )


def _warn_if_readable(path: Path) -> None:
    """Log a warning if other users can read the data."""
    files = [path / part / "data.mdb" for part in ("journal", "snapshots")]
    readable = any(exists(file) and file.stat().st_mode & stat.S_IROTH for file in files)
    if readable and path.stat().st_mode & stat.S_IXOTH:
        log.warning(
            "data directory %s can be read by every user of this machine: run `chmod -R go-rwx %s`",
            path,
            shlex.quote(str(path.absolute())),
        )


def locked(path: Path, *, make: bool) -> list[int]:
    """Lock a data directory against other processes, and return the file descriptors to pass to `release`.

    Raises BlockingIOError if the directory is in use, and OSError for other failures. Both the directory
    itself and its file LOCK are locked, and `make` creates that file if it is missing. Locking only the file
    would not be enough, because somebody may delete it, and a copy of the directory may not have it.
    """
    locks: list[int] = []
    try:
        locks.append(_locked(path, os.O_RDONLY | os.O_DIRECTORY))
        if make or exists(path / "LOCK"):
            locks.append(_locked(path / "LOCK", os.O_RDWR | os.O_CREAT if make else os.O_RDONLY))
    except OSError:
        release(locks)
        raise
    return locks


def _locked(path: Path, flags: int) -> int:
    handle = os.open(path, flags | os.O_CLOEXEC, 0o644)
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(handle)
        raise
    return handle


def release(locks: list[int]) -> None:
    """Release the locks that `locked` returned."""
    for handle in locks:
        os.close(handle)


def write_identity(path: Path, node: str, cluster: str, first: Configuration, incarnation: int) -> None:
    """Write the identity file durably. Raises OSError."""
    whole = {
        "format": FORMAT,
        "node": node,
        "cluster": cluster,
        "members": sorted(first.voters),
        "birth": incarnation,
    }
    if first.addresses:
        whole["addresses"] = {name: list(where) for name, where in first.addresses}
    with replacing(path / "identity") as out:
        out.write(json.dumps(whole).encode() + b"\n")
    sync_own_name(path)


def first_of(identity: Mapping[str, Any]) -> Configuration:
    """Return the cluster's initial members from the parsed identity file. Raises FatalError if invalid."""
    members = identity.get("members")
    if type(members) is not list or not all(type(member) is str for member in members):
        raise FatalError("it does not name the members")
    return Configuration(frozenset(members), addresses=addresses_of(identity.get("addresses", {})))


@contextmanager
def replacing(file: Path) -> Iterator[BinaryIO]:
    """Write a new file that atomically replaces `file`.

    The new file is written next to it, fsynced and renamed. After a crash or an error, the old file is
    unchanged, or there is none. Only the owner can read the new file.

    The temporary name is one that no other file has, such as `users.acl.k3x9_a1f.new`. With a fixed name, two
    processes would write into one file, and an operator's own `users.acl.new` would be lost.
    """
    handle, name = tempfile.mkstemp(".new", f"{file.name}.", file.parent)
    beside = Path(name)
    try:
        with open(handle, "wb") as out:
            yield out
            out.flush()
            flush(out.fileno())
        beside.rename(file)
    except BaseException:
        beside.unlink(missing_ok=True)
        raise
    sync_directory(file.absolute().parent)
