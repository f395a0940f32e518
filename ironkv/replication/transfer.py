"""Leadership transfer (Raft thesis, section 3.10): writes wait from the request until a leader is known."""

from __future__ import annotations

import logging
from collections.abc import Callable

from ironkv.errors import NotAvailable
from ironkv.raft.core import RaftCore

log = logging.getLogger(__name__)


class RequestedTransfer:
    """Transfer that was requested on this node. `hold_writes` suspends or resumes clients' writes."""

    def __init__(self, core: RaftCore, hold_writes: Callable[[bool], None]) -> None:
        self._core = core
        self._hold_writes = hold_writes
        self.target: str | None = None
        """Target of a requested transfer. It begins once the log has all earlier writes of clients."""
        self.holds_writes = False
        self._logged_target: str | None = None

    @property
    def is_active(self) -> bool:
        """Whether a transfer is requested or in progress."""
        return self.target is not None or self._core.transferring_to is not None

    def request(self, target: str | None, now: float) -> None:
        """Choose the successor, and hold the writes. Raises NotAvailable if no follower can take over."""
        self.target = self._core.successor(target, now)
        self.holds_writes = True
        self._hold_writes(True)

    def begin(self, now: float) -> None:
        """Begin the requested transfer."""
        target = self.target
        self.target = None
        try:
            self._core.transfer(target, now)
        except NotAvailable as error:  # it was possible when it was requested
            log.warning("leadership is not handed over: %s", error)

    def end_if_over(self) -> None:
        """Resume the writes if the transfer has ended and a leader is known."""
        if not self.is_active and self._core.leader is not None:
            self.holds_writes = False
            self._hold_writes(False)

    def log_progress(self, *, is_writing: bool) -> None:
        """Log a transfer that has begun. The core also starts one itself when the disk stalls."""
        target = self._core.transferring_to
        if target is not None and target != self._logged_target:
            why = "; a journal write on this node is not finished" if is_writing else ""
            log.warning("handing leadership to %s%s", target, why)
        self._logged_target = target
