"""The messages by which a node asks the leader to settle the pops of the node's own clients."""

from ironkv.replication.peers.channel import PeerMessage
from ironkv.state.tables.sessions import Ticket


class ReturnForwarded(PeerMessage, tag=23):
    """Request to stop a forwarded request group, and to put back whatever its pop has taken."""

    serial: int
    ticket: Ticket
    user: bytes


class ReturnOwn(PeerMessage, tag=24):
    """Request to put back what a pop has taken while the sender was the leader."""

    serial: int
    origin: tuple[int, int, bytes]
    wire: bytes
    """The encoded reply."""


class RepliesReceived(PeerMessage, tag=25):
    """The sender has the large replies of a request group (`state.tables.large_replies`)."""

    serial: int
    ticket: Ticket


class Settled(PeerMessage, tag=26):
    """Answer to each of the requests above."""

    serial: int
    is_done: bool
    """False if the request must be sent again."""


Request = ReturnForwarded | ReturnOwn | RepliesReceived
