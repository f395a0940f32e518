"""Decides where a proxy with `--relay-to` sends requests during a migration: to Redis, or to the cluster.

The proxy repeatedly asks the cluster's leader (a *question*, IRONKV RELAY). Until the *switch*, when the
cluster takes over, each answer carries a short lease that allows relaying to Redis (the *source*). This file
only keeps track of the answers, and does no I/O.
"""

from enum import Enum
from math import inf

from ironkv.modules.migration.state.switch import RelayState
from ironkv.proxy.cluster.link import NodeAddress


class Destination(Enum):
    """The server that gets the clients. The metric reports these values."""

    UNKNOWN = 0
    SOURCE = 1
    CLUSTER = 2
    NOBODY = 3


class Route:
    """The conclusions from the leader's answers. Times are those of a clock that also counts suspension."""

    def __init__(self, *, trusts_clock: bool) -> None:
        self.destination = Destination.UNKNOWN
        self.refusal = ""
        """Why the destination is NOBODY."""
        self.primary: NodeAddress | None = None
        self.source_problem = ""
        """Why the primary is not known, so that new clients are refused. Empty while the search goes on."""
        self.questions = 0
        """Number of questions that were sent to a leader."""
        self.state: RelayState | None = None
        """The last answer."""
        self.expires_at = -inf
        self._trusts_clock = trusts_clock
        self._asked_at = -inf
        self._granted = 0
        """Number of the last question that got a lease."""
        self._has_switched = False

    def ask(self, now: float) -> None:
        """Record that a question is about to be sent. An earlier one must not be answered any more."""
        self.questions += 1
        self._asked_at = now

    def answer(self, state: RelayState, lease_s: float, reason: str) -> None:
        """Adopt the answer to the last question."""
        self.state = state
        self.expires_at = -inf
        if state in (RelayState.SWITCHED, RelayState.FOLLOWING):
            self._has_switched = state is RelayState.SWITCHED
        if state is RelayState.SWITCHED:
            self.destination = Destination.CLUSTER
        elif state is RelayState.SWITCHING:
            pass
        elif state is RelayState.REFUSED or self._has_switched:
            # After a switch, the source has old data. A cluster that was wiped or restored must not send the
            # clients back there. Only a new migration from that source does. A release looks the same.
            self.destination = Destination.NOBODY
            self.refusal = reason or (
                "the cluster no longer has a record of the switch from Redis, so either side may be out "
                "of date"
            )
        elif state is RelayState.IN_USE and self.destination is not Destination.SOURCE:
            # The keys may come from a switch without a record. A proxy that relays already would have seen a
            # record, so a key that somebody writes to the cluster by mistake does not cut off its clients.
            self.destination = Destination.NOBODY
            self.refusal = "the cluster has keys of its own, so the source may be out of date"
        else:
            self.destination = Destination.SOURCE
            self._granted = self.questions
            self.expires_at = self._asked_at + lease_s  # the answer may have been under way for any time

    def may_pass(self, questions: int, now: float) -> bool:
        """Return whether a request that the proxy has already read may be sent to Redis.

        It may if the client has provably sent it before the switch. The request then began before any client
        wrote to the cluster, so an answer from Redis's data is still linearizable, however late the request
        arrives there. Either of two facts is proof:

        - The leader has granted a lease for a question that was asked after the request was read. Questions
          are numbered, and `questions` is how many had been asked when the request was read.
        - The lease is still valid at `now`, which is any time after the request was read. This fact is not
          used if a hypervisor can pause the machine's clock, because an expired lease could then look valid.
        """
        return questions < self._granted or (self._trusts_clock and now < self.expires_at)
