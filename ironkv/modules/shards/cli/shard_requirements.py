"""Checks of `ironkv shards` before a change: whether a cluster can be a shard, and whether keys fit."""

import re
from collections.abc import Iterator, Sequence
from itertools import product
from typing import Any, Final, NamedTuple

from ironkv.admin.client.cluster_client import ClusterClient
from ironkv.admin.client.connection import mapped
from ironkv.admin.diagnosis.host_checks import FULL
from ironkv.admin.diagnosis.node_status import NodeStatus, fields, leader_of
from ironkv.cli import output
from ironkv.cli.online.node_queries import read_status
from ironkv.modules.feeds.client import list_feeds
from ironkv.modules.feeds.state.change_feeds import is_within_slot
from ironkv.state.import_limit import import_limit
from ironkv.state.slot_ranges import ranges_of, slots_in
from ironkv.state.slots import SLOTS

SIZED_SLOTS: Final = 128
SIZED_KEYS: Final = 50_000
"""Maximum slots and keys whose sizes one request asks for. Other clients of the leader wait meanwhile."""
PARAMETERS: Final = ("cluster.enabled", "cluster.sharded", "tls-cluster")
PASSWORDS: Final = ("server.requirepass", "server.previous_requirepass")
TOKENS: Final = ("http.token", "http.previous_token")


def nodes_of(leader: ClusterClient) -> list[NodeStatus]:
    """Query all nodes of a cluster. Raises Unreachable."""
    leader.call("PING")
    sections = "server", "memory", "persistence", "raft", "cluster", "keyspace", "host", "search"
    return read_status(leader.access, *sections, parameters=PARAMETERS)


def keys_by_database(node: NodeStatus) -> dict[int, int]:
    found = ((re.fullmatch("db([0-9]+)", name), text) for name, text in node.info.items())
    return {int(match[1]): int(fields(text)["keys"]) for match, text in found if match}


def steps_to_shard(leader: ClusterClient, nodes: Sequence[NodeStatus]) -> Iterator[str]:
    """Yield what must be done before a cluster without shards can become one."""
    there = [node for node in nodes if not node.why and not node.loading]
    if absent := [node.id for node in nodes if node not in there]:
        yield f"Start {', '.join(absent)}, or let it finish loading: every node must be checked."
    if any(node.config.get("cluster.enabled") == "no" for node in there):
        yield (
            "Convert this standalone node into a cluster (one node is enough): stop the writes, run `ironkv "
            "backup FILE` and `ironkv restore --joinable`, and start the new directory with "
            "cluster.enabled = true."
        )
    newest = leader_of(there)
    if others := [str(index) for index in sorted(keys_by_database(newest) if newest else ()) if index]:
        yield f"Move the keys of database {', '.join(others)} to 0, or delete them: shards use only db 0."
    if newest is not None and newest.number("search_number_of_indexes") > 0:
        yield "Drop the search indexes that FT._LIST shows: shards do not support them."
    for feed in list_feeds(leader):
        if feed.db or not is_within_slot(feed.stream, feed.prefixes):
            yield (
                f"Drop the change feed {output.shown(feed.stream)} of database {feed.db}: with shards, a "
                "feed must be in database 0, and each prefix must contain the hash tag of the stream."
            )
    if forwarding := [node.id for node in there if node.info.get("cluster_enabled") != "1"]:
        yield (
            f'Set server.on_follower_write = "redirect" on {", ".join(forwarding)}, and restart one node '
            "at a time. Then applications must use `ironkv proxy` or a Redis Cluster client."
        )
    if any(node.config.get("tls-cluster") == "yes" and _secrets(node) == {"none"} for node in there):
        yield "Set cluster.secret_file on every node: shards authenticate each other with a common secret."


def steps_to_join(first: Sequence[NodeStatus], new: Sequence[NodeStatus]) -> Iterator[str]:
    """Yield what else must be done before a cluster can become a further shard."""
    ours = leader_of(first)
    theirs = leader_of(new)
    if ours is None or theirs is None:
        yield "Wait until both clusters have a leader."
        return
    if keys := keys_by_database(theirs).get(0):
        yield f"Choose an empty cluster: this one has {output.counted(keys, 'key')}."


class NodeAccess(NamedTuple):
    """Reply of a node to SHARDS ACCESS."""

    node: str
    """Name of its cluster, and its id."""
    settings: dict[str, str]
    users: dict[str, str]
    """Fingerprint of each user."""
    users_in_settings: list[str]
    """Names of the users in its ACL file or `user` lines."""
    overrides_requirepass: bool = False
    """Whether its cluster has stored a password for the default user, or has turned that user off."""

    @classmethod
    def of(cls, node: str, reply: Any) -> NodeAccess:
        parts = mapped(reply)
        names = [name.decode(errors="replace") for name in parts["users-in-settings"]]
        overrides = bool(parts["requirepass-is-overridden"])
        return cls(node, mapped(parts["settings"]), mapped(parts["users"]), names, overrides)


def steps_to_equal_access(first: ClusterClient, new: ClusterClient) -> Iterator[str]:
    """Yield what must be done so that joining opens neither cluster. Raises Unreachable, ErrorReply."""
    yield from access_differences(list(_access_of(first)), list(_access_of(new)))


def _access_of(cluster: ClusterClient) -> Iterator[NodeAccess]:
    for node in nodes_of(cluster):
        if not node.why and not node.loading:
            with cluster.access.connect(node.host, node.port, node.id) as client:
                reply = client.call("SHARDS", "ACCESS")
            yield NodeAccess.of(f"{cluster.name}/{node.id}", reply)


