"""Power cuts: makes what one may leave of a directory, from a record of all changes to it (`recorder.c`).

Only what POSIX promises survives for sure. Written bytes survive once their file was synced, or if it was
opened for synchronous writes. A name survives once its directory was synced. Any other write may survive
whole, in sectors, or not at all, in any order. Each directory keeps its other changes up to some moment.
"""

import os
import random
import struct
import subprocess
import sys
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from tests.programs import COMPILER

PROJECT: Final = Path(__file__).resolve().parents[3]
SECTOR: Final = 512
_HEAD: Final = struct.Struct("=ciqI")

type Tree = dict[str, bytes | None]
"""Contents of a directory by relative path. The value is None for a directory."""


class Step(NamedTuple):
    """One recorded call of a process."""

    kind: str
    """O open, C close, W write, A asynchronous write, T truncate, S sync, F flush of the drive's cache,
    R rename, L link, U unlink, M mkdir, D rmdir"""
    fd: int
    number: int
    content: bytes


def compiled(folder: Path) -> Path:
    """Compile the recorder and return the library to preload."""
    library = folder / "recorder.so"
    source = Path(__file__).with_name("recorder.c")
    subprocess.run([COMPILER.require(), "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl"], check=True)
    return library


def recording(recorder: Path, root: Path, log: Path) -> dict[str, str]:
    """Return the variables of the environment with which a process records its changes below `root`."""
    return {"LD_PRELOAD": str(recorder), "LOSSY_ROOT": str(root), "LOSSY_LOG": str(log)}


def record(recorder: Path, root: Path, log: Path, *arguments: object) -> list[Step]:
    """Run Python with these arguments, and return its changes below `root`."""
    environment = {**os.environ, **recording(recorder, root, log), "PYTHONPATH": str(PROJECT)}
    words = [sys.executable, *map(str, arguments)]
    done = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return list(recorded(log))


def recorded(log: Path) -> Iterator[Step]:
    """Yield the record's steps in order."""
    data = log.read_bytes()
    at = 0
    while at + _HEAD.size <= len(data):  # a process that still runs may be writing the last step
        kind, fd, number, length = _HEAD.unpack_from(data, at)
        at += _HEAD.size
        yield Step(kind.decode(), fd, number, data[at : at + length])
        at += length


def read_tree(root: Path) -> Tree:
    paths = sorted(root.rglob("*"))
    return {str(path.relative_to(root)): None if path.is_dir() else path.read_bytes() for path in paths}


def write_tree(tree: Tree, into: Path) -> None:
    into.mkdir(parents=True)
    for name, content in tree.items():
        if content is None:
            (into / name).mkdir()
        else:
            (into / name).write_bytes(content)


@dataclass(slots=True)
class File:
    """File: its synced bytes, and the writes that are not synced yet."""

    synced: bytearray = field(default_factory=bytearray)
    pending: list[tuple[int, bytes]] = field(default_factory=list)
    """(offset, bytes); (length, b"") for a truncation."""
    length: int = 0
    """Length of the file as the process sees it, in bytes."""

    def sync(self) -> None:
        for at, content in self.pending:
            _write(self.synced, at, content)
        self.pending.clear()

    def after_a_cut(self, chance: random.Random, keep: float) -> bytes:
        left = bytearray(self.synced)
        for at, content in self.pending:
            if not content:
                if chance.random() < keep:
                    _write(left, at, content)
            elif chance.random() < keep:
                _write(left, at, content)
            elif chance.random() < keep:
                for low in range(0, len(content), SECTOR):
                    if chance.random() < keep:
                        _write(left, at + low, content[low : low + SECTOR])
        return bytes(left)


def _write(data: bytearray, at: int, content: bytes) -> None:
    if not content:
        del data[at:]
        data.extend(bytes(at - len(data)))
        return
    if len(data) < at:
        data.extend(bytes(at - len(data)))
    data[at : at + len(content)] = content


class Change(NamedTuple):
    """Change of names: one is removed, one is added, or both at once."""

    old: str
    new: str
    what: File | None

    @property
    def folders(self) -> frozenset[str]:
        """Directories whose sync makes the change durable. A rename is atomic, so it may have two."""
        return frozenset(str(Path(name).parent) for name in (self.old, self.new) if name)

    def apply(self, names: dict[str, File | None]) -> None:
        if self.old:
            names.pop(self.old, None)
        if self.new:
            names[self.new] = self.what
        if self.old and self.new and self.what is None:  # a directory moves with its contents
            for name in [name for name in names if name.startswith(self.old + "/")]:
                names[self.new + name.removeprefix(self.old)] = names.pop(name)


