"""Reads the append-only files (AOF) of Redis, for importing their data.

An AOF is a sequence of commands in RESP, as a client would send them, with SELECT for choosing the database.
Lines that begin with # are timestamps, and are skipped.

Redis 7 keeps a directory with several files, which a manifest lists: a base file, which may be in RDB format,
and incremental files with the later commands. Older versions have a single file, which may begin with data in
RDB format.
"""

import re
import shlex
from collections.abc import Iterator
from typing import Final

from ironkv.state.rdb.formats.corrupt import Corrupt, Truncated
from ironkv.state.rdb.formats.reader import ByteSource

_LINE_MAX: Final = 1024
_ARGUMENTS_MAX: Final = 1 << 25
"""Maximum arguments of a command, so that damaged data cannot use all memory."""
_COMMAND_BEGINNING: Final = re.compile(rb"\*(\d{1,10}\r?)?|#[^\n]*")
_ARGUMENT_BEGINNING: Final = re.compile(rb"(\$(\d{1,10}\r?)?)?")


def parts(manifest: str) -> list[str]:
    """Parse an AOF manifest, and return the names of the files to load, in order. Raises Corrupt.

    Each line has the form `file NAME seq NUMBER type TYPE`. The type is `b` for the base file, `i` for an
    incremental file, or `h` for an obsolete file, which is left out.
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
    """Yield the commands. Raises Truncated if the file ends with the beginning of one, and Corrupt."""
    while not source.is_at_end():
        line = _line(source, _COMMAND_BEGINNING)
        if line.startswith(b"#"):
            continue
        count = _number(line, b"*")
        if not 1 <= count <= _ARGUMENTS_MAX:
            raise Corrupt(f"a command cannot have {count} arguments")
        arguments = []
        for _ in range(count):
            arguments.append(source.take(_number(_line(source, _ARGUMENT_BEGINNING), b"$")))
            if source.take(1) != b"\r" or source.take(1) != b"\n":
                raise Corrupt("an argument is longer than its length")
        yield arguments


def _line(source: ByteSource, beginning: re.Pattern[bytes]) -> bytes:
    """Return the next line. Raises Truncated only if the rest of the file matches `beginning`.

    The import ignores a truncated end, so it must not take the rest of a damaged file for one.
    """
    try:
        line = source.line(_LINE_MAX)
    except Truncated:
        line = source.take(source.buffered)
        if beginning.fullmatch(line):
            raise
        if b"\n" not in line:
            raise Corrupt(f"{line[:40]!r} is not the beginning of a command or an argument") from None
    if b"\n" in line:
        raise Corrupt("a line ends with LF instead of CR LF")
    return line


def _number(line: bytes, mark: bytes) -> int:
    digits = line.removeprefix(mark)
    if digits == line or not digits.isdigit() or len(digits) > 10:
        raise Corrupt(f"{line[:40]!r} must be {mark.decode()} and a length")
    return int(digits)


def complete(source: ByteSource) -> Iterator[tuple[int, list[list[bytes]]]]:
    """Yield the commands of an AOF, with the commands between MULTI and EXEC grouped together.

    Each result is (the file offset just after the group, a list of commands). A command outside a transaction
    is a group of its own. Raises Truncated if the file ends within a command or a transaction, and Corrupt
    for other damage.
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