def access_differences(first: Sequence[NodeAccess], new: Sequence[NodeAccess]) -> Iterator[str]:
    """Yield a step for each access setting and user in which a new node differs from the first shard."""
    for key in dict.fromkeys((*(key for node in first for key in node.settings), *TOKENS)):
        # A first shard without a console accepts no token, but each console changes the users of all shards.
        ours = {node.settings[key] for node in first if key in node.settings} or {"none"}
        if key in PASSWORDS and (ours == {"none"} or all(node.overrides_requirepass for node in first)):
            continue  # the first shard's password is not in its settings, so only `users` can be compared
        for node in new:
            if key in node.settings and ours != {node.settings[key]}:
                yield (
                    f"Give all nodes the same {key}: {node.node} has `{node.settings[key]}`, "
                    f"and the first shard `{'` and `'.join(sorted(ours))}`."
                )
                break
    # A client stays logged in when the first shard's user of that name replaces its own.
    names = {
        name
        for node, other in product(new, first)
        for name, user in node.users.items()
        if other.users.get(name, user) != user
    }
    for name in sorted(names):
        yield f"Give the user {name} the passwords and rules that ACL LIST shows at the first shard."
    # While the first shard has no users, each node's file applies, and ACL DELUSER cannot remove its users.
    if any(node.users.keys() == {"default"} for node in first):
        for name in sorted({name for node in new for name in node.users_in_settings} - {"default"}):
            yield f"Remove the user {name} from the new shard's settings, or create it on the first shard."


def without_setting(leader: ClusterClient) -> list[str]:
    """Return the nodes of a cluster that run without `cluster.sharded`. Raises Unreachable."""
    return [node.id for node in nodes_of(leader) if node.config.get("cluster.sharded") == "no"]


def _secrets(node: NodeStatus) -> set[str]:
    """Return the fingerprints of the secrets that a node accepts."""
    previous = node.info.get("host_previous_cluster_secret", "none")
    return {node.info.get("host_cluster_secret", "none"), *{previous} - {"none"}}


class FreeMemory(NamedTuple):
    """Bytes that a node can still take, and the limit behind this number."""

    free: int
    node: str
    limit: str


class ShardContents(NamedTuple):
    """Size of a shard's data, and the memory that is free for more."""

    keys_by_slot: Sequence[int]
    bytes_by_slot: Sequence[float]
    room: FreeMemory | None
    """Lowest free memory among the nodes that answer, because each node holds all data of the shard."""

    @classmethod
    def read(cls, leader: ClusterClient) -> ShardContents:
        """Query a shard. Raises Unreachable, ErrorReply."""
        keys_by_slot = [0] * SLOTS
        listed: Any = leader.call("CLUSTER", "SLOT-STATS", "SLOTSRANGE", 0, SLOTS - 1)
        for slot, stats in listed:
            keys_by_slot[slot] = mapped(stats)["key-count"]
        return cls.of(keys_by_slot, _sizes(leader, keys_by_slot), nodes_of(leader))

    @classmethod
    def of(
        cls, keys_by_slot: Sequence[int], sizes: Sequence[int], nodes: Sequence[NodeStatus]
    ) -> ShardContents:
        """Divide the size of the data that the nodes report among the slots, in proportion to `sizes`."""
        there = [node for node in nodes if not node.why and not node.loading]
        data = min((node.number("used_memory_dataset") for node in there), default=0)
        rooms = [room for node in there for room in _rooms(node)]
        scale = max(data, 0) / max(sum(sizes), 1)
        return cls(keys_by_slot, [scale * size for size in sizes], min(rooms, default=None))

    def keys_in(self, slots: int) -> int:
        return sum(self.keys_by_slot[slot] for slot in slots_in(ranges_of(slots)))

    def bytes_in(self, slots: int) -> int:
        """Return the estimated memory of the keys in these slots."""
        return round(sum(self.bytes_by_slot[slot] for slot in slots_in(ranges_of(slots))))


def _sizes(leader: ClusterClient, keys_by_slot: Sequence[int]) -> Sequence[int]:
    """Return the estimated bytes of each slot."""
    filled = [slot for slot in range(SLOTS) if keys_by_slot[slot]]
    step = max(1, min(SIZED_KEYS // max(*keys_by_slot, 1), SIZED_SLOTS))
    sizes = [0] * SLOTS
    for at in range(0, len(filled), step):
        slots = filled[at : at + step]
        found: Any = leader.call("SHARDS", "SIZES", ",".join(map(str, slots)))
        for slot, size in zip(slots, found, strict=True):
            sizes[slot] = size
    return sizes


def _evicts(node: NodeStatus) -> bool:
    """Return whether a node may evict any key of database 0, which is the only database of a shard."""
    words = node.config.get("limits.maxmemory_policy_by_db", "").split()
    by_database = dict(zip(words[::2], words[1::2], strict=True))
    return by_database.get("0", node.info.get("maxmemory_policy", "")).startswith("allkeys-")


def _rooms(node: NodeStatus) -> Iterator[FreeMemory]:
    if (limit := node.number("maxmemory")) > 0:
        if _evicts(node):
            return  # a cache makes space, and never grows beyond its limit
        highest = import_limit(limit, node.number("used_memory_startup"))
        what = f"its import limit of {output.size(highest)} (maxmemory is {output.size(limit)})"
        yield FreeMemory(max(highest - node.number("used_memory"), 0), node.id, what)
    for field, what in (("host_memory_limit", "container"), ("total_system_memory", "machine")):
        if (limit := node.number(field)) > 0:
            free = max(int(FULL * limit) - node.anonymous_memory, 0)
            yield FreeMemory(free, node.id, f"{FULL:.0%} of the {output.size(limit)} of its {what}")
