"""Outages: while there is no leader, a request waits for as long as its client stays connected.

A proxy, or a node that forwards writes, has nothing better to offer. An error makes the workers of Celery and
RQ exit. A closed connection makes the client's library repeat a whole pipeline, of which some writes may have
run. So the request waits, as it would at a frozen Redis, and the client's own timeout decides.

The *failover timeout* is for a different case: the cluster has a leader, but this process cannot get the
request served, for example because of a firewall or a full disk. The client should then learn the cause, and
try elsewhere. So that timeout runs only while this process, or a node that it reaches, names a leader:

    time                     0 s    5 s           65 s              75 s
    a leader is named        ───────┤             ├─────────────────────────▶
    the request's timeout       ├───┘             ├─────────────────┤ error, unless it is served by now

A client that times out hangs up, and its library often sends the request again on a new connection. If the
first copy kept waiting, all copies would run after the outage. So the connection of a client that has hung up
in an outage is closed, with all its unanswered requests. A request that a leader has already received may
still take effect, but it is not sent again. TCP does not distinguish a hang-up from a half-close, after which
a client such as `nc` still reads replies. That is why an ordinary failover does not count as an outage.

Decision 32 in docs/decisions gives the reasons.
"""

from __future__ import annotations

from typing import Final

from ironkv.state.commands.table import Command

FAILOVER_S: Final = 3.0
"""Seconds without a leader after which a failover counts as an outage.

A dead or frozen leader is usually replaced within 0.6 s, and within 2 s with an election timeout of 1 s. A
failover on slow disks takes longer, and deliberately counts as an outage: clients time out and send their
requests again whatever the cause, so the copies of those that have hung up must be dropped.
"""


def is_for_operators(command: Command | None) -> bool:
    """Return whether `command` is administrative. In an outage, it gets an error and does not wait."""
    return command is not None and "admin" in command.flags


class FailoverTimer:
    """The failover timeout of one Raft group. All times are seconds of a clock that the owner chooses."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._term = 0
        """Term of the leader that was last named; 0 if none has been."""
        self._named_at_s = 0.0
        """Time at which a leader was last named."""
        self._started_at_s = 0.0
        """Time before which no waiting counts."""

    @property
    def has_seen_leader(self) -> bool:
        return self._term > 0

    def begin_at(self, now_s: float) -> None:
        """Count the time without a leader from now, because the owner has only just learned of the group."""
        self._named_at_s = now_s

    def note_leader(self, term: int, now_s: float) -> None:
        """Record that a node names a leader of `term` now. Each new leader gets the whole timeout."""
        if term != self._term or self.is_outage(now_s):
            self.restart(now_s)
        self._term = term
        self._named_at_s = now_s

    def restart(self, now_s: float) -> None:
        """Let the timeout of all waiting requests begin anew."""
        self._started_at_s = now_s

    def is_outage(self, now_s: float) -> bool:
        """Return whether no leader has been named for longer than an ordinary failover takes."""
        return now_s - self._named_at_s >= FAILOVER_S

    def has_expired(self, waits_since_s: float) -> bool:
        """Return whether a request that began to wait at this time must fail."""
        return self._named_at_s - max(waits_since_s, self._started_at_s) >= self._timeout_s
