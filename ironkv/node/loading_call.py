"""Tells empty nodes that their cluster exists, while this node is still loading its data.

A member that was added later may have the last copy of the data, and the founders' settings do not name it.
Loading can take minutes. If the member were silent in that time, `ironkv members found` would create an empty
cluster (`features.cluster.founding`).
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from ironkv.raft.configuration import Address, Configuration
from ironkv.replication.group import Group

POLL_S: Final = 0.05


async def call_founders(group: Group) -> None:
    """Call the other nodes as soon as the loaded data names the cluster. Runs until it is cancelled."""

    def cluster_id_for(peer: str) -> int:
        # A leader would take the message as a sign that this node can acknowledge entries. So a founder gets
        # no message if it still has the directory with which it founded the cluster.
        members = _members(group)
        has_data = dict(members.incarnations).get(peer) == group.peer_events.incarnations.get(peer)
        return 0 if has_data else members.cluster_id

    while True:
        members = _members(group)
        if members.cluster_id:
            first = group.persistence.directory.first
            known = addresses_to_call(group.settings.node.id, first, group.address_book.configured, members)
            listed = dict(members.incarnations).keys() or members.voters  # a restored cluster lists none
            founders = (listed & known.keys()) - {group.settings.node.id}
            addresses = {node: (known[node].host, known[node].cluster_port) for node in sorted(founders)}
            group.links.call_while_loading(addresses, cluster_id_for)
        await asyncio.sleep(POLL_S)


def addresses_to_call(
    me: str, first: Configuration, configured: Mapping[str, Address], members: Configuration
) -> dict[str, Address]:
    """Return each node's address from the loaded `members`, or else from the settings or the join.

    If the loaded data has this node at another address, it is from before a move, and the settings win.
    """
    logged = dict(members.addresses)
    if logged.get(me, configured[me]) != configured[me]:
        return {**dict(first.addresses), **logged, **configured}
    return {**dict(first.addresses), **configured, **logged}


def _members(group: Group) -> Configuration:
    """Return the members as far as they are known. A snapshot names them before its keys are loaded."""
    _, applied = group.machine.membership
    newest = group.persistence.snapshots.newest
    return applied if applied.cluster_id or newest is None else newest.membership[1]
