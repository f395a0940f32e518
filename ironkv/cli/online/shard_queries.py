"""State of all nodes of all shards, for `ironkv status` and `ironkv doctor`."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from ironkv.admin.client.access import Access, Unreachable
from ironkv.admin.client.connection import ErrorReply, InvalidReply
from ironkv.admin.client.shard_status import ShardInfo, ShardingStatus, status_of
from ironkv.admin.diagnosis.health_checks import AllShards
from ironkv.admin.diagnosis.judgment import ClusterFacts
from ironkv.admin.diagnosis.node_status import LEADER, NodeStatus
from ironkv.cli.online.node_queries import ANSWER_S, ask_node, read_status

AT_ONCE: Final = 64
"""Maximum number of nodes that are queried at the same time."""


def read_cluster(access: Access, *further: str) -> ClusterFacts:
    """Query all nodes of all shards for all that a check may need, and for `further` sections of INFO.

    Raises Unreachable.
    """
    nodes = read_status(access, "everything", *further, parameters=["*"])
    return ClusterFacts(nodes, _read_shards(access, nodes, "everything", *further, parameters=["*"]))


def shard_of(nodes: Sequence[NodeStatus]) -> str:
    """Return the name of the shard that these nodes form; empty for a cluster without shards."""
    return next((node.info["shard_name"] for node in nodes if "shard_name" in node.info), "")


def _read_shards(
    access: Access, nodes: Sequence[NodeStatus], *sections: str, parameters: Sequence[str] = ()
) -> AllShards | None:
    """Query the nodes of all other shards, given one shard's replies in `nodes`.

    Return None if the cluster has no shards. `sections` are the arguments for INFO, and `parameters` are the
    patterns for CONFIG GET. Raises Unreachable if none of `nodes` answers SHARDS STATUS.
    """
    if not (own := shard_of(nodes)):
        return None
    known: dict[str, Sequence[NodeStatus]] = {own: nodes}

    def read(shards: Sequence[ShardInfo]) -> None:
        with ThreadPoolExecutor(AT_ONCE) as pool:
            asked = {
                shard.name: [
                    pool.submit(ask_node, access, each.id, each.host, each.port, sections, parameters)
                    for each in sorted(shard.members, key=lambda member: member.id)
                ]
                for shard in shards
                if shard.name not in known
            }
        known.update({name: [each.result() for each in answers] for name, answers in asked.items()})

    status = _status(access, nodes)
    first = status.shards[0]
    if first.name != own:
        read([first])
        try:
            newest = _status(access, known[first.name])
        except Unreachable:
            newest = status
        status = newest if newest.version >= status.version else status
    read(status.shards)
    return AllShards(status, {**{each.name: known[each.name] for each in status.shards}, own: nodes})


def _status(access: Access, nodes: Sequence[NodeStatus]) -> ShardingStatus:
    """Ask the nodes of one shard for SHARDS STATUS, the best informed first. Raises Unreachable."""
    why = "no node answers"
    able = [node for node in nodes if "shard_name" in node.info]
    for node in sorted(able, key=lambda each: (-each.number("shard_map_version"), each.role != LEADER)):
        try:
            with access.connect(node.host, node.port, node.id, ANSWER_S) as client:
                if (status := status_of(client)) is not None:
                    return status
        except (OSError, ErrorReply, InvalidReply) as error:
            why = str(error)
    raise Unreachable(f"cannot list the shards: {why}")
