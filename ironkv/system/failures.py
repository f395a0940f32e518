"""Failure log: remembers why DNS lookups, connections and TLS handshakes have failed.

Nodes and proxies retry a connection several times a second, and a proxy may do so for thousands of clients. A
log line for each attempt would flood the log. But without any line, an operator sees only that there is no
leader, and not that a certificate has expired. So this module keeps the last failure for each *target*, such
as a peer or a host name. The health checks report these failures, and they are logged at a limited rate:

    cannot connect to node2 at node2.example:6380: its certificate is invalid: certificate has expired
"""

import errno
import logging
import os
import ssl
from collections.abc import Callable
from typing import Final, NamedTuple

from ironkv.system import clock

log = logging.getLogger(__name__)

KEPT_S: Final = 60.0
"""Seconds for which a failure is reported after it has last occurred."""
LOG_NEW_S: Final = 5.0
"""Minimum seconds between two log lines about one target."""
LOG_SAME_S: Final = 300.0
"""Seconds after which a failure that persists is logged again."""
TEXT_MAX: Final = 300
"""Maximum characters of a text, which may quote what a stranger has sent."""

LOOKUP: Final = "lookup of "
"""Beginning of the target of a failed lookup. The host name follows."""
HANDSHAKES: Final = "incoming handshakes"
"""Target of the TLS handshakes that have failed at a listening port."""
DEAD_LINK: Final = "link to "
"""Beginning of the target of a link that carries no data. The id of the other node follows."""
REFUSED: Final = os.strerror(errno.ECONNREFUSED)
"""Reason if no process listens at an address, as while a node is down."""


def reason_of(error: BaseException) -> str:
    """Return why a connection has failed, in words for an operator. `str` is empty for several errors."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is invalid: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        reason = getattr(error, "reason", None) or str(error)
        return f"TLS error: {reason.lower().replace('_', ' ')}"
    if isinstance(error, OSError) and error.errno == errno.EADDRNOTAVAIL:
        return (
            f"{os.strerror(error.errno)}: no local port is free, or this machine has no suitable IP address"
        )
    if isinstance(error, OSError) and error.errno and error.errno in errno.errorcode:
        return os.strerror(error.errno)
    if isinstance(error, TimeoutError):
        return str(error) or "timed out"
    if isinstance(error, ConnectionResetError):  # asyncio raises it without a text
        return str(error) or "it closed the connection during the TLS handshake"
    return str(error) or type(error).__name__


class ConnectionFailure(NamedTuple):
    """Last failure of one target."""

    text: str
    """What has failed and why, in one line."""
    age_s: float


class FailureLog:
    """Last failure of each target. Memory grows with the targets, so never take them from untrusted input."""

    def __init__(self, now: Callable[[], float] = lambda: clock.boot_s()) -> None:
        self._now = now
        self._last: dict[str, tuple[str, float]] = {}
        """Text and time of each target's last failure."""
        self._logged: dict[str, tuple[str, float]] = {}
        """Text and time of the last log line about each target."""

    def add(self, target: str, text: str) -> None:
        """Record a failure, and log it unless a line about this target was written only recently."""
        now = self._now()
        text = " ".join(text[:TEXT_MAX].split())
        is_repeated = target in self._last
        self._last[target] = (text, now)
        if target in self._logged:
            logged_text, logged_at = self._logged[target]
            interval_s = LOG_SAME_S if is_repeated and text == logged_text else LOG_NEW_S
            if now - logged_at < interval_s:
                return
        self._logged[target] = (text, now)
        log.warning("%s", text)

    def clear(self, target: str) -> None:
        """Stop reporting a target, because it works again or is no longer needed."""
        self._last.pop(target, None)

    def recent(self) -> dict[str, ConnectionFailure]:
        """Return the failures of the last `KEPT_S` that have not been cleared, by their target."""
        now = self._now()
        return {
            target: ConnectionFailure(text, now - at)
            for target, (text, at) in self._last.items()
            if now - at < KEPT_S
        }
