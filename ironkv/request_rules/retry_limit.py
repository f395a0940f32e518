"""Retry limit: the rule by which IronKV stops sending a request to one leader after the other.

A forwarding node or a proxy sends a request again if the leader was lost and the request has not happened.
If the request itself has crashed or stalled that leader, it would do the same to each successor, and the
fault of one node would become a fault of the cluster. A sender cannot tell why a leader has died, so it can
only count. For each open request, it keeps the terms in which a leader had the request and did not answer.

    Several attempts in one term     count once, so a broken link costs nothing.
    A term that ended by a transfer  does not count: its leader was well enough to hand over.
    A blocked command                was not running. The leader tells the sender when it begins to wait.

Only one party repeats a request, because the counts of two would add up. So a node forwards nothing for a
proxy or for another node. Decision 32 gives the reasons.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import Final, TypeAlias

from ironkv.errors import NotAvailable

log = logging.getLogger(__name__)

Terms: TypeAlias = frozenset[int]
"""Terms in which a leader had a request and did not answer it."""

NO_TERMS: Final[Terms] = frozenset()
LOST_LEADERS_MAX: Final = 2
"""Number of lost leaders after which a request is refused. One crash alone must cost no client an error."""
NAMES_MAX: Final = 20
"""Maximum number of commands that one line of the log names."""

NOT_REPEATED: Final = NotAvailable(
    "CLUSTERDOWN two leaders were lost while this request was running: it was not executed, and is not "
    "sent to a third"
)
NOT_READ: Final = NotAvailable("CLUSTERDOWN the leader was lost before it answered this read: retry it")
"""Reply to a read that is not sent again, for example because its client may have left."""


def is_exhausted(tried_in: Terms, term: int, transferred: Iterable[int]) -> bool:
    """Return whether a request must not be sent to the leader of `term`.

    `transferred` holds the terms that are known to have ended with a leadership transfer.
    """
    lost = tried_in.difference(transferred, [term])
    return len(lost) >= LOST_LEADERS_MAX


def log_refusal(commands: Iterable[str], client: str) -> None:
    """Log the names of refused commands and their client. Arguments are left out: they may be secret."""
    names = [*dict.fromkeys(commands)]
    if len(names) > NAMES_MAX:
        names[NAMES_MAX:] = ["and others"]
    log.warning(
        "not sending %s of client %s to a third leader: two leaders were lost while running it, so it may "
        "have crashed them. The client gets CLUSTERDOWN",
        ", ".join(names),
        client,
    )
