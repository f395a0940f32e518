"""Redaction: keeps passwords out of messages that quote a wrong argument or setting."""

from __future__ import annotations

import re
from typing import Final

_SECRET: Final = re.compile(
    r"""(
        (?: pass | password | auth | secret | token | (?<!\w) users? | (?<!\S) -a ) ["']? [\s=:]
        | ://(?=\S*@)
        | requirepass (?=\w)
    ) .+""",
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)
_CREDENTIALS: Final = re.compile(r"(?<=:/)(?!/?\[USER)\S+(?=@)|(?<=AGE-SECRET-KEY-)\w+")
"""The login in a URL, which has only one slash once it was taken for a path, and a private key of age."""


def without_secrets(text: str) -> str:
    """Return a text up to the first place where a secret may follow, and `***` for the rest.

    Wrong quoting puts a flag and its value where a file name or another value is expected. Such errors end up
    in the logs of containers and scheduled jobs, which many people can read.
    """
    return _SECRET.sub(r"\1***", text)


def without_credentials(message: str) -> str:
    """Return a whole message with `***` in place of the secrets that their form gives away."""
    return _CREDENTIALS.sub("***", message)
