"""Redaction: keeps passwords out of messages that quote a wrong argument or setting."""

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
"""Matches an age private key, or the login in a URL, even if `Path` has collapsed its `//` to `/`."""


def without_secrets(text: str) -> str:
    """Return `text` with everything after a word such as `password` or `token` replaced by `***`.

    Use this before an error message quotes a bad argument. With wrong shell quoting, `--password hunter2` can
    end up as one argument where a file name is expected. The error would then copy the password into a log
    that many people can read.
    """
    return _SECRET.sub(r"\1***", text)


def without_credentials(message: str) -> str:
    """Return `message` with `***` in place of logins in URLs and of age private keys. The rest is kept."""
    return _CREDENTIALS.sub("***", message)
