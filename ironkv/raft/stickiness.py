"""Leader stickiness: after a message from the leader, a node refuses to vote for one election timeout.

The leader's read lease depends on this promise. Once a majority has answered a heartbeat, no other leader can
be elected for an election timeout, and a lease is shorter than that (reads.py; thesis §4.2.3, §6.4.1).
"""


class LeaderStickiness:
    __slots__ = ("_amnesia_term", "_amnesia_until", "_timeout", "heard", "heard_round")

    def __init__(self, timeout: float, term: int, since: float) -> None:
        """Start as if a leader's message had arrived at the time `since`, in ms. `term` is the stored term.

        A node that has restarted does not know when it last heard from a leader, but that leader's lease may
        still depend on the node not voting. So the node assumes the latest possible time: `since` must be a
        time at which the previous process had already exited.
        """
        self._timeout = timeout
        self.heard = since
        self.heard_round = (0, 0)
        """Term and number of the newest heartbeat round that this node has received."""
        self._amnesia_until = since + timeout
        self._amnesia_term = term

    def heard_leader(self, term: int, round_number: int, now: float) -> None:
        """Record a message of the leader of `term`."""
        self.heard = now
        self.heard_round = max(self.heard_round, (term, round_number))

    def blocks_votes(self, now: float) -> bool:
        """Return whether this node must not vote for another leader yet."""
        return now < self.heard + self._timeout

    def is_forgotten(self, term: int, now: float) -> bool:
        """Return whether a promise to the leader of `term` from before the restart may still be in effect."""
        return now < self._amnesia_until and term <= self._amnesia_term
