"""Keeps a client's subscriptions on two nodes, so that the client loses no message if one node fails.

Nodes do not store published messages. With a single *link* (connection) to one node, all messages between
that node's crash and the new subscription would be lost unnoticed. With two links, the client gets each
message from the link that delivers it first, and `message_merge` drops the second copy. Messages are
numbered, and a node's *progress* is the number of the latest message that it has from each publishing node,
and from the Raft log.

**Replacing a link.** A new link *starts* at its node's current progress. Suppose that the surviving link has
delivered message 5, and the new link starts after message 8. If message 9 were passed on immediately, 6 to 8
would later be dropped as duplicates. So the new link's messages wait until the surviving link has delivered
8. From then on, the new link is *trusted*, like the surviving one. If the last trusted link fails, or never
reaches the new link's start, the client may have missed a message, and the proxy disconnects it.

**Slow nodes.** A trusted link is *suspect* while its node is silent or lags behind. The node may only be
busy, for example with a long script, and then still delivers every message. So a suspect link stays open
until its replacement is trusted. Otherwise the client would needlessly depend on one node meanwhile.

A long list of subscriptions is sent to a new link in several *parts* (`link_setup.in_parts`), which can take
seconds. The client's further *changes* (SUBSCRIBE or UNSUBSCRIBE) do not wait for that link. The link applies
them after the last part, and starts only then.

**Subscribing** takes two steps. First, all links subscribe, and each reports its node's progress. The client
gets the messages after the highest progress, because every link has those. Second, the nodes are told to
include this client in the number of receivers that PUBLISH returns. So if a PUBLISH has counted this client,
its message is on all links.

**Unsubscribing** also takes two steps. First, all links deliver the messages that their nodes already have.
Second, they unsubscribe. Without the first step, the client could get the confirmation before messages that
were published earlier. Messages could also be lost. Suppose that link A unsubscribes from a channel, skips
message 6 of that channel, and delivers message 7 of another. When message 6 then arrives on link B, it would
be dropped as a duplicate.

**A slow follower must not delay a change**, because the writes of the proxy's other clients wait for each
SUBSCRIBE. There are two ways in which it could. If the client has a link to that follower, the link is *late*
for a step that the leader's link has completed, and is replaced by a link to another node. And every node
waits until the slow follower has counted the change. Only the client's output waits for that, from the
confirmations onward. The change itself is complete, and the client's next request runs.

**An idle subscriber costs no CPU time.** Its periodic check runs only while its links are being opened or
changed. At other times, `node_watch`, which watches the nodes for all subscribers, wakes it when a node
fails, lags behind, or becomes the leader.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from ironkv.proxy.client.client_socket import ClientSocket
from ironkv.proxy.client.connection_state import ConnectionState
from ironkv.proxy.client.link_setup import in_parts
from ironkv.proxy.client.pubsub.message_merge import LinkMessage, MessageMerge, Name
from ironkv.proxy.client.pubsub.subscription_link import SubscriptionLink
from ironkv.proxy.cluster.link import NodeAddress
from ironkv.proxy.cluster.link_queue import Urgency
from ironkv.proxy.cluster.shard import ProxyShard
from ironkv.resp.positions import EVENTS, LOG
from ironkv.state.commands.table import Args

CHECK_S: Final = 0.5
"""Seconds between two checks of a client's links while they are not settled."""
UNUSED_S: Final = 5.0
"""Seconds for which links without subscriptions stay open, because many clients soon subscribe again."""
SILENT_S: Final = 1.0
"""Seconds without an answer after which a link is replaced."""
LATE_S: Final = 0.05
"""Seconds for which a change waits for a follower's link after the leader's link has answered.

If all followers are far away, a replacement would be just as late, and the client would never have two links.
So the time doubles for each link to the same node that was late within the last `LATE_MEMORY_S` seconds.
"""
LATE_MEMORY_S: Final = 60.0
RETRY_FIRST_S: Final = 0.2
"""Seconds before a node is retried after its link has failed. Each further failure doubles the pause."""
RETRY_MAX_S: Final = 30.0
"""Maximum seconds of that pause."""
RETRY_REFUSED_MAX_S: Final = 1.0
"""The maximum after a refusal that may pass. It is short, so that the client soon has two links again."""


