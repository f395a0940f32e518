"""Client timeout: a request that has lost its leader must fail before the client's library gives up.

The guides advise a client timeout of 1.5 times the failover timeout, which makes 15 s by default. A library
that reaches its timeout sends the request again, and a write may then happen twice.

The failover timeout alone does not prevent that, because it starts when the leader is lost, whereas the
client has waited since it sent the request. For example, a leader whose followers store nothing steps down
after 9 s, and another 10 s would be too late. So the wait for a new leader also ends 14 s after the request
has arrived, however many components have held the request in between.

If the leader is lost only after those 15 s, the client evidently has a longer timeout, as it needs for a long
script. Its request then gets the whole failover timeout. Blocking commands are not subject to this rule.
"""

from __future__ import annotations

from math import inf
from typing import Final

ADVISED_FACTOR: Final = 1.5
"""Multiple of the failover timeout that the guides advise as the client's timeout."""
LATEST_REPLY_FACTOR: Final = 1.4
"""Multiple of the failover timeout after which a request must have its reply, to precede that timeout."""


def latest_reply(arrived: float, lost: float, failover_timeout: float) -> float:
    """Return the time at which a request must stop waiting for a leader, or infinity if there is no hurry.

    The request came at the time `arrived`, and has had no leader since the time `lost`. All arguments and the
    result have the same unit.
    """
    if lost >= arrived + ADVISED_FACTOR * failover_timeout:
        return inf
    return arrived + LATEST_REPLY_FACTOR * failover_timeout
