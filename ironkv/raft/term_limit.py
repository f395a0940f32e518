"""Limits how fast messages from peers can raise a node's term.

A node adopts any higher term that it sees. Without a limit, a single faulty message could raise the term to
the largest possible number, after which no election could ever be held.
"""

from typing import Final

TERMS_PER_TIMEOUT: Final = 1 << 24
"""Maximum amount by which messages may raise the term within one election timeout.

The limit does not hinder a node that returns after a long absence. That node is behind by one term for each
election that it missed, and an election takes about one election timeout, so the limit covers months of
continuous elections. Even at the maximum rate, the 2^63 terms last for five thousand years.
"""


class TermLimit:
    __slots__ = ("_base", "_since", "_timeout")

    def __init__(self, timeout: float, term: int, now: float) -> None:
        self._timeout = timeout
        self._base = term
        self._since = now

    def allows(self, wanted: int, term: int, now: float) -> bool:
        """Return whether a message may raise the present `term` to `wanted`."""
        if now >= self._since + self._timeout:
            self._base = term
            self._since = now
        return wanted <= self._base + TERMS_PER_TIMEOUT
