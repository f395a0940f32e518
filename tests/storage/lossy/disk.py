"""Power cuts: makes what one may leave of a directory, from a record of all changes to it (`recorder.c`).

Only what POSIX promises survives for sure. Written bytes survive once their file was synced, or if it was
opened for synchronous writes. A name survives once its directory was synced. Any other write may survive
whole, in sectors, or not at all, in any order. Each directory keeps its other changes up to some moment.
"""

from __future__ import annotations

import os
import random
import struct
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from tests.programs import COMPILER

SECTOR: Final = 512
_HEAD: Final = struct.Struct("=ciqI")


class Step(NamedTuple):
    """One recorded call of a process."""

    kind: str
    """O open, C close, W write, T truncate, S sync, R rename, U unlink, M mkdir, D rmdir"""
    fd: int
    number: int
    content: bytes


def compiled(folder: Path) -> Path:
    """Compile the recorder and return the library to preload."""
    library = folder / "recorder.so"
    source = Path(__file__).with_name("recorder.c")
    subprocess.run([COMPILER.require(), "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl"], check=True)
    return library


def recorded(log: Path) -> Iterator[Step]:
    """Yield the record's steps in order."""
    data = log.read_bytes()
    at = 0
    while at < len(data):
        kind, fd, number, length = _HEAD.unpack_from(data, at)
        at += _HEAD.size
        yield Step(kind.decode(), fd, number, data[at : at + length])
        at += length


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
    def folder(self) -> str:
        """Directory whose sync makes the change durable."""
        return str(Path(self.new or self.old).parent)

    def apply(self, names: dict[str, File | None]) -> None:
        if self.old:
            names.pop(self.old, None)
        if self.new:
            names[self.new] = self.what
        if self.old and self.new and self.what is None:  # a directory moves with its contents
            for name in [name for name in names if name.startswith(self.old + "/")]:
                names[self.new + name.removeprefix(self.old)] = names.pop(name)


class Disk:
    """Directory `root` while its record is played. At the start, all of it is on the disk."""

    def __init__(self, root: Path) -> None:
        self._root = str(root)
        self._names: dict[str, File | None] = {str(root): None}
        """Synced names. The value is None for a directory."""
        self._seen: dict[str, File | None] = {str(root): None}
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
            case "W":
                self._wrote(step)
            case "T":
                self._truncated(step)
            case "S":
                self._sync(step.fd)
            case _:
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
            if path == change.folder:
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
            case "R":
                self._change(Change(old, new, self._seen[old]))

    def _change(self, change: Change) -> None:
        change.apply(self._seen)
        self._unsynced.append(change)

    def is_synchronous(self, step: Step) -> bool:
        """Return whether this write is durable when its call returns."""
        return step.kind == "W" and step.fd in self._open and self._open[step.fd][2]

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
            if change.folder in late or chance.random() >= keep:
                late.add(change.folder)
            else:
                change.apply(names)
        into.mkdir(parents=True)
        for path in sorted(names):
            target = into / Path(path).relative_to(self._root)
            if not target.parent.is_dir():
                continue  # the name of its directory was lost
            file = names[path]
            if file is None:
                target.mkdir(exist_ok=True)
            else:
                target.write_bytes(file.after_a_cut(chance, keep))
