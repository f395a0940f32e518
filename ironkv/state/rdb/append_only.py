"""Append-only files: commands as clients send them, with the number of their database before the first one.

Redis 7 has a directory with a manifest and several files: a base, which may be an RDB file, and the commands
after it. Older versions have one file, which may begin with an RDB file. Lines that begin with # hold the
time of the next commands.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from ironkv.state.rdb.formats.corrupt import Corrupt, Truncated
from ironkv.state.rdb.formats.reader import ByteSource

_LINE_MAX: Final = 1024
_ARGUMENTS_MAX: Final = 1 << 25
"""Maximum arguments of a command, so that damaged data cannot use all memory."""


def parts(manifest: str) -> list[str]:
    """Return the names of the current files in a manifest, in order. Raises Corrupt.

    A line is `file NAME seq NUMBER type b`, with type b for the base, i for commands, and h for old files.
    """
    found: list[tuple[int, str]] = []
    for line in manifest.splitlines():
        if not line.strip() or line.startswith("#"):
            continue
        try:
            words = shlex.split(line)
        except ValueError:
            words = []
        fields = dict(zip(words[::2], words[1::2], strict=False))
        name = fields.get("file", "")
        number = fields.get("seq", "")
        kind = fields.get("type")
        if not name or "/" in name or not number.isdigit() or kind not in ("b", "i", "h"):
            raise Corrupt(f"{line[:200]!r} is not a line of a manifest")
        if kind != "h":
            found.append((int(number) if kind == "i" else -1, name))
    if not found:
        raise Corrupt("the manifest names no files")
    return [name for _, name in sorted(found)]


def commands(source: ByteSource) -> Iterator[list[bytes]]:
    """Yield the commands. Raises Truncated if the last one is incomplete, and Corrupt."""
    while not source.is_at_end():
        line = source.line(_LINE_MAX)
        if line.startswith(b"#"):
            continue
        count = _number(line, b"*")
        if not 1 <= count <= _ARGUMENTS_MAX:
            raise Corrupt(f"a command cannot have {count} arguments")
        arguments = []
        for _ in range(count):
            arguments.append(source.take(_number(source.line(_LINE_MAX), b"$")))
            if source.take(2) != b"\r\n":
                raise Corrupt("an argument is longer than its length")
        yield arguments


def _number(line: bytes, mark: bytes) -> int:
    digits = line.removeprefix(mark)
    if digits == line or not digits.isdigit() or len(digits) > 10:
        raise Corrupt(f"{line[:40]!r} must be {mark.decode()} and a length")
    return int(digits)


def complete(source: ByteSource) -> Iterator[tuple[int, list[list[bytes]]]]:
    """Yield (offset of the end, commands) for each command or transaction that is complete.

    Raises Truncated if the last one is not, and Corrupt.
    """
    transaction: list[list[bytes]] | None = None
    for command in commands(source):
        name = command[0].upper()
        if name == b"MULTI":
            transaction = []
        elif name == b"EXEC":
            yield source.offset, transaction or []
            transaction = None
        elif transaction is not None:
            transaction.append(command)
        else:
            yield source.offset, [command]
    if transaction is not None:
        raise Truncated("truncated: expected the end of a transaction")
