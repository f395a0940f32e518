"""Watches the nodes of a shard on behalf of all pub/sub subscribers, so that idle subscribers cost nothing.

Each subscriber receives its messages on *links* (connections) to two nodes. It must replace a link whose node
is frozen, lags behind, or was removed, but none of that causes an error on the link. If each subscriber
polled its own nodes, a few thousand idle subscribers would keep a third of a CPU core busy. The *leader
tracker*, which finds the leader, polls all nodes anyway. So this file reads the answers to those polls, and
wakes the subscribers only when something has changed.

A single link can also break silently while its node is healthy, for example in a firewall. Suppose that link
A breaks in this way. Link B still delivers every message, and TCP keepalive eventually closes A
(`link.IDLE_PROBES`). If B fails before that, messages may be lost, but the proxy notices. Before it relies on
a new link that replaces B, the proxy asks A whether it has delivered all messages up to that point. A never
answers, so the subscriber is disconnected, and learns of the possible loss.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final, NamedTuple, Protocol

from ironkv.proxy.cluster.leader_tracker import LeaderTracker

LAG_S: Final = 5.0
"""Seconds within which a node must apply an entry that another node has applied, or it counts as lagging."""
CHECKS_PER_TICK: Final = 50
"""Maximum number of subscribers that are woken in one tick, so that a failover serves the requests first."""


class NodeWatcher(Protocol):
    """Subscriber that wants to learn of changes of the nodes."""

    def check_later(self, delay_s: float) -> None:
        """Compare the links with the state of the nodes after `delay_s`, unless a check is due earlier."""


class _NodeStates(NamedTuple):
    """All facts about the nodes that determine where a subscriber should have its links."""

    leader: str = ""
    reachable: frozenset[str] = frozenset()
    lagging: frozenset[str] = frozenset()


class NodeWatch:
    """State of one shard's nodes as its subscribers need it. All times are those of `ProxyCore.now`."""

    def __init__(self, tracker: LeaderTracker) -> None:
        self._tracker = tracker
        self.watchers: dict[NodeWatcher, None] = {}
        self.single_linked: set[NodeWatcher] = set()
        """Subscribers that lack a second healthy link, and might be closed if one node failed."""
        self._unchecked = OrderedDict[NodeWatcher, None]()
        """Watchers that wait for their turn to check their links."""
        self._checks_left = CHECKS_PER_TICK
        self._states = _NodeStates()
        self._lost_until: dict[str, float] = {}
        """Time until which the tracker was last without contact with each node."""
        self._sampled_at = 0.0
        self._sampled_index = 0
        """Highest applied index of any node at the time `_sampled_at`."""
        self._due_index = 0
        """The previous sample, which is at least `LAG_S` old."""

    @property
    def lagging(self) -> frozenset[str]:
        """Ids of the nodes that answer the proxy, but have fallen behind in applying the Raft log.

        For example, a node that is cut off from the leader still answers promptly, but misses the messages
        that travel in the log. A link to that node would look healthy, while the subscriber in fact depends
        on its other link alone.
        """
        return self._states.lagging

    @property
    def subscribers_at_risk(self) -> int:
        """Number of subscribers that still depend on one node, although a second node is available."""
        if len(self._states.reachable - self._states.lagging) < 2:
            return 0
        return len(self.single_linked)

    def was_lost_since(self, node: str, since: float) -> bool:
        """Return whether the tracker's connection to a node has failed after that time, or is down now."""
        return node not in self._states.reachable or self._lost_until[node] > since

    def request_check(self, watcher: NodeWatcher) -> None:
        """Queue a subscriber for a check of its links.

        At most `CHECKS_PER_TICK` checks start per timer tick, because when a node fails, thousands of
        subscribers ask at the same moment.
        """
        self._unchecked[watcher] = None
        self._wake()

    def tick(self, now: float) -> None:
        """Read the tracker's latest answers, and wake the next watchers that have not seen a change yet."""
        self._update_states(now)
        self._checks_left = CHECKS_PER_TICK
        self._wake()

    def _wake(self) -> None:
        while self._unchecked and self._checks_left:
            watcher, _ = self._unchecked.popitem(last=False)
            if watcher in self.watchers:
                self._checks_left -= 1
                watcher.check_later(0)

    def _update_states(self, now: float) -> None:
        applied = self._tracker.applied_indexes()
        leader = "" if self._tracker.leader is None else self._tracker.leader.id
        newest = max(applied.values(), default=0)
        if now - self._sampled_at >= LAG_S:
            self._due_index = self._sampled_index
            self._sampled_index = newest
            self._sampled_at = now
        due_index = min(self._due_index, newest)  # the node that was ahead may be gone
        lagging = frozenset(node for node, index in applied.items() if index < due_index and node != leader)
        states = _NodeStates(leader, frozenset(applied), lagging)
        if states == self._states:
            return
        for node in states.reachable - self._states.reachable:
            self._lost_until[node] = now
        self._states = states
        self._unchecked.update(self.watchers)
