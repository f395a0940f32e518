"""No-leader warning: logs why a node rejects commands when it has had no leader for long."""

import logging
from collections.abc import Callable, Iterable
from typing import Final

log = logging.getLogger(__name__)

LONG_S: Final = 5.0


class NoLeaderWarning:
    """Warning that is logged once per period without a leader. The node calls `check` about once a second."""

    def __init__(
        self, reaches: Callable[[str], bool], timeout_s: float, advice: Callable[[], str] = lambda: ""
    ) -> None:
        """`advice` returns a likely reason why nodes cannot be reached, with its remedy, or ""."""
        self._reaches = reaches
        self._advice = advice
        self._after_s = max(LONG_S, timeout_s)
        self._since_s: float | None = None
        self._warned = False

    def check(
        self,
        leader: str | None,
        others: Iterable[str],
        now_s: float,
        reason: str | None = None,
        slow_disk: str = "",
    ) -> None:
        """Warn if it is time to.

        `reason` says why there is no leader, if the caller knows. `slow_disk` describes this node's disk if
        it is slow.
        """
        if leader is not None:
            self._since_s = None
            self._warned = False
        elif self._since_s is None:
            self._since_s = now_s
        elif not self._warned and now_s - self._since_s >= self._after_s:
            self._warned = True
            reason = reason or self._why(others, slow_disk)
            log.warning("no leader for %.0f s: %s", now_s - self._since_s, reason)

    def _why(self, others: Iterable[str], slow_disk: str) -> str:
        causes = [f"votes must be written to disk, and {slow_disk}"] if slow_disk else []
        if away := sorted(each for each in others if not self._reaches(each)):
            advice = self._advice()
            causes.append(f"{', '.join(away)} cannot be reached" + (f": {advice}" if advice else ""))
        return "; ".join(causes) or (
            "the other nodes are reachable, but no leader contacts this node. Check their disks. If this "
            "node was removed from the cluster, add it again with `ironkv members add`"
        )
