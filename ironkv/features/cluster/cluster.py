"""CLUSTER and ASKING: describe the cluster as a Redis Cluster, for clients that support one.

The leader of each shard appears as the master that owns the shard's slots, and the followers as its replicas.
A cluster without shards appears as one master with all 16,384 slots. These commands are available only with
on_follower_write = "redirect". In the other modes, a node presents itself as a standalone Redis.
"""

from collections.abc import Collection
from itertools import chain, compress, islice
from typing import Final

from ironkv.errors import LOADING, CommandError, CommandSyntaxError
from ironkv.features.cluster.peers import Peer, ShardView, node_id, shard_id
from ironkv.features.cluster.topology import Topology
from ironkv.resp.replies import OK, Reply
from ironkv.server.client import Client
from ironkv.server.feature import Feature, serves
from ironkv.server.server import Server
from ironkv.state.commands.arguments import integer, integer_between, next_word
from ironkv.state.commands.containers import help_of
from ironkv.state.commands.slot_checks import NO_OWNER
from ironkv.state.commands.table import Args
from ironkv.state.slot_ranges import bits_of, format_ranges
from ironkv.state.slots import SLOTS, slot_of
from ironkv.system.resolver import is_ip_address

LAST: Final = SLOTS - 1
HELP: Final = help_of(
    "CLUSTER",
    """
COUNT-FAILURE-REPORTS <node-id>
    Return number of failure reports for <node-id>.
COUNTKEYSINSLOT <slot>
    Return the number of keys in <slot>.
GETKEYSINSLOT <slot> <count>
    Return key names stored by current node in a slot.
INFO
    Return information about the cluster.
KEYSLOT <key>
    Return the hash slot for <key>.
LINKS
    Return information about all network links between this node and its peers.
    Output format is an array where each array element is a map containing attributes of a link
MYID
    Return the node id.
MYSHARDID
    Return the node's shard id.
NODES
    Return cluster configuration seen by node. Output format:
    <id> <ip:port@bus-port[,hostname]> <flags> <master> <pings> <pongs> <epoch> <link> <slot> ...
REPLICAS <node-id>
    Return <node-id> replicas.
SLOT-STATS SLOTSRANGE <start-slot> <end-slot>
    Return the number of keys in each of these slots.
SLOT-STATS ORDERBY <metric> [LIMIT <limit>] [ASC|DESC]
    Return the slots with the most or the fewest keys. The only metric is key-count.
SHARDS
    Return information about slot range mappings and the nodes associated with them.
SLOTS
    Return information about slots range mappings. Each range is made of:
    start, end, master and replicas IP addresses, ports and ids
""",
)


