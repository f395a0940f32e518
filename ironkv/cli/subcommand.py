"""Description of a subcommand of `ironkv`. The core and each module list their own subcommands."""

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
    """One subcommand of `ironkv`, such as `ironkv status`.

    An optional module lists its subcommands in its own `cli/__init__.py`, and names that list in
    `Module.subcommands`. Each has a heading in the help, a name, the Python module that implements it, and a
    summary:

        SUBCOMMANDS = (Subcommand(Heading.MANAGE, "counters", f"{__name__}.counters", "Show all counters"),)
    """

    heading: Heading
    name: str
    file: str
    """Dotted name of the file with `add_arguments` and `run`. It is imported at its first use."""
    summary: str
    parses_itself: bool = False
    """Whether `run` parses the command line by itself. It then gets the raw arguments as `options.words`."""
    default_action: str = ""
    """Nested subcommand to run if the command line names none, such as `run` for `ironkv archive URL`."""
    names_other_server: bool = False
    """Whether a bare address is a positional argument, as in `migrate SOURCE`, and not the node to use."""
    needs_word: bool = False
    """Whether a lone argument is never the node's address, even if it looks like one: `watch user:1`."""
    word_options: tuple[str, ...] = ()
    """Options that have the effect of `needs_word`, as in `queues tenant:42 --failed`."""

    def load(self) -> ModuleType:
        return importlib.import_module(self.file)
