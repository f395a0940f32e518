"""Peer events: passes messages from other nodes to the parts of this node that handle them."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any, Final

from ironkv.peers import wire
from ironkv.peers.events import LinkEvents
from ironkv.snapshots.store import Damaged
from ironkv.system import clock

if TYPE_CHECKING:
    from ironkv.node.crash_reports import CrashReports
    from ironkv.node.replica import LocalReplica
    from ironkv.server.pubsub import Message as Published

log = logging.getLogger(__name__)

OTHER_CLUSTER: Final = (
    "it belongs to another cluster of the same name. Keep the cluster that has the data, see "
    "docs/guides/members.md, `Two clusters of one name`"
)


class PeerEvents(LinkEvents):
    """Handlers of link events. While the node loads its state, it ignores its peers."""

    def __init__(self, replica: LocalReplica, crash_reports: CrashReports) -> None:
        self._replica = replica
        self._crash_reports = crash_reports
        self.incarnations: dict[str, int] = {}
        """Incarnation of each peer's data directory, kept because the Raft core is built later."""
        self.cluster_exists = False
        """Whether a peer has named its cluster while this node was loading."""
        self.lost_at: dict[str, int] = {}
        """Unix time in seconds at which the connection with a peer was lost, until there is a new one."""

    def on_raft_messages(self, peer: str, content: wire.RaftMessages) -> None:
        replica = self._replica
        if replica.loading:
            self.cluster_exists |= content.cluster_id != 0
            return
        now, core = clock.boot_s() * 1000.0, replica.driver.core
        if content.cluster_id not in (0, replica.links.cluster_id):
            if replica.links.cluster_id:
                replica.links.refuse(peer, OTHER_CLUSTER)
                return
            core.cluster_exists()
        if peer in replica.address_book.peers:
            replica.time.heard(peer, content.wall_ms, now)
        # Only the leader sends the cluster's time. Apply it before the messages, because these may make this
        # node the leader. Apply a new leader's time after them, because only they make it known as leader.
        known = core.leader == peer
        if content.cluster_ms and known:
            replica.time.heard_leader(content.cluster_ms, now)
            replica.time.note_shown(core.term, content.cluster_ms)
        replica.scheduler.guard(replica.driver.received, content.messages, now)
        if content.cluster_ms and not known and core.leader == peer:
            replica.time.heard_leader(content.cluster_ms, now)
        if replica.acks.waits:
            replica.acks.check(replica.driver)

    def on_busy_heartbeat(self, peer: str, term: int) -> None:
        if not self._replica.loading:
            self._replica.driver.on_busy_heartbeat(peer, term)

    def on_snapshot_part(self, peer: str, content: list[Any]) -> None:
        replica = self._replica

        def work() -> None:
            replica.comparison.received(peer, content)
            try:
                replica.persistence.on_snapshot_part(peer, content)
            except Damaged as damage:
                log.warning("%s sent part of a snapshot that does not verify: %s", peer, damage)

        if not replica.loading:
            replica.scheduler.guard(work)

    def on_connect(self, peer: str) -> None:
        self._on_link_change(peer, True)

    def on_disconnect(self, peer: str) -> None:
        self._on_link_change(peer, False)

    def _on_link_change(self, peer: str, up: bool) -> None:
        replica = self._replica
        if replica.links.online(peer):
            self.lost_at.pop(peer, None)
        else:
            self.lost_at.setdefault(peer, int(replica.wall_ms() / 1000))
        if replica.loading:
            if not up:
                replica.channel.forget_fragments(peer)
            return
        replica.scheduler.guard(lambda: replica.driver.on_link_change(peer, up))
        if not up:
            replica.membership.is_lost(peer)
            replica.scheduler.guard(lambda: replica.channel.lost(peer))

    def on_incarnation(self, peer: str, incarnation: int) -> None:
        replica = self._replica
        self.incarnations[peer] = incarnation
        if not replica.loading:
            replica.scheduler.guard(lambda: replica.driver.peer_met(peer, incarnation))

    def on_membership_request(self, peer: str, request: wire.MembershipRequest) -> None:
        replica = self._replica
        if not replica.loading:
            replica.scheduler.guard(lambda: replica.membership.on_request(peer, request))

    def on_membership_reply(self, peer: str, reply: wire.MembershipReply) -> None:
        if not self._replica.loading:
            self._replica.membership.on_reply(peer, reply)

    def on_forwarded(self, peer: str, frame: wire.Forwarded | wire.Fragment) -> None:
        replica = self._replica
        if isinstance(frame, wire.Forwarded):
            if not replica.loading:
                replica.channel.arrived(peer, frame)
            return
        # Fragments are kept until the last one arrives, so other nodes could fill the memory with them. The
        # leader may be a member that this node's log does not name yet.
        is_wanted = not replica.loading and (replica.is_member(peer) or peer == replica.leader())
        replica.channel.arrived(peer, frame, is_wanted=is_wanted)

    def on_published(self, messages: list[Published]) -> None:
        self._replica.dispatch.pubsub.arrived(messages)

    def on_script_crash(self, peer: str, crash: wire.ScriptCrash) -> None:
        self._crash_reports.receive(peer, crash)
