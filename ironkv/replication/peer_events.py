"""Peer events: passes messages from other nodes to the components of this node that handle them."""

import logging
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from ironkv.errors import FatalError, LeaderLacksWrites
from ironkv.raft.messages import Append, Message
from ironkv.replication.peers import wire
from ironkv.replication.peers.events import LinkEvents
from ironkv.storage.skips import skips_in
from ironkv.storage.snapshots import transfer
from ironkv.storage.snapshots.store import Damaged
from ironkv.system import clock
from ironkv.system.progress import AWAITS_FOUNDING

if TYPE_CHECKING:
    from ironkv.raft.core import RaftCore
    from ironkv.replication.group import Group

log = logging.getLogger(__name__)

OTHER_CLUSTER: Final = (
    "it belongs to another cluster of the same name. Keep the cluster that has the data, see "
    "docs/members.md, `Two clusters of one name`"
)


class PeerEvents(LinkEvents):
    """Handlers of link events. While the node loads its state, it ignores nearly all messages."""

    def __init__(self, group: Group) -> None:
        self._group = group
        self.incarnations: dict[str, int] = {}
        """Incarnation of each peer's data directory, kept because the Raft core is built later."""
        self.cluster_exists = False
        """Whether a peer has named its cluster while this node was loading."""
        self.leader_has_called = False
        """Whether a leader was among these peers."""
        self.lost_at: dict[str, int] = {}
        """Unix time in seconds at which the connection with a peer was lost, until there is a new one."""

    def introduce(self, core: RaftCore) -> None:
        """Tell a new core of the peers that were met while the node was loading."""
        for peer, incarnation in self.incarnations.items():
            core.peer_met(peer, incarnation, clock.boot_ms())
        if self.cluster_exists:
            core.cluster_exists(clock.boot_ms())
        elif core.is_blank:
            log.info("this node %s", AWAITS_FOUNDING)

    def on_raft_messages(self, peer: str, content: wire.RaftMessages) -> None:
        group = self._group
        if group.loading:
            if content.cluster_id:
                self.cluster_exists = True
                self.leader_has_called |= any(isinstance(each, Append) for each in content.messages)
            return
        now = clock.boot_s() * 1000.0
        core = group.driver.core
        if content.cluster_id not in (0, group.links.cluster_id):
            if group.links.cluster_id:
                group.links.identity.refuse(peer, OTHER_CLUSTER)
                return
            core.cluster_exists(now)
        skips = group.skips
        has_other_skips = peer in skips.of_peers and skips.of_peers[peer] != skips.own
        if has_other_skips and not self._passes_skip_check(peer, content):
            return
        if peer in group.address_book.peers:
            group.time.heard(peer, content.wall_ms, now)
        # Only the leader sends the cluster's time. Apply it before the messages, because these may make this
        # node the leader. Apply a new leader's time after them, because only they make it known as leader.
        known = core.leader == peer
        if content.cluster_ms and known:
            group.time.heard_leader(content.cluster_ms, now)
            group.time.note_shown(core.term, content.cluster_ms)
        group.scheduler.guard(self._receive, content.messages, now)
        if content.cluster_ms and not known and core.leader == peer:
            group.time.heard_leader(content.cluster_ms, now)
        for callback in group.events.raft_messages.callbacks:
            callback()

    def _receive(self, raft_messages: Sequence[Message], now: float) -> None:
        try:
            self._group.driver.received(raft_messages, now)
        except LeaderLacksWrites as fault:
            # A supervisor may restart this node again and again, until the leader has trimmed its log. The
            # node could then no longer compare the logs, and would replace its data by the leader's snapshot.
            self._group.persistence.directory.refuse_starts(str(fault))
            raise

    def _passes_skip_check(self, peer: str, content: wire.RaftMessages) -> bool:
        group = self._group
        try:
            return group.skips.allows(peer, content.messages, group.driver.core)
        except FatalError as fault:
            group.scheduler.fail(fault)

    def on_busy_heartbeat(self, peer: str, term: int) -> None:
        if not self._group.loading:
            self._group.driver.on_busy_heartbeat(peer, term)

    def on_blocked(self, peer: str, term: int) -> None:
        if not self._group.loading:
            self._group.driver.on_blocked(peer, term)

    def on_dead_link(self, peer: str) -> None:
        if not self._group.loading:
            self._group.driver.core.on_dead_link(peer, clock.boot_ms())

    def on_snapshot_part(self, peer: str, content: list[Any]) -> None:
        group = self._group

        def work() -> None:
            group.events.snapshot_part(peer, content)
            try:
                group.persistence.on_snapshot_part(peer, content)
            except Damaged as damage:
                log.warning(
                    "%s sent a piece of a snapshot that fails verification: %s. The piece is discarded. If "
                    "this repeats, check the sender's disk",
                    peer,
                    damage,
                )

        match content:
            case [transfer.SKIPS, bytes(lines), *_]:
                group.skips.of_peers[peer] = frozenset(skips_in(lines))
            case _ if not group.loading:
                group.scheduler.guard(work)

    def on_connect(self, peer: str) -> None:
        self._group.skips.tell(peer)
        self._on_link_change(peer, True)

    def on_disconnect(self, peer: str) -> None:
        self._on_link_change(peer, False)

    def _on_link_change(self, peer: str, up: bool) -> None:
        group = self._group
        if group.links.online(peer):
            self.lost_at.pop(peer, None)
        else:
            self.lost_at.setdefault(peer, int(group.scheduler.wall_ms() / 1000))
        if group.loading:
            if not up:
                group.channel.forget_fragments(peer)
            return
        group.scheduler.guard(lambda: group.driver.on_link_change(peer, up))
        if up:
            group.persistence.on_connect(peer)
            group.scheduler.guard(group.events.peer_connected, peer)
        else:
            group.membership.on_peer_lost(peer)
            group.channel.lost(peer)
            group.scheduler.guard(group.events.peer_lost, peer)

    def on_incarnation(self, peer: str, incarnation: int) -> None:
        group = self._group
        self.incarnations[peer] = incarnation
        group.skips.of_peers.pop(peer, None)
        if not group.loading:
            group.scheduler.guard(lambda: group.driver.peer_met(peer, incarnation))

    def on_membership_request(self, peer: str, request: wire.MembershipRequest) -> None:
        group = self._group
        if not group.loading:
            group.scheduler.guard(lambda: group.membership.on_request(peer, request))

    def on_membership_reply(self, peer: str, reply: wire.MembershipReply) -> None:
        if not self._group.loading:
            self._group.membership.on_reply(peer, reply)

    def on_forwarded(self, peer: str, frame: wire.Forwarded | wire.Fragment) -> None:
        group = self._group
        if isinstance(frame, wire.Forwarded):
            if group.loading:
                group.channel.arrived_while_loading(peer, frame)
            else:
                group.channel.arrived(peer, frame)
            return
        # Fragments are kept until the last one arrives, so other nodes could fill the memory with them. The
        # leader may be a member that this node's log does not name yet.
        is_wanted = not group.loading and (group.is_member(peer) or peer == group.leader())
        group.channel.arrived(peer, frame, is_wanted=is_wanted)

    def on_published(self, published: wire.Published) -> None:
        self._group.events.published(published)
