"""Description of a subcommand of `ironkv`. The core and each module list their own subcommands."""

from __future__ import annotations

import importlib
from enum import StrEnum
from types import ModuleType
from typing import NamedTuple


class Heading(StrEnum):
    """Heading under which `ironkv --help` lists a subcommand."""

    RUN = "Run"
    MANAGE = "Manage a running cluster"
    MOVE = "Move data"
    REPAIR = "Inspect and repair a stopped node"
    SHELL = "Shell"


class Subcommand(NamedTuple):
    """A subcommand. A module lists its own in `cli/__init__.py`, for `Module.subcommands`.

    For example:

        SUBCOMMANDS = (Subcommand(Heading.MANAGE, "counters", f"{__name__}.counters", "Show all counters"),)
    """

    heading: Heading
    name: str
    file: str
    """Dotted name of the file with `add_arguments` and `run`. It is imported at its first use."""
    summary: str
    parses_itself: bool = False
    """True if the file's `run` takes the unparsed words, as `options.words`."""
    default_action: str = ""
    """Nested subcommand that runs if the words name none."""
    names_other_server: bool = False
    """True if an address among its words is its own argument, and never that of a node."""
    needs_word: bool = False
    """True if a single word is its own argument even if that looks like HOST:PORT, as `user:1` does."""

    def load(self) -> ModuleType:
        return importlib.import_module(self.file)