class _NodePause(NamedTuple):
    """Pause before the next link to a node whose last link has failed."""

    ends_at: float
    length_s: float
    is_denied: bool = False
    """Whether the node has rejected the client's login, or its permission to subscribe."""


_NO_PAUSE: Final = _NodePause(0.0, 0.0)


class SubscriptionLinks:
    """All subscription links of one client at one shard.

    Implements `SubscriptionLinkOwner` and `NodeWatcher`.
    """

    def __init__(
        self,
        socket: ClientSocket,
        state: ConnectionState,
        shard: ProxyShard,
        on_changed: Callable[[], None],
        on_counted: Callable[[], None],
    ) -> None:
        """Call `on_changed` when all links have made a change. The caller must then call `release`.

        Call `on_counted` whenever one of the `open_counts` may have ended.
        """
        self.on_counted = on_counted
        self._shard = shard
        self._on_changed = on_changed
        self._socket = socket
        self._state = state
        self._proxy = socket.proxy
        self._count_request = [b"IRONKV", b"FEED-COUNT", secrets.token_hex(12).encode()]
        """Request that makes a node count a link's subscriptions, under one name for all links."""
        self._merge = MessageMerge()
        self.began_at = 0.0

        # The links.
        self._links: dict[str, SubscriptionLink] = {}
        """Open links, by the id of their node, the oldest first."""
        self._pauses: dict[str, _NodePause] = {}
        self._timer: object = None
        """Token of the next check. A timer cannot be cancelled, so one with another token does nothing."""
        self._timer_due_at = 0.0

        # The change under way. There is at most one, because the client's next request waits for it.
        self._is_changing = False
        """Whether the client waits for confirmations, which may also depend on other shards."""
        self.has_changed = False
        """Whether all links have made the change."""
        self._changed_at = 0.0
        self._subscribing: list[Name] = []
        """Subscriptions in the first step of subscribing."""
        self._unsubscribing: list[Name] = []
        """Subscriptions in the first step of unsubscribing."""
        self._held: list[LinkMessage] = []
        """Messages that must follow the confirmations."""
        self._held_bytes = 0
        self._late_since: float | None = None
        """Time at which a check first found that the present step waits only for followers."""
        self._late_at: list[tuple[str, float]] = []
        """(Node, time) for each link that was recently dropped for being late."""

    @property
    def has_subscriptions(self) -> bool:
        return bool(self._merge.since)

    @property
    def memory(self) -> int:
        """Approximate bytes of the messages that wait here and in the links."""
        return self._held_bytes + sum(link.memory for link in self._links.values())

    def open_counts(self) -> list[tuple[SubscriptionLink, int]]:
        """Return the links whose nodes wait for other nodes' counts, each with its `counts_begun`."""
        links = self._links.values()
        return [(link, link.counts_begun) for link in links if link.counts_ended < link.counts_begun]

    def close(self) -> None:
        """Close all links and forget all subscriptions. A later `change` begins anew."""
        for link in self._links.values():
            link.close()
        self._links = {}
        self._merge = MessageMerge()
        self._timer = None
        self._forget_change()
        self._shard.watch.watchers.pop(self, None)
        self._shard.watch.single_linked.discard(self)
        self.on_counted()

    # -- changes of the subscriptions

    def change(self, names: list[Name], *, is_end: bool) -> None:
        """Subscribe to `names`, or unsubscribe."""
        self._shard.watch.watchers[self] = None
        active = self._merge.since
        self._is_changing = True
        self._changed_at = self._proxy.now
        if is_end:
            self._unsubscribing = [name for name in names if name in active]
        else:
            self._subscribing = [name for name in names if name not in active]
            if not active:
                self.began_at = self._proxy.network.now()
                # An old pause could outlast the deadline of this subscription. But its node is tried last.
                self._pauses = dict.fromkeys(self._pauses, _NodePause(self._proxy.now, RETRY_FIRST_S / 2))
        if self._subscribing:
            self._change_all(one_by_one(b"subscribe", self._subscribing))
        elif self._unsubscribing:
            self._change_all([])  # its answer follows all messages that the node already has
        self.check()

    def _change_all(self, requests: list[Args]) -> None:
        self._late_since = None
        for link in self._links.values():
            link.change(requests)

    def _continue_change(self) -> None:
        """Take the next step of the change under way, if all links have completed the previous one."""
        links = [link for link in self._links.values() if not link.is_restoring]
        for link in links:
            link.hurry()
        if any(link.is_changing for link in links):
            if not all(link.is_changing for link in links):
                self.check_later(LATE_S / 2)
            return
        if self._subscribing:
            if links:  # otherwise wait until a node accepts a link
                self._merge.begin(self._subscribing, [link.progress for link in links])
                self._subscribing = []
                self._change_all([self._count_request])
        elif self._unsubscribing:
            if all(link.is_trusted for link in links):  # otherwise some messages still wait in a link
                names = self._unsubscribing
                self._unsubscribing = []
                self._merge.end(names)
                self._change_all(one_by_one(b"unsubscribe", names))
        elif not self.has_changed:
            self.has_changed = True
            self._on_changed()

    def release(self) -> None:
        """Complete a change, and pass on the messages that had to follow its confirmations."""
        held = self._held
        self._forget_change()
        self._update_risk()
        for message in held:
            self._pass_on(message)

    def _forget_change(self) -> None:
        self._subscribing = []
        self._unsubscribing = []
        self._is_changing = False
        self.has_changed = False
        self._held = []
        self._held_bytes = 0

    # -- `SubscriptionLinkOwner`

    def on_connected(self) -> None:
        self.check_later(CHECK_S)

    def on_message(self, link: SubscriptionLink, message: LinkMessage) -> None:
        if link.is_trusted:
            self._pass_on(message)
        else:
            link.hold(message)

    def _pass_on(self, message: LinkMessage) -> None:
        """Send a message from a trusted link to the client, unless it is a duplicate.

        A client must not get a message before the confirmation of its SUBSCRIBE, so messages are held back
        while a change is in progress. The exception is the first step of unsubscribing, whose purpose is to
        deliver the remaining messages.
        """
        if self._is_changing and not self._unsubscribing:
            self._held.append(message)
            self._held_bytes += len(message.items)
        elif self._merge.admit(message):
            self._socket.push(message.wire(self._state.proto))

    def on_progress(self, link: SubscriptionLink) -> None:
        if link.is_trusted:
            self._merge.cover(link.progress)
        elif not link.is_changing:
            self._ask_trusted()  # whether they have reached the start of this link
        self._trust_covered()
        if self._is_changing:
            self._continue_change()

    def on_chunk_end(self, size: int) -> None:
        self._socket.flush()
        self._socket.enforce_output_limit()
        self._proxy.charge_buffer(size)

    def on_failed(self, link: SubscriptionLink, reason: str) -> None:
        self._drop(link, reason)
        if self._is_changing:
            self.check()
        else:
            self._shard.watch.request_check(self)

    # -- trust

    def _trusted(self) -> list[SubscriptionLink]:
        return [link for link in self._links.values() if link.is_trusted]

    def _healthy(self) -> list[SubscriptionLink]:
        return [link for link in self._trusted() if not link.is_suspect]

    def _ask_trusted(self) -> None:
        for link in self._trusted():
            link.ask_progress()

    def _trust_covered(self) -> None:
        """Trust each link whose start the client has reached, and pass on the messages held for that link."""
        for link in self._links.values():
            if not link.is_trusted and self._leaves_no_gap(link):
                for message in link.trust():
                    self._pass_on(message)
                self._merge.cover(link.progress)
            if link.is_trusted and not link.is_changing:
                self._pauses.pop(link.node, None)  # the node works again
        self._update_risk()

    def _update_risk(self) -> None:
        """Tell the node watch whether the client depends on one node, so that a rolling restart can wait."""
        if self._merge.since and len(self._healthy()) < 2 and not self._is_locked_out():
            self._shard.watch.single_linked.add(self)
        else:
            self._shard.watch.single_linked.discard(self)

    def _is_locked_out(self) -> bool:
        """Return whether the client cannot get a second link, because all other healthy nodes deny it access.

        For example, a subscriber stays connected when its password is removed, but no node accepts a new
        login for it. A rolling restart waits for subscribers that have only one link, and would wait forever
        for this one. So such a subscriber is not reported as being at risk.
        """
        denying = {node for node, pause in self._pauses.items() if pause.is_denied}
        if not denying:
            return False
        healthy = self._shard.tracker.nodes().keys() - self._shard.watch.lagging
        return healthy <= denying | {link.node for link in self._trusted()}

    def _leaves_no_gap(self, link: SubscriptionLink) -> bool:
        if not self._merge.since:  # no subscription is in effect, so there is nothing to miss
            return True
        if not link.start:
            return False
        return self._merge.covers(link.start)

    # -- replacing links

    def check(self) -> None:
        """Drop bad links and open missing ones. Schedule another check unless the links are settled."""
        is_subscribed = bool(self._merge.since or self._subscribing)
        self._mark_suspects()
        self._drop_unresponsive()
        self._drop_late()
        self._drop_surplus()
        if self._socket.closing:
            return
        if not (is_subscribed or self._is_awaited) and self._proxy.now - self._changed_at >= UNUSED_S:
            self.close()
            return
        if is_subscribed:
            self._open_missing()
        self._trust_covered()
        if self._is_changing:
            self._continue_change()
        self._probe_suspects()
        if not self._is_settled():
            self.check_later(CHECK_S)

    def check_later(self, delay_s: float) -> None:
        due_at = self._proxy.now + delay_s
        if self._timer is None or due_at < self._timer_due_at:
            timer = object()
            self._timer = timer
            self._timer_due_at = due_at
            self._proxy.network.call_later(delay_s, lambda: self._on_timer(timer))

    def _on_timer(self, timer: object) -> None:
        if timer is not self._timer:
            return
        self._timer = None
        if any(link.start and not link.is_trusted for link in self._links.values()):
            self._ask_trusted()
        for link, _ in self.open_counts():
            link.ask_progress()  # if its node has frozen since, only an unanswered request shows that
        self.check()
        self._socket.flush()
        self._socket.enforce_output_limit()

    @property
    def _is_awaited(self) -> bool:
        """Whether the client waits for the links, because a change is incomplete or not counted yet."""
        return self._is_changing or bool(self.open_counts())

    def _is_settled(self) -> bool:
        """Return whether the links are stable, so that the periodic check can stop.

        That is the case if no timeout and no retry is pending. Checks start again when the client changes its
        subscriptions, when a link connects or fails, or when `node_watch` reports a change.
        """
        if self._is_awaited or not self._merge.since or self._surplus() is not None:
            return False
        if not all(link.is_waiting or link.is_settled for link in self._links.values()):
            return False
        return not any(map(self._wants_link_to, self._unused_nodes()))  # such a node is in its pause

    def _mark_suspects(self) -> None:
        watch = self._shard.watch
        for link in self._trusted():
            if link.start is None:  # it is still being opened, which would take as long at another node
                continue
            is_silent = link.silent_s > SILENT_S or watch.was_lost_since(link.node, link.heard_at)
            link.is_suspect = is_silent or link.node in watch.lagging

    def _probe_suspects(self) -> None:
        """Ask for the progress on each link that may have broken together with the tracker's connection.

        A node that the tracker cannot reach may be overloaded, and thousands of requests would add to its
        load. So that node is asked only if the client has no healthy link.
        """
        for link in self._trusted():
            if not self._shard.watch.was_lost_since(link.node, link.heard_at):
                continue
            if link.node in self._shard.tracker.nodes() or not self._healthy():
                link.ask_progress()

    def _drop(self, link: SubscriptionLink, reason: str) -> None:
        """Close a link. Close the client, too, if the remaining links may lack some of its messages."""
        if self._links.pop(link.node, None) is None:
            return
        link.close()
        self.on_counted()
        self._lengthen_pause(link)
        self._update_risk()
        if not self._merge.since:
            return
        remaining = self._trusted()
        if not remaining:
            self._socket.give_up(f"node {link.node} is lost ({reason}), so the subscriber may miss messages")
            return
        # A replacement lacks the notifications that a suspect link owed before the replacement's start.
        # So only the oldest remaining link can stand in for a suspect link.
        others = remaining[:1] if link.is_suspect else remaining
        had_only_events = link.is_trusted and link.has_events and not any(each.has_events for each in others)
        if had_only_events and self._wants_events():
            self._socket.give_up(
                f"node {link.node} is lost ({reason}), and only that node has notify-keyspace-events set"
            )

    def _wants_events(self) -> bool:
        """Return whether the client has received keyspace notifications, or has evidently asked for them."""
        merge = self._merge
        return merge.has_seen(EVENTS) or any(name.startswith(b"__key") for _, name in merge.since)

    def _lengthen_pause(self, failed: SubscriptionLink) -> None:
        length_s = RETRY_FIRST_S
        if failed.node in self._pauses:
            length_s = 2 * self._pauses[failed.node].length_s
        length_s = min(length_s, RETRY_REFUSED_MAX_S if failed.is_refused else RETRY_MAX_S)
        self._pauses[failed.node] = _NodePause(self._proxy.now + length_s, length_s, failed.is_denied)

    def _drop_unresponsive(self) -> None:
        """Drop the links to silent or removed nodes, and disconnect a client that has waited too long.

        A silent node may only be slow, so a trusted link may be silent for the whole failover timeout. But a
        change waits for all links. During a change, a silent or suspect link is therefore dropped, provided
        that another trusted link is healthy and has all subscriptions.

        During a client's first SUBSCRIBE, no message can be lost yet. So even the last link is then dropped
        early, but only if its node is unreachable. With a reachable node, a new link would be no faster.
        """
        now = self._proxy.now
        tracker = self._shard.tracker
        timeout_s = self._proxy.options.failover_timeout_s
        reachable = tracker.nodes()
        # Do not wait again for a shard that is known to be lost, because other clients' writes wait, too.
        is_lost = not reachable and self._shard.is_lost
        is_overdue = is_lost or now - self._changed_at > timeout_s
        if self._subscribing and is_overdue and not any(map(self._has_accepted, self._links.values())):
            self._socket.give_up("no node has accepted the subscriptions within --failover-timeout")
        links = [*self._links.values()]
        slow = [link for link in links if link.is_suspect or link.silent_s > SILENT_S]
        slow += (link for link in links if link.node not in reachable)
        has_good_link = any(link not in slow and link.start is not None for link in self._trusted())
        for link in links:
            is_amid_parts = link.start is None and bool(link.progress) and link.silent_s <= timeout_s
            if tracker.is_removed(link.node):
                self._drop(link, "removed from the cluster")
            elif link.is_waiting and link.node in reachable:
                continue  # a new link would only begin at the end of the queue of handshakes
            elif is_amid_parts and (link.is_restoring or not has_good_link):
                continue  # a new link would have to repeat all parts, and would serve the client no sooner
            elif link in slow:
                can_spare = has_good_link or (not self._merge.since and link.node not in reachable)
                if (can_spare and self._is_awaited) or not link.is_trusted or link.silent_s > timeout_s:
                    self._drop(link, "no answer")
            elif not link.is_trusted and link.start is not None and now - link.started_at > timeout_s:
                self._socket.give_up(f"the subscriber has missed messages that node {link.node} delivered")

    def _drop_late(self) -> None:
        """Drop the links to followers that keep a change waiting, so that other nodes can replace them."""
        late = self._late_links()
        now = self._proxy.now
        if not late:
            self._late_since = None
            return
        if self._late_since is None:
            # The time begins only now. If the proxy itself has stalled, the answers may be in its sockets.
            self._late_since = now
            self._late_at = [(node, at) for node, at in self._late_at if now - at < LATE_MEMORY_S]
        for link in late:
            patience_s = LATE_S * 2 ** sum(node == link.node for node, _ in self._late_at)
            if min(now - self._late_since, link.unconfirmed_s) >= patience_s:
                self._late_at.append((link.node, now))
                self._drop(link, "too slow")

    def _late_links(self) -> list[SubscriptionLink]:
        """Return the links that still owe a step which the leader's link has made, and that can be spared.

        The leader's link is never late. While the leader is slow, all writes wait anyway. The same is true of
        the only follower that is left.
        """
        tracker = self._shard.tracker
        at_leader = self._links.get(tracker.leader.id) if tracker.leader is not None else None
        if not self._is_changing or at_leader is None or at_leader.is_changing:
            return []
        if at_leader not in self._healthy() or len(tracker.nodes()) <= 2:
            return []
        return [
            link
            for link in self._links.values()
            if link.is_changing and not link.is_restoring and (at_leader.has_events or not link.has_events)
        ]

    def _has_accepted(self, link: SubscriptionLink) -> bool:
        """Return whether a link's node has accepted all subscriptions, or is on its way to accepting them.

        A node that has accepted only the first part of a long list counts if its link was opened within the
        failover timeout after the client's request. Without that limit, a node that always accepts the first
        part and rejects a later one would keep the client waiting forever, on one new link after another.
        """
        is_in_time = link.opened_at - self._changed_at <= self._proxy.options.failover_timeout_s
        return link.start is not None or (is_in_time and bool(link.progress))

    def _surplus(self) -> SubscriptionLink | None:
        """Return the least useful link to a follower, if two healthy links remain without it."""
        trusted = self._trusted()
        leader = self._shard.tracker.leader
        if len(trusted) <= 2 or leader is None:
            return None
        followers = [link for link in trusted if link.node != leader.id]
        least_useful = min(followers, key=_usefulness)
        return least_useful if sum(link is not least_useful for link in self._healthy()) >= 2 else None

    def _drop_surplus(self) -> None:
        link = self._surplus()
        if link is not None:
            self._drop(link, "too slow" if link.is_suspect else "not needed")

    def _unused_nodes(self) -> dict[str, NodeAddress]:
        """Return the addresses of the healthy nodes to which the client has no link, by the node's id."""
        lagging = self._shard.watch.lagging
        return {
            node: address
            for node, address in self._shard.tracker.nodes().items()
            if node not in self._links and node not in lagging
        }

    def _is_leader(self, node: str) -> bool:
        leader = self._shard.tracker.leader
        return leader is not None and leader.id == node

    def _wants_link_to(self, node: str) -> bool:
        """Return whether to add a link. A client needs two, and one at the leader, which delivers first."""
        return sum(not link.is_suspect for link in self._links.values()) < 2 or self._is_leader(node)

    def _open_missing(self) -> None:
        """Open the links that the client lacks, except to nodes whose last link has failed a moment ago."""
        addresses = self._unused_nodes()
        due_at = {node: self._pauses.get(node, _NO_PAUSE).ends_at for node in addresses}
        for node in sorted(due_at, key=lambda node: (not self._is_leader(node), due_at[node], node)):
            if self._wants_link_to(node) and due_at[node] <= self._proxy.now:
                parts = self._parts_for_new_link()
                urgency = Urgency.IDLE if self._merge.since else Urgency.REQUEST
                self._links[node] = SubscriptionLink(
                    self._proxy, node, addresses[node], self, self._state, parts, urgency
                )

    def _parts_for_new_link(self) -> list[list[Args]]:
        """Return the changes that bring a new link level with the others, also amid a change."""
        in_effect = in_parts(one_by_one(b"subscribe", self._merge.since))
        uncounted = in_parts(one_by_one(b"subscribe", self._subscribing))  # until the second step
        return [[*part, self._count_request] for part in in_effect] + uncounted


def _usefulness(link: SubscriptionLink) -> tuple[bool, bool, int]:
    return not link.is_suspect, link.has_events, link.progress.get(LOG, 0)


def one_by_one(word: bytes, names: Collection[Name]) -> list[Args]:
    """Return a separate request for each subscription in `names`. `word` is `subscribe` or `unsubscribe`.

    A single request for all of them could exceed a size limit of the node. It could also be denied: if the
    client has subscribed as several different users, it may be that none of them has access to all the
    channels.
    """
    return [[prefix + word, name] for prefix, name in names]
