"""Limit on how fast messages can raise a node's term, so that terms never run out."""

from __future__ import annotations

from typing import Final

TERMS_PER_TIMEOUT: Final = 1 << 24
"""Maximum increase of the term by messages within one election timeout.

A node that was disconnected lags by one term for each election it missed, and an election takes about one
election timeout. So the limit allows for months of continuous elections. At this rate the 2^63 terms last for
five thousand years.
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
