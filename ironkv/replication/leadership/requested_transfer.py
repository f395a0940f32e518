"""Carries out a leadership transfer (Raft thesis, section 3.10), and suspends writes while it lasts.

From the request until a leader is known again, new writes wait. Writes that were accepted earlier get one
second (`DRAIN_MS`) to reach the log. After that, the transfer begins without them, even if a script is still
running. When this node steps down, it rejects all of these unlogged writes together, so that they can be
retried at the next leader in their original order. If the transfer fails, they continue here.
"""

import logging
from collections.abc import Callable
from typing import Final

from ironkv.errors import NotAvailable
from ironkv.raft.core import RaftCore

log = logging.getLogger(__name__)

DRAIN_MS: Final = 1_000.0
"""Maximum time for which a transfer waits for earlier writes that are not logged, such as a long script."""


class RequestedTransfer:
    """Transfer that was requested on this node. `set_draining` suspends or resumes clients' writes."""

    def __init__(self, core: RaftCore, set_draining: Callable[[bool], None]) -> None:
        self._core = core
        self._set_draining = set_draining
        self._target: str | None = None
        """Target of the requested transfer; None for the follower that is best when it begins."""
        self.drains_until: float | None = None
        """Monotonic time in ms at which the requested transfer begins at the latest; None if none waits."""
        self.is_draining = False
        """Whether new writes wait, which they do from the request until a leader is known again."""
        self._logged_target: str | None = None

    @property
    def is_active(self) -> bool:
        """Whether a transfer is requested or in progress."""
        return self.drains_until is not None or self._core.transferring_to is not None

    def request(self, target: str | None, now: float, *, drains: bool) -> None:
        """Suspend new writes. Raises NotAvailable if no follower can take over."""
        self._core.successor(target, now)
        self._target = target
        if not drains:
            self.drains_until = now
        elif self.drains_until is None:  # a repeated request must not postpone the transfer
            self.drains_until = now + DRAIN_MS
        self.is_draining = True
        self._set_draining(True)

    def begin_if_due(self, now: float, *, is_drained: bool) -> None:
        """Begin the requested transfer once all earlier writes are logged, or their time is up."""
        if self.drains_until is None or (now < self.drains_until and not is_drained):
            return
        self.drains_until = None
        try:
            self._core.transfer(self._target, now)
        except NotAvailable as error:  # it was possible when it was requested
            log.warning("the leadership transfer has failed: %s", error)

    def end_if_over(self) -> None:
        """Resume the writes if the transfer is over and a leader is known."""
        if not self.is_active and self._core.leader is not None:
            self.is_draining = False
            self._set_draining(False)

    def log_progress(self, *, is_writing: bool) -> None:
        """Log a transfer that has begun. The core also starts one itself when the disk stalls."""
        target = self._core.transferring_to
        if target is not None and target != self._logged_target:
            why = "; this node is still waiting for a write to its journal" if is_writing else ""
            log.warning("transferring leadership to %s%s", target, why)
        self._logged_target = target
