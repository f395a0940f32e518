"""Reads what people save and type: text files, passwords and paths.

Nodes, the proxy and the tools often get the same file or the same Kubernetes Secret. They all read it with
these functions, so they cannot disagree about its value. This module must need only the standard library.
"""

import contextlib
import json
import os
import re
import tomllib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from ironkv.system.memory_file import memory_file

THOUSANDS: Final = r"[1-9][0-9]{0,2}\.[0-9]{3}"
"""Pattern of a number such as 10.000, which is ten in some countries and ten thousand in others."""


class InputError(ValueError):
    """An input that is unusable or ambiguous. The message names the cause, and never contains a secret."""


# -- text files


def as_utf8(data: bytes) -> bytes:
    """Return the content of a text file in UTF-8, without a byte order mark.

    Notepad may begin a file with that mark, and PowerShell's `>` writes UTF-16. Bytes that are not valid
    text, such as a comment in Latin-1, stay as they are. The file's parser decides about those.
    """
    try:
        return data.decode(json.detect_encoding(data), "surrogateescape").encode("utf-8", "surrogateescape")
    except UnicodeError:
        return data


def read_utf8(path: str | Path) -> bytes:
    """Return the content of a user's text file as `as_utf8` does. Raises OSError."""
    return as_utf8(Path(path).read_bytes())


def read_text(path: str | Path) -> str:
    """Return the text of a user's file, with U+FFFD for each invalid byte. Raises OSError."""
    return read_utf8(path).decode(errors="replace")


def parse_toml(data: bytes) -> dict[str, Any]:
    """Parse a user's TOML file. Raises ValueError."""
    return tomllib.loads(as_utf8(data).decode(), parse_float=parse_float)


def parse_float(text: str) -> float | str:
    """Parse a number of TOML or JSON. `10.000` stays text, so that no setting takes it for 10."""
    return text if re.fullmatch(THOUSANDS, text) else float(text)


def separate_pem_blocks(text: bytes) -> bytes:
    """End each certificate or key with a line break. `cat` joins two files if the first lacks one."""
    return re.sub(rb"(-----END [A-Z0-9 ]+-----)[ \t]*+(?:\xef\xbb\xbf)?+(?=[^\r\n])", rb"\1\n", text)


@contextlib.contextmanager
def pem_file(path: str | Path | None) -> Iterator[Any]:
    """Yield a name under which OpenSSL can read a certificate or a key; None without a path. Raises OSError.

    The `ssl` module loads a key only from a file. So a file in another encoding is copied to a file without
    a name, which on Linux exists only in memory. So is a file that needs `separate_pem_blocks`.
    """
    if not path or not os.path.isfile(path):  # a pipe can be read only once
        yield path or None
        return
    data = Path(path).read_bytes()
    text = separate_pem_blocks(as_utf8(data))
    if text == data:
        yield path
        return
    with memory_file() as copy:
        copy.write(text)
        copy.seek(0)
        yield f"/dev/fd/{copy.fileno()}"


# -- passwords


def without_line_break(secret: str, source: str) -> str:
    """Return a password or a token from the variable or option `source`. Raises InputError.

    `echo password | base64` puts a final line break into a Kubernetes Secret. Every other character counts.
    """
    dropped = secret.rstrip("\r\n")
    if secret and not dropped:
        raise InputError(f"{source} contains only a line break: give it a value, or remove it")
    return dropped


def secret_in(environ: Mapping[str, str], *names: str) -> str | None:
    """Return the password in the first of these variables that is not empty. Raises InputError."""
    return next((without_line_break(environ[name], name) for name in names if environ.get(name)), None)


# -- paths


def expanded(path: str, base: str | Path = "") -> str:
    """Return a path with the home directory in place of a leading `~` or `~user`. Raises InputError.

    No shell does that for a settings file, or in `--dir=~/shop`. A node would create a folder named `~`, and
    would be empty after a start from another directory. `base` is where relative paths begin.
    """
    first = path.partition("/")[0]
    if not first.startswith(("~", "$")):
        return path
    literal = os.path.join(base, first)
    home = os.path.expanduser(path)
    if not os.path.lexists(literal):
        if home == path:
            why = "variables are not expanded" if first.startswith("$") else "there is no such user"
            raise InputError(f"begins with {first}, but {why}: write the full path")
        return home
    if home != path:
        with contextlib.suppress(OSError):
            if not os.listdir(literal):  # the data was moved out, and `rm -r ~` would be dangerous advice
                return home
        raise InputError(
            f"is ambiguous, because {os.path.abspath(literal)} exists, and may hold your data: write either "
            f"{os.path.abspath(os.path.join(base, path))} or {home}"
        )
    return path


def expanded_in(source: str, path: str, base: str | Path = "") -> str:
    """Return what `expanded` does. The InputError names `source`, which is a variable or a setting."""
    try:
        return expanded(path, base)
    except InputError as error:
        raise InputError(f"{source} {error}") from None


def is_macos_metadata(path: str | Path) -> bool:
    """Return whether this is a file `._NAME`, which macOS adds when it copies or packs the file NAME."""
    return Path(path).name.startswith("._")


def files_in(folder: Path, pattern: str = "*") -> list[Path]:
    """Return the matching files in order, without the metadata of macOS."""
    return sorted(each for each in folder.glob(pattern) if not is_macos_metadata(each))
