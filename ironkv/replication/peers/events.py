"""Callbacks through which the connections between nodes report what happens. By default, they do nothing."""

from typing import Any

from ironkv.replication.peers import wire


class LinkEvents:
    """Callbacks of `replication.peers.links.Links`, all called in the event loop."""

    def on_connect(self, peer: str) -> None:
        """Handle a peer that can be reached now."""

    def on_disconnect(self, peer: str) -> None:
        """Handle a broken connection."""

    def on_dead_link(self, peer: str) -> None:
        """Handle a connection to or from a live peer that has carried no data. A disconnect follows."""

    def on_incarnation(self, peer: str, incarnation: int) -> None:
        """Handle `incarnation`, the random id of a peer's data directory, when it is first seen or changes.

        A change means that the peer has lost its disk, and has restarted with a new directory. All messages
        that are reported after this call were sent with the new directory, and all earlier ones with an old
        one.
        """

    def on_raft_messages(self, peer: str, frame: wire.RaftMessages) -> None:
        """Handle Raft messages of a peer."""

    def on_busy_heartbeat(self, peer: str, term: int) -> None:
        """Handle a probe or its answer, which reports the term that the peer leads; 0 for none."""

    def on_blocked(self, peer: str, term: int) -> None:
        """Handle a busy heartbeat from a peer whose event loop is blocked, after `on_busy_heartbeat`."""

    def on_snapshot_part(self, peer: str, content: list[Any]) -> None:
        """Handle a message of a snapshot transfer, which is not checked yet."""

    def on_published(self, published: wire.Published) -> None:
        """Handle messages that a peer's clients published, in the peer's order, each at most once."""

    def on_membership_request(self, peer: str, request: wire.MembershipRequest) -> None:
        """Handle a membership command that another node passes on (`replication.members.membership`)."""

    def on_membership_reply(self, peer: str, reply: wire.MembershipReply) -> None:
        """Handle the result of a membership command that this node passed on."""

    def on_forwarded(self, peer: str, frame: wire.Forwarded | wire.Fragment) -> None:
        """Handle forwarded requests or replies, or other messages of `peers.channel`.

        The frames of one connection arrive in order. Once a peer has sent such a frame on a newer connection,
        frames on its older connections are dropped.
        """
