"""Syntax of redis.conf: one directive per line, quoted as in redis-cli, with `include`.

https://redis.io/docs/latest/operate/oss_and_stack/management/config/
"""

import glob
import os
import re
from typing import Final, NamedTuple

from ironkv.config.settings import ConfigError
from ironkv.resp.inline import split_words
from ironkv.resp.quoting import decode_text, quoted
from ironkv.system.redaction import without_secrets
from ironkv.system.user_input import InputError, expanded, read_utf8

_PLAIN_WORD: Final = re.compile(r"[\w./:@%*+-]+", re.ASCII)


class Directive(NamedTuple):
    """A line of a redis.conf, or a flag with its values."""

    name: str
    """Name in lower case, without the dashes of a flag."""
    words: tuple[str, ...]
    file: str = ""
    """File that has the line; empty for a flag."""
    line: int = 0
    """Line number, from 1."""

    @property
    def source(self) -> str:
        """Place for messages: `redis.conf:12` or `--port`."""
        return f"{self.file}:{self.line}" if self.file else f"--{self.name}"


def is_redis_conf(name: str, data: bytes) -> bool:
    """Return whether a settings file is a redis.conf rather than TOML.

    Unless the name ends in `.toml`, the first line that is neither blank nor a comment decides.
    """
    if name.endswith(".toml"):
        return False
    lines = (line.strip() for line in data.splitlines())
    first = next((line for line in lines if line and not line.startswith(b"#")), None)
    if first is None:
        return name.endswith(".conf")
    return not re.match(rb"\[|[\w.-]+\s*=", first)


def read(name: str, data: bytes) -> list[Directive]:
    """Parse a redis.conf, and return its directives. Each `include` is replaced by the included directives.

    `name` is the file's path, and `data` is its content. Raises ConfigError.
    """
    found: list[Directive] = []
    _read(name, data, found, ())
    return found


def _read(name: str, data: bytes, found: list[Directive], including: tuple[str, ...]) -> None:
    including = (*including, os.path.realpath(name))
    for number, line in enumerate(data.splitlines(), 1):
        if not line.strip() or line.lstrip().startswith(b"#"):
            continue
        words = split_words(line.strip())
        if not words:
            raise ConfigError(f"{name}:{number}: unbalanced quotes")
        directive = Directive(decode_text(words[0]).lower(), tuple(map(decode_text, words[1:])), name, number)
        if directive.name == "include":
            include(directive, found, including)
        else:
            found.append(directive)


def include(directive: Directive, found: list[Directive], including: tuple[str, ...] = ()) -> None:
    """Append the directives of the files that an `include` names. Raises ConfigError."""
    if len(directive.words) != 1 or "\0" in directive.words[0]:
        raise ConfigError(f"include ({directive.source}): must have one file name or pattern")
    base = working_directory(found)
    try:
        pattern = expanded(directive.words[0], base)
    except InputError as error:
        raise ConfigError(f"include ({directive.source}): {without_secrets(str(error))}") from None
    names = sorted(glob.glob(pattern, root_dir=base or None)) if re.search(r"[*?[]", pattern) else [pattern]
    for name in (os.path.join(base, each) for each in names):
        if os.path.realpath(name) in including:
            raise ConfigError(f"include ({directive.source}): {name} includes itself")
        try:
            data = read_utf8(name)
        except OSError as error:
            shown = without_secrets(name)
            raise ConfigError(f"include ({directive.source}): {shown}: {error.strerror}") from error
        _read(name, data, found, including)


def working_directory(directives: list[Directive]) -> str:
    """Return the value of the last `dir` directive, or "" if there is none.

    Redis makes that directory its working directory, so relative paths in a redis.conf start there.
    """
    given = [each.words[0] for each in directives if each.name == "dir" and each.words]
    # The validation of node.data_dir refuses an ambiguous `~`.
    return os.path.expanduser(given[-1].replace("\0", "")) if given else ""


def line_of(name: str, *words: str) -> bytes:
    """Return the line of a directive, without the newline."""
    written = (w if _PLAIN_WORD.fullmatch(w) else quoted(w.encode("utf-8", "surrogateescape")) for w in words)
    return " ".join((name, *written)).encode()
