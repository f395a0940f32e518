"""Exit statuses of all programs. The same cause has the same status everywhere, as in sysexits.h."""

import re
from collections.abc import Iterable
from typing import Final

FAILED: Final = 1
USAGE: Final = 64
NO_INPUT: Final = 66
UNAVAILABLE: Final = 69
FATAL_ERROR: Final = 70
TEMPORARY_FAILURE: Final = 75
NO_PERMISSION: Final = 77
INTERRUPTED: Final = 130

MEANINGS: Final = {
    0: "success, or a check that found nothing wrong",
    FAILED: "a check found a problem, or the request was refused",
    2: "`ironkv doctor` found an error, not just warnings",
    USAGE: "wrong usage, or invalid settings",
    NO_INPUT: "a file or a data directory does not exist",
    UNAVAILABLE: "a node does not answer, or a port or a directory is in use",
    FATAL_ERROR: "a file is damaged or has an unsupported format, or a node can no longer trust its data",
    TEMPORARY_FAILURE: "a node or a proxy has had an internal error, and should be restarted",
    NO_PERMISSION: "a password is missing or wrong, or permission to access a file was denied",
    INTERRUPTED: "interrupted by Ctrl-C",
}
"""What each status means, for `ironkv --help` and the reference."""


def flags_among(words: Iterable[str]) -> list[str]:
    """Return only the flags of a command line, such as `--user`. Their values could be passwords."""
    return [found[0] for word in words if (found := re.match(r"--[a-z][\w.-]*|-[a-z]", word))]
