"""The messages by which a follower forwards its clients' requests to the leader.

design/failover.md follows one such request. The fields use these terms:

    remote   A random number that identifies one forwarded client. It is practically never reused. It is 0
             in a message that concerns no client.
    serial   A counter for the `Run` and `Resume` messages of that client.
    ticket   (session, lane, number), which identifies a request group (`state.tables.sessions`).
    index    The leader's applied index. It is only present for a `Run` with a record.
"""

from typing import Annotated, Any, Final

from msgspec import Meta

from ironkv.replication.peers.channel import PeerMessage
from ironkv.state.tables.sessions import Ticket

NEW: Final = 1
"""Flag of the first `Run` of a remote connection. Without it, a `Run` for an unknown one is refused."""
TRANSACTION: Final = 2
"""Flag that makes all requests of a `Run` one transaction."""
WANTS_READS: Final = 4
"""Flag that asks for `KeysRead`."""


# -- to the leader


class Run(PeerMessage, tag=0):
    """Request to run a request group."""

    remote: int
    serial: int
    flags: int
    database: int
    proto: Annotated[int, Meta(ge=2, le=3)]
    client_info: list[Any]
    """User, name and address in the first `Run` and after a change of the user; otherwise empty."""
    requests: list[Any]
    """Lists of arguments. A list of such lists is a transaction, and gets one reply."""
    record: tuple[Ticket, int, int] | None = None
    """(Ticket, term, number of replies to store); None if no reply must be stored."""


class Resume(PeerMessage, tag=16):
    """Question which requests of a request group have run."""

    remote: int
    serial: int
    ticket: Ticket
    user: bytes


class PartTaken(PeerMessage, tag=1):
    """The follower has passed this many bytes of `ReplyPart` to the client."""

    remote: int
    size: int


class Unwatch(PeerMessage, tag=2):
    """The client has cancelled its watch."""

    remote: int


class EndOfInput(PeerMessage, tag=3):
    """The client has sent EOF, so its blocked command must pop nothing."""

    remote: int


class Unblock(PeerMessage, tag=4):
    """CLIENT UNBLOCK, with an error or as if the timeout was over."""

    remote: int
    serial: int
    is_error: bool


class CloseRemote(PeerMessage, tag=5):
    """The client has gone, or the follower no longer uses this leader."""

    remote: int


class HasLeft(PeerMessage, tag=6):
    """Answer to `Leaving`: no more requests follow."""

    remote: int


class OpenSession(PeerMessage, tag=15):
    """Request for a session."""

    remote: int


# -- from the leader


class ReplyPart(PeerMessage, tag=10):
    """Part of large replies."""

    remote: int
    serial: int
    data: bytes
    index: int | None = None


class RunDone(PeerMessage, tag=11):
    """The rest of the replies."""

    remote: int
    serial: int
    refused: int
    """Number of replies at the end that say that nothing was done, so that the next leader may be asked."""
    data: bytes
    index: int | None = None


class KeysRead(PeerMessage, tag=29):
    """The keys that the scripts have read, directly before `RunDone`. It is missing if they are too many."""

    remote: int
    serial: int
    keys: list[bytes]


class RunRefused(PeerMessage, tag=12):
    """The `Run` has not begun, or the leader cannot answer the `Resume`."""

    remote: int
    serial: int
    has_session_ended: bool | None = None
    """None for a `Resume`. The message then says nothing about the requests."""


class RunBlocked(PeerMessage, tag=28):
    """A command such as BLPOP has begun to block."""

    remote: int
    serial: int


class Resumed(PeerMessage, tag=18):
    """The kept replies, or None if the session has ended."""

    remote: int
    serial: int
    kept: list[bytes | None] | None
    index: int


class RemoteClosed(PeerMessage, tag=13):
    """The leader has closed the connection."""

    remote: int


class RemoteInterrupted(PeerMessage, tag=19):
    """The connection was lost, and its request group must be resumed."""

    remote: int


class Leaving(PeerMessage, tag=14):
    """The node is about to stop: ask another one."""

    remote: int


class SessionOpened(PeerMessage, tag=17):
    """Answer to `OpenSession`."""

    remote: int
    session: bytes | None
    """Empty if none can be opened, and None from a node that does not lead."""


ToLeader = Run | Resume | PartTaken | Unwatch | EndOfInput | Unblock | CloseRemote | HasLeft | OpenSession
Answer = ReplyPart | RunDone | KeysRead | RunRefused | RunBlocked | Resumed
FromLeader = Answer | RemoteClosed | RemoteInterrupted | Leaving | SessionOpened
