"""Messages of the channel between nodes (`replication.channel`). Most belong to `features.forwarding`.

A message is a list that begins with its kind. `session` is a random number from the sender of the requests,
practically unique for the life of the cluster. `run` numbers the runs of requests in a session.

    to the leader
        RUN      session, run, flags, database, protocol, [user, name, address], [request, …]
                 The list with the user is empty, except with NEW and after a change of the user. A request is
                 a list of arguments. With TRANSACTION, the requests are those that EXEC runs, and there is
                 one reply.
        ACK      session, bytes       The client's node has passed on so many bytes of PARTs.
        UNWATCH  session
        EOF      session              The client sends no more. If it is blocked, it must not be served.
        UNBLOCK  session, run, error  CLIENT UNBLOCK, with an error or as if the timeout was over.
        CLOSE    session              The client has disconnected.
        LEFT     0                    Reply to LEAVING: no more requests follow.
        TICK     time_ms              Asks for an entry with this timestamp or a later one (`ticks`).
        OFFER    priority, applied    The sender would lead; with priority 0, it would not (`priority`).
        CHOSEN   term                 An operator has named the leader of this term (`priority`).
    between any two nodes (`barriers`; `session` is the number of the barrier)
        APPLY    session              Asks for APPLIED once all that is committed now is applied.
        APPLIED  session
    between any two nodes (`features.pubsub.census`)
        SUBSCRIBERS  number, all, [change, …]   The sender's subscriptions: all, or the latest changes.
        COUNTED      number           Reply: the subscriptions count on this node.
        RECOUNT      number           Reply after a missing message, or 0 at any time: send all subscriptions.
    from the leader
        PART     session, run, bytes  Part of large replies.
        DONE     session, run, refused, bytes
                 The rest of the replies. The last `refused` replies say that nothing was done, so that the
                 next leader may be asked.
        REFUSED  session, run         Nothing was done: the session is unknown, or the node does not lead.
        CLOSED   session              The leader has closed the session.
        LEAVING  0                    The node is about to stop: ask another one.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias

RUN: Final = 0
ACK: Final = 1
UNWATCH: Final = 2
EOF: Final = 3
UNBLOCK: Final = 4
CLOSE: Final = 5
LEFT: Final = 6
APPLY: Final = 7
APPLIED: Final = 8
TICK: Final = 9
PART: Final = 10
DONE: Final = 11
REFUSED: Final = 12
CLOSED: Final = 13
LEAVING: Final = 14
OFFER: Final = 32
CHOSEN: Final = 33
SUBSCRIBERS: Final = 20
COUNTED: Final = 21
RECOUNT: Final = 22
TO_LEADER: Final = (RUN, ACK, UNWATCH, EOF, UNBLOCK, CLOSE, LEFT)
FROM_LEADER: Final = (PART, DONE, REFUSED, CLOSED, LEAVING)

NEW: Final = 1
"""Flag of the first run of a session. Without it, a run of an unknown session is refused."""
TRANSACTION: Final = 2

Message: TypeAlias = list[Any]
"""A message as MessagePack decodes it. Its receiver checks the types."""
