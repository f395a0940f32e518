"""Exit statuses of all programs. The same cause has the same status everywhere, as in sysexits.h.

    0    success, or a check that found nothing wrong
    1    a check found a problem, or the request was refused; the output says which
    2    `ironkv-ctl doctor` found an error and not only warnings
    64   wrong usage, or invalid settings
    66   a file or directory does not exist
    69   a node does not answer, a port is taken, or a running node uses the directory; this may be temporary
    70   a fault: the data is damaged or the state is in doubt
    77   the password is missing or wrong
    130  interrupted by Ctrl-C

docs/reference/exit-statuses.md has this table for operators.
"""

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Iterable
from typing import Final, NoReturn

FAILED: Final = 1
USAGE: Final = 64
NO_INPUT: Final = 66
UNAVAILABLE: Final = 69
FAULT: Final = 70
NO_PERMISSION: Final = 77
INTERRUPTED: Final = 130


class ArgumentParser(argparse.ArgumentParser):
    """Parser that ends the program with status 64 on wrong usage."""

    def error(self, message: str) -> NoReturn:
        before, colon, words = message.partition("unrecognized arguments: ")
        if flags := flags_among(words.split()):
            message = before + colon + " ".join(flags)
        self.print_usage(sys.stderr)
        self.exit(USAGE, f"{self.prog}: error: {message}\n")


def flags_among(words: Iterable[str]) -> list[str]:
    """Return the flags among words of a command line, without their values: these may be passwords."""
    return [word.partition("=")[0] for word in words if re.match("--?[a-z]", word)]
