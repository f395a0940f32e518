"""A virtual network that drops large frames, as one with a wrong MTU does."""

from collections.abc import Callable, Iterable

from tests.support.virtual_cluster import Cluster, VirtualNode

LARGE = "x" * 3_000


def drop_large_frames(cluster: Cluster, sender: VirtualNode, receivers: Iterable[VirtualNode]) -> None:
    post = cluster.post
    links = {(sender.id, each.id) for each in receivers}

    def post_if_small(source: str, to: str, frame: bytes) -> None:
        if len(frame) <= 1_400 or (source, to) not in links:
            post(source, to, frame)

    # A follower asks for a lost entry again at once. Without a delay, no virtual time would pass.
    cluster.post = lambda *frame: cluster.at(1, lambda: post_if_small(*frame))  # type: ignore[method-assign]


def answer_probes(cluster: Cluster, ms: int, each_second: Callable[[], None] = lambda: None) -> None:
    """Let time pass, in which each node hears the busy heartbeats of all others."""
    for passed_ms in range(0, ms, 100):
        for node in cluster.nodes.values():
            for other in cluster.nodes.values():
                node.peer_events.on_busy_heartbeat(other.id, other.links.leads())
        if passed_ms % 1_000 == 0:
            each_second()
        cluster.advance(100)