class Disk:
    """Directory `root` while its record is played. At the start, it has `tree`, and all of that is synced."""

    def __init__(self, root: Path, tree: Tree | None = None) -> None:
        self._root = root
        self._names: dict[str, File | None] = {str(root): None}
        """Synced names. The value is None for a directory."""
        for name, content in (tree or {}).items():
            file = None if content is None else File(bytearray(content), length=len(content))
            self._names[str(root / name)] = file
        self._seen = dict(self._names)
        """All names, as the process sees them."""
        self._unsynced: list[Change] = []
        """Changes that are not synced yet, in order."""
        self._open: dict[int, tuple[str, File | None, bool]] = {}

    def play(self, step: Step) -> None:
        match step.kind:
            case "O":
                self._opened(step)
            case "C":
                self._open.pop(step.fd, None)
            case "W" | "A":
                self._wrote(step)
            case "T":
                self._truncated(step)
            case "S":
                self._sync(step.fd)
            case "R" | "L" | "U" | "M" | "D":
                self._named(step)

    def _opened(self, step: Step) -> None:
        path = step.content.decode()
        if path not in self._seen:
            if not step.number & os.O_CREAT:
                return
            self._change(Change("", path, File()))
        file = self._seen[path]
        if file is not None and step.number & os.O_TRUNC and file.length:
            file.pending.append((0, b""))
            file.length = 0
        self._open[step.fd] = path, file, bool(step.number & os.O_DSYNC)

    def _wrote(self, step: Step) -> None:
        _, file, at_once = self._open[step.fd]
        assert file is not None
        file.length = max(file.length, step.number + len(step.content))
        if at_once:
            _write(file.synced, step.number, step.content)
        elif step.content:
            file.pending.append((step.number, step.content))

    def _truncated(self, step: Step) -> None:
        _, file, _ = self._open[step.fd]
        assert file is not None
        file.pending.append((step.number, b""))
        file.length = step.number

    def _sync(self, fd: int) -> None:
        path, file, _ = self._open[fd]
        if file is not None:
            file.sync()
            return
        later = []
        for change in self._unsynced:
            if path in change.folders:
                change.apply(self._names)
            else:
                later.append(change)
        self._unsynced = later

    def _named(self, step: Step) -> None:
        old, _, new = step.content.decode().partition("\n")
        match step.kind:
            case "M":
                self._change(Change("", old, None))
            case "U" | "D":
                self._change(Change(old, "", None))
            case "L":
                self._change(Change("", new, self._seen[old]))
            case "R":
                self._change(Change(old, new, self._seen[old]))

    def _change(self, change: Change) -> None:
        change.apply(self._seen)
        self._unsynced.append(change)

    def is_synchronous(self, step: Step) -> bool:
        """Return whether this write is durable when its call returns."""
        return step.kind in "WA" and step.fd in self._open and self._open[step.fd][2]

    @contextmanager
    def during(self, writes: list[Step]) -> Iterator[None]:
        """Let a power cut happen during a synchronous call, whose parts are these writes."""
        _, file, _ = self._open[writes[0].fd]
        assert file is not None
        file.pending += [(step.number, step.content) for step in writes]
        yield
        del file.pending[-len(writes) :]

    def cut(self, into: Path, chance: random.Random, keep: float) -> None:
        """Make in `into` what a power cut may leave now.

        Each unsynced change survives with the probability `keep`.
        """
        names = dict(self._names)
        late: set[str] = set()
        for change in self._unsynced:
            if change.folders & late or chance.random() >= keep:
                late |= change.folders
            else:
                change.apply(names)
        write_tree(self._tree(names, chance, keep), into)

    def after_losing(self, folders: Collection[str], *, data: bool) -> Tree:
        """Return what is left if `folders` lose their unsynced names. `data` also loses unsynced bytes."""
        names = dict(self._names)
        for change in self._unsynced:
            if change.folders.isdisjoint(folders):
                change.apply(names)
        return self._tree(names, random.Random(0), 0.0 if data else 1.0)

    @property
    def unsynced_folders(self) -> frozenset[str]:
        return frozenset(folder for change in self._unsynced for folder in change.folders)

    def durable(self) -> Tree:
        """Return what is left if nothing survives that is not synced."""
        return self.after_losing(self.unsynced_folders, data=True)

    def extremes(self) -> Iterator[Tree]:
        """Yield the states that show a missing sync without any luck.

        The unsynced names are lost in no directory, in one, in all but one, or in all. In each case, the
        unsynced bytes are lost, or they all survive.
        """
        everywhere = self.unsynced_folders
        choices = {frozenset({folder}) for folder in everywhere} | {frozenset()}
        for folders in choices | {everywhere - each for each in choices}:
            yield self.after_losing(folders, data=True)
            yield self.after_losing(folders, data=False)

    def assert_is_complete(self) -> None:
        """Check that the record leads to the real directory. Otherwise the recorder has missed a call."""
        played = self._tree(self._seen, random.Random(0), 1.0)
        real = read_tree(self._root)
        # LMDB writes its lock file through a mapping.
        names = {name for name in (*played, *real) if not name.endswith("lock.mdb")}
        missed = [name for name in names if played.get(name, "missing") != real.get(name, "missing")]
        assert not missed, f"the recorder has missed changes of {missed}"

    def _tree(self, names: dict[str, File | None], chance: random.Random, keep: float) -> Tree:
        tree: Tree = {".": None}
        for path in sorted(names):
            name = Path(path).relative_to(self._root)
            file = names[path]
            if str(name.parent) in tree:  # otherwise the name of its directory was lost
                tree[str(name)] = None if file is None else file.after_a_cut(chance, keep)
        del tree["."]
        return tree
