"""Repeated commands: keeps a tool from sending the same commands to a third leader (`ironkv.repetition`)."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from ironkv.admin.client.connection import ErrorReply
from ironkv.repetition import NO_TERMS, NOT_REPEATED, is_exhausted

GIVEN_UP: Final = (
    "UNKNOWN two leaders were lost while this command was running, perhaps because of it: "
    "it is not sent to a third. See the logs of the nodes"
)
"""A tool has no session, so it cannot know whether an attempt has taken effect."""


class RepeatedCommands:
    """Attempts of commands that are safe to repeat. A leader that hands over answers, and is not counted."""

    def __init__(self) -> None:
        self.tried_in = NO_TERMS
        """Terms in which a leader had the commands, and was lost before their outcome was known."""

    @contextmanager
    def attempt(self, term: int) -> Iterator[None]:
        """Count the attempt in the block, at the leader of `term`, if it ends without a known outcome.

        Raises ErrorReply instead of running the block if two leaders were lost. See `is_final`.
        """
        if is_exhausted(self.tried_in, term, ()):
            raise ErrorReply(GIVEN_UP)
        try:
            yield
        except (OSError, ErrorReply) as error:
            if not isinstance(error, ErrorReply) or error.code == "UNKNOWN":
                self.add(term)
            raise

    def add(self, term: int) -> None:
        """Count an attempt at the leader of `term` that has ended without a known outcome."""
        self.tried_in |= {term}


def is_final(error: ErrorReply) -> bool:
    """Return whether an error says that two leaders were lost. No further leader must get the command."""
    return str(error) in (GIVEN_UP, str(NOT_REPEATED))
