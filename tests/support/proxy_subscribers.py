"""Subscribers of a virtual proxy, and their links to the nodes."""

from typing import Any

from ironkv.features.pubsub.subscriptions import SubscriptionLinkState
from ironkv.proxy.client.pubsub.subscription_link import SubscriptionLink
from tests.support.sockets import End
from tests.support.virtual_cluster import Cluster
from tests.support.virtual_proxy import Application, VirtualProxy


def link_of(proxy: VirtualProxy) -> End:
    """Return the proxy's end of its newest subscription link."""
    return [end for _, end in proxy.ends if isinstance(end.protocol._owner, SubscriptionLink)][-1]


def publish_unheard(proxy: VirtualProxy, *requests: str) -> None:
    """Let the subscription link die silently, and then send requests through the proxy."""
    link_of(proxy).is_cut = True
    proxy.client().ask(*requests)


def move_to(proxy: VirtualProxy, name: str) -> None:
    """Kill the leader, and let that node succeed it."""
    proxy.kill(proxy.cluster.leader().id)
    proxy.cluster.elect(name)
    proxy.cluster.advance(300)


def texts(app: Application) -> list[Any]:
    return [message[-1] for message in app.take()]


def links_at(cluster: Cluster) -> list[str]:
    nodes = sorted(cluster.nodes.items())
    return [
        name
        for name, node in nodes
        for client in node.server.clients.all
        if client.state(SubscriptionLinkState)
    ]


def counts(cluster: Cluster, channel: str = "a") -> set[int]:
    return {node.client().ask(f"PUBSUB NUMSUB {channel}")[0][1] for node in cluster.nodes.values()}


def notify(cluster: Cluster, *names: str) -> None:
    for name in names:
        cluster.nodes[name].server.live_settings.change({"server.notify_keyspace_events": "KE$"})
