"""Subscribers: checks of pub/sub across the nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ironkv.features.pubsub.subscriptions import Kind
from ironkv.keyspace.feature_level import SUBSCRIBER_COUNTS
from tests.sim.checks import must
from tests.sim.whole.bystanders import Actor

if TYPE_CHECKING:
    from tests.sim.whole.cluster import Cluster


def subscribe_everywhere(cluster: Cluster, members: list[str]) -> None:
    """Give each member a subscriber of the channel `last`."""
    for name in members:
        actor = Actor(cluster, f"subscriber of {name}", cluster.knobs.chance("last subscribers"))
        actor.connect(cluster.computers[name])
        actor.play("SUBSCRIBE last")


def check_counts(cluster: Cluster, members: list[str]) -> None:
    """Check that every member counts those subscribers, and the same others as the other members."""
    computers = [cluster.computers[name] for name in members]
    processes = [each.process for each in computers if each.process and each.level >= SUBSCRIBER_COUNTS]
    counted = [
        {
            (kind, name): len(subscribers)
            for kind, names in process.features.pubsub.census.subscribers.items()
            for name, subscribers in names.items()
        }
        for process in processes
        if not process.settings.redirects
    ]
    for counts in counted:
        must(counts == counted[0], f"the nodes count different subscribers after the storm: {counted}")
        must(counts.get((Kind.CHANNEL, b"last")) == len(counted), f"subscribers are missing: {counts}")