class ClusterCommands(Feature):
    """CLUSTER and ASKING."""

    def __init__(self, server: Server, topology: Topology) -> None:
        super().__init__(server)
        self._topology = topology

    def _check_enabled(self) -> None:
        """Raise CommandError on a node that does not present itself as part of a Redis Cluster."""
        if not self.settings.redirects:
            raise CommandError("ERR This instance has cluster support disabled")

    def _line(self, client: Client, shard: ShardView, peer: Peer) -> bytes:
        """Return a node's line of CLUSTER NODES.

        https://redis.io/docs/latest/commands/cluster-nodes/#serialization-format
        """
        flags = ["myself"] if peer.is_me else []
        flags.append("master" if peer.is_master else "slave")
        if peer.has_failed:
            flags.append("fail")
        address = f"{peer.host}:{peer.port_for(client)}@{peer.cluster_port}"
        if not is_ip_address(peer.host):
            address += f",{peer.host}"
        master_id = "-"
        if not peer.is_master and shard.master is not None:
            master_id = shard.master.id.decode()
        words = [
            peer.id.decode(),
            address,
            ",".join(flags),
            master_id,
            "0",  # ping-sent
            "0",  # pong-recv
            str(shard.epoch),  # config-epoch
            "disconnected" if peer.has_failed else "connected",
        ]
        if peer.is_master and shard.slots:
            words.append(format_ranges(shard.slots, " "))
        return " ".join(words).encode()

    def _known(self) -> list[ShardView]:
        """Return all shards. Raises CommandError."""
        self._check_enabled()
        return self._topology.views()

    def _map(self) -> list[ShardView]:
        """Return all shards, for CLUSTER SLOTS and CLUSTER SHARDS. Raises ReplyError if none has slots.

        An error is better than an empty slot map. After an error, a client library asks another node. After
        an empty map, it fails, or forgets the healthy shards.
        """
        shards = self._known()
        if not any(shard.slots for shard in shards):
            raise LOADING if self.group.loading else NO_OWNER
        return shards

    def _named(self, wanted: bytes) -> tuple[ShardView, Peer]:
        """Return the node with this id, and its shard. Raises CommandError."""
        for shard in self._known():
            for peer in shard.peers:
                if peer.id == wanted:
                    return shard, peer
        raise CommandError(f"ERR Unknown node {wanted.decode('utf-8', 'surrogateescape')}")

    @serves("CLUSTER|SLOTS")
    def slots(self, client: Client, args: Args) -> Reply:
        """Reply with each range of hash slots, together with its master and its online replicas.

        A shard's slots are left out until the shard has elected its first leader.
        """
        ranges: dict[int, Reply] = {}
        for shard in self._map():
            shown = [peer for peer in shard.peers if peer.is_master or peer.is_online]
            nodes: list[Reply] = [[peer.host.encode(), peer.port_for(client), peer.id, {}] for peer in shown]
            if shard.master is not None:
                ranges |= {first: [first, last, *nodes] for first, last in shard.slots}
        return [ranges[first] for first in sorted(ranges)]

    @serves("CLUSTER|SHARDS")
    def shards(self, client: Client, args: Args) -> Reply:
        """Reply with the slots and nodes of each shard. Replication offsets are indexes of log entries."""
        return [
            {
                b"slots": [*chain.from_iterable(shard.slots)] if shard.master is not None else [],
                b"nodes": [*map(self._node, shard.peers)],
            }
            for shard in self._map()
        ]

    def _node(self, peer: Peer) -> Reply:
        """Describe a node for CLUSTER SHARDS."""
        shown: dict[Reply, Reply] = {b"id": peer.id, b"port": peer.ports.plain}
        if peer.ports.tls != peer.ports.plain or self.settings.tls.port == self.settings.server.port:
            shown[b"tls-port"] = peer.ports.tls
        shown[b"ip"] = peer.host.encode()
        shown[b"endpoint"] = peer.host.encode()
        if not is_ip_address(peer.host):
            shown[b"hostname"] = peer.host.encode()
        return shown | {
            b"role": b"master" if peer.is_master else b"replica",
            b"replication-offset": peer.offset,
            b"health": peer.health.value.encode(),
        }

    @serves("CLUSTER|NODES")
    def nodes(self, client: Client, args: Args) -> Reply:
        """Reply with a line for each node. Ping times are always 0."""
        return b"".join(
            self._line(client, shard, peer) + b"\n" for shard in self._known() for peer in shard.peers
        )

    @serves("CLUSTER|INFO")
    def info(self, client: Client, args: Args) -> Reply:
        """Reply with the state of the cluster. `cluster_state` is `fail` only if no slot has a known leader.

        As in Redis with `cluster-require-full-coverage no`, the state stays `ok` when only some shards are
        down. Otherwise ioredis, which sends no commands in the state `fail`, would stop using the healthy
        shards as well.
        """
        shards = self._known()
        owners = [shard for shard in shards if shard.master is not None and shard.slots]
        assigned = sum(bits_of(shard.slots).bit_count() for shard in owners)
        served = sum(bits_of(shard.slots).bit_count() for shard in owners if shard.is_up)
        own = next((shard for shard in shards if shard.name == self.settings.cluster.name), shards[0])
        fields = {
            "cluster_state": "ok" if served else "fail",
            "cluster_slots_assigned": assigned,
            "cluster_slots_ok": served,
            "cluster_slots_pfail": assigned - served,
            "cluster_slots_fail": 0,
            "cluster_known_nodes": sum(len(shard.peers) for shard in shards),
            "cluster_size": len(owners),
            "cluster_current_epoch": max(shard.epoch for shard in shards),
            "cluster_my_epoch": own.epoch,
        }
        return "".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode()

    @serves("CLUSTER|LINKS")
    def links(self, client: Client, args: Args) -> Reply:
        """Reply with two maps for each other node, which describe the outgoing and incoming connection.

        Redis has only one connection in each direction. An IronKV node also accepts a second one from each
        peer, for liveness probes (`replication.peers.probes`). Of the two, the connection with more unsent
        bytes is shown.
        """
        self._check_enabled()
        fullest_last = sorted(self.group.links.view(), key=lambda link: (link.unsent, -link.made_ms))
        shown = {(link.peer, not link.dialled): link for link in fullest_last}
        return [
            {
                b"direction": b"to" if link.dialled else b"from",
                b"node": node_id(self.settings.cluster.name, link.peer),
                b"create-time": link.made_ms,
                b"events": b"rw" if link.unsent else b"r",
                b"send-buffer-allocated": link.unsent,
                b"send-buffer-used": link.unsent,
            }
            for _, link in sorted(shown.items())
        ]

    @serves("CLUSTER|MYID")
    def my_id(self, client: Client, args: Args) -> Reply:
        self._check_enabled()
        return node_id(self.settings.cluster.name, self.settings.node.id)

    @serves("CLUSTER|MYSHARDID")
    def my_shard_id(self, client: Client, args: Args) -> Reply:
        self._check_enabled()
        return shard_id(self.settings.cluster.name)

    @serves("CLUSTER|KEYSLOT")
    def key_slot(self, client: Client, args: Args) -> Reply:
        """CLUSTER KEYSLOT key."""
        self._check_enabled()
        return slot_of(args[2])

    @serves("CLUSTER|COUNTKEYSINSLOT")
    def count_keys(self, client: Client, args: Args) -> Reply:
        """CLUSTER COUNTKEYSINSLOT slot: count this node's keys, including expired ones not yet deleted."""
        self._check_enabled()
        return len(self._keys(_slot(args[2], "ERR Invalid slot")))

    def _keys(self, slot: int) -> Collection[bytes]:
        """Return the keys of a hash slot. During a slot move, only the slot's owner shows them."""
        database = self.keyspace.database(0)
        return database.values[slot] if database.owned[slot] else ()

    @serves("CLUSTER|GETKEYSINSLOT")
    def keys_in_slot(self, client: Client, args: Args) -> Reply:
        """CLUSTER GETKEYSINSLOT slot count: list the keys that COUNTKEYSINSLOT counts."""
        self._check_enabled()
        error_text = "ERR Invalid slot or number of keys"
        slot = _slot(args[2], error_text)
        maximum = integer(args[3])
        if maximum < 0:
            raise CommandError(error_text)
        return [*islice(self._keys(slot), maximum)]

    @serves("CLUSTER|SLOT-STATS")
    def slot_stats(self, client: Client, args: Args) -> Reply:
        """Return the number of keys in slots, as COUNTKEYSINSLOT counts them.

        CLUSTER SLOT-STATS (SLOTSRANGE start-slot end-slot | ORDERBY metric [LIMIT limit] [ASC | DESC])
        """
        self._check_enabled()
        database = self.keyspace.database(0)
        sizes = list(map(len, database.values))
        owned = [*compress(range(SLOTS), database.owned)]
        kind = args[2].upper()
        if kind == b"SLOTSRANGE" and len(args) == 5:
            start, end = map(_number_of_slot, args[3:])
            if start > end:
                raise CommandError(f"ERR Start slot number {start} is greater than end slot number {end}")
            found = [slot for slot in owned if start <= slot <= end]
        elif kind == b"ORDERBY":
            maximum, descending = _parse_order(args[3:])
            # The sort is stable, so slots with the same number of keys stay in ascending order.
            found = sorted(owned, key=sizes.__getitem__, reverse=descending)[:maximum]
        else:
            raise CommandSyntaxError
        return [[slot, {b"key-count": sizes[slot]}] for slot in found]

    @serves("CLUSTER|REPLICAS", "CLUSTER|SLAVES")
    def list_replicas(self, client: Client, args: Args) -> Reply:
        """CLUSTER REPLICAS node-id: list the replicas as CLUSTER NODES does."""
        shard, peer = self._named(args[2])
        if not peer.is_master:
            raise CommandError("ERR The specified node is not a master")
        return [self._line(client, shard, each) for each in shard.peers if not each.is_master]

    @serves("CLUSTER|COUNT-FAILURE-REPORTS")
    def count_failure_reports(self, client: Client, args: Args) -> Reply:
        """CLUSTER COUNT-FAILURE-REPORTS node-id: reply 1 if that node has failed, else 0."""
        peer = self._named(args[2])[1]
        return int(peer.has_failed)

    @serves("CLUSTER|HELP")
    def cluster_help(self, client: Client, args: Args) -> Reply:
        self._check_enabled()
        return HELP

    @serves("ASKING")
    def asking(self, client: Client, args: Args) -> Reply:
        """Do nothing. No node sends ASK redirects, because a slot moves as a whole."""
        self._check_enabled()
        return OK


def _slot(text: bytes, error_text: str) -> int:
    slot = integer(text)
    if not 0 <= slot < SLOTS:
        raise CommandError(error_text)
    return slot


def _number_of_slot(text: bytes) -> int:
    return integer_between(text, 0, LAST, "ERR Invalid or out of range slot")


def _parse_order(words: Args) -> tuple[int, bool]:
    """Parse `metric [LIMIT limit] [ASC | DESC]` into (maximum slots, descending). Raises CommandError."""
    if words[0].upper() != b"KEY-COUNT":
        raise CommandError("ERR Unrecognized sort metric for ORDERBY.")
    maximum: int | None = None
    order = b""
    rest = iter(words[1:])
    for word in rest:
        option = word.upper()
        if option == b"LIMIT" and maximum is None:
            error_text = f"ERR Limit has to lie in between 1 and {SLOTS} (maximum number of slots)."
            maximum = integer_between(next_word(rest), 1, SLOTS, error_text)
        elif option in (b"ASC", b"DESC") and not order:
            order = option
        else:
            raise CommandSyntaxError
    return maximum or SLOTS, order != b"ASC"
