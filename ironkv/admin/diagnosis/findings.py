"""Findings: what is wrong, how bad it is, and what to do."""

from collections.abc import Iterable
from datetime import datetime
from enum import IntEnum
from typing import Final, NamedTuple

SINCE: Final = "{since}"
CPU: Final = "cpu"
"""Subject of the findings about CPU use. The alert rule IronKVHighCPU selects it."""
WARM_UP: Final = "warm-up"
"""Subject of the errors that say that a restart is not finished, so that no other node should stop yet."""
INTERNAL_ERROR: Final = "internal error"
"""Subject of the errors that ask for a restart. The alert rule IronKVRestartNeeded selects it."""


class Level(IntEnum):
    """Severity of a finding."""

    FINE = 0
    ADVICE = 1
    """Something that the operator may have chosen. It changes no exit status, and fires no alert."""
    WARNING = 2
    """A risk, or something that has gone wrong a short time ago."""
    TROUBLE = 3
    """An error: a part of the cluster does not do its work now."""

    @property
    def rank(self) -> int:
        """The level as a number: 0 for no problem, 1 for a warning and 2 for an error.

        `ironkv doctor` uses the same numbers for its exit status.
        """
        return max(self - Level.ADVICE, 0)

    @property
    def label(self) -> str:
        """Name of the level in JSON and in metrics."""
        return ("ok", "advice", "warning", "error")[self]


class Finding(NamedTuple):
    level: Level
    subject: str
    """Topic of the check, such as `clocks`. It becomes a Prometheus label, so it must not contain figures."""
    text: str
    """What was observed, its consequence, and the remedy. `shown` replaces the placeholder `SINCE` in it."""
    since: int | None = None
    """Unix time in seconds that the text mentions, usually the start of the problem; None without one."""
    node: str = ""
    """Id of the node that the finding is about; empty if it is not about one node."""
    shard: str = ""
    """Name of the shard that the finding is about; empty if it is not about one shard."""
    exception: str = ""
    """Work and exception of an `INTERNAL_ERROR`, such as `Budget._renew (KeyError)`; otherwise empty."""
    queue: str = ""
    """Job queue that the text names, spelled as there. The console shows it literally, and links to it."""

    @property
    def is_problem(self) -> bool:
        return self.level >= Level.WARNING

    @property
    def heading(self) -> str:
        """The subject, behind the name of the shard if there is one."""
        return f"{self.shard} {self.subject}".lstrip()

    def about(self, node: str) -> Finding:
        """Return this finding with the id of its node."""
        return self._replace(node=node)

    def shown(self) -> str:
        """Return the text with times in this machine's time zone."""
        if self.since is None:
            return self.text
        begun = datetime.fromtimestamp(self.since)
        days = "" if begun.date() == datetime.now().date() else f"{begun:%Y-%m-%d} "
        return self.text.replace(SINCE, f"{days}{begun:%H:%M:%S}")


def fine(subject: str, text: str) -> Finding:
    return Finding(Level.FINE, subject, text)


def advice(subject: str, text: str) -> Finding:
    return Finding(Level.ADVICE, subject, text)


def warning(subject: str, text: str) -> Finding:
    return Finding(Level.WARNING, subject, text)


def trouble(subject: str, text: str, since: int | None = None) -> Finding:
    return Finding(Level.TROUBLE, subject, text, since)


def restart_needed(process: str, exception: str, how: str) -> Finding:
    """Return the error for a node or a proxy that has had an internal error (`system.internal_errors`).

    `how` is the beginning of the sentence with the remedy, such as "Restart that node".
    """
    further = "report the traceback in its log as a bug"
    if "MemoryError" in exception:
        further = "give it more memory"
    text = (
        f"{process} needs a restart after an internal error in {exception}. No acknowledged write is lost, "
        f"but a part of the process may have stopped. {how}, and {further} "
        "(docs/repair.md#an-internal-error)"
    )
    return Finding(Level.TROUBLE, INTERNAL_ERROR, text, exception=exception)


def texts_at(level: Level, findings: Iterable[Finding]) -> list[str]:
    """Return the texts of the findings of one level, each behind the name of its shard."""
    return [
        f"{each.shard}: {each.shown()}" if each.shard else each.shown()
        for each in findings
        if each.level is level
    ]


def worst(findings: Iterable[Finding]) -> Level:
    """Return the highest level of the findings."""
    return max((each.level for each in findings), default=Level.FINE)


def worst_first(findings: Iterable[Finding]) -> list[Finding]:
    """Return the findings above the level FINE, by falling level."""
    return sorted((each for each in findings if each.level > Level.FINE), key=lambda each: -each.level)
