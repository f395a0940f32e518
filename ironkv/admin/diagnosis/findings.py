"""Findings: what is wrong, how bad it is, and what to do."""

from __future__ import annotations

from datetime import datetime
from enum import IntEnum
from typing import Final, NamedTuple

SINCE: Final = "{since}"


class Level(IntEnum):
    """Severity of a finding. The highest one is the exit status of `ironkv doctor`."""

    FINE = 0
    WARNING = 1
    TROUBLE = 2


class Finding(NamedTuple):
    level: Level
    subject: str
    """Subject of the check, such as `clocks` or `disk`."""
    text: str
    """The observation, its consequence, and what to do. `SINCE` stands for the time `since`."""
    since: int | None = None
    """Unix time in seconds at which the problem began; None if it is unknown."""

    def shown(self) -> str:
        """Return the text with times in this machine's time zone."""
        if self.since is None:
            return self.text
        begun = datetime.fromtimestamp(self.since)
        days = "" if begun.date() == datetime.now().date() else f"{begun:%Y-%m-%d} "
        return self.text.replace(SINCE, f"{days}{begun:%H:%M:%S}")


def fine(subject: str, text: str) -> Finding:
    return Finding(Level.FINE, subject, text)


def warning(subject: str, text: str) -> Finding:
    return Finding(Level.WARNING, subject, text)


def trouble(subject: str, text: str, since: int | None = None) -> Finding:
    return Finding(Level.TROUBLE, subject, text, since)
