"""Retry limit: keeps a request that crashes the leader from crashing one leader after the other.

A proxy, or a follower that forwards requests, sends a request again if the leader was lost before the request
ran. But if the request itself has crashed or stalled that leader, it would do the same to each successor, and
bring down the whole cluster. The sender cannot know why a leader died, so it counts. For each unanswered
request, it remembers the Raft terms whose leaders received the request. After two lost leaders, the client
gets an error instead of a third attempt. There are three refinements:

- Several attempts in one term count once, so a broken connection does not use up the limit.
- A term does not count if its leader has *survived* it: the leader has handed over, or has stepped down while
  its event loop was running, for example because the followers were frozen.
- A leader that is lost while a command such as BLPOP is blocked does not count, because the command was not
  running. The leader tells the sender when the command begins to wait.

Only one party may retry a request, or their attempts would add up. So a follower does not forward requests
that it has received from a proxy or from another node. design/failover.md gives the reasons.
"""

import logging
from collections.abc import Iterable
from typing import Final

from ironkv.errors import NotAvailable

log = logging.getLogger(__name__)

type Terms = frozenset[int]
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


def is_exhausted(tried_in: Terms, term: int, survived: Iterable[int]) -> bool:
    """Return whether a request has lost too many leaders to be sent to the leader of `term`.

    `tried_in` has the terms whose leaders received the request and did not answer. `survived` has the
    terms whose leaders are known to have survived them. Those terms, and `term` itself, do not
    count as lost.
    """
    lost = tried_in.difference(survived, [term])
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
