"""Starts the components of sharding when the cluster becomes a shard, polls them, and stops them again.

The components, such as the check of each request's hash slot and the copying of keys to other shards, belong
to a `ShardNode`. To *poll* a component means to let it look at the current state, and do whatever is needed
next.
"""

import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ironkv.errors import CommandError
from ironkv.features.proxied_clients import is_routed
from ironkv.features.pubsub.subscriptions import SubscriptionLinkState
from ironkv.modules.shards.node.contact import Contact
from ironkv.modules.shards.node.coordinator import Coordinator
from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.distribution import Distribution
from ironkv.modules.shards.node.export import Export
from ironkv.modules.shards.node.gate import SlotGate
from ironkv.modules.shards.node.histories import HistoryCheck
from ironkv.modules.shards.node.importer import Importer
from ironkv.modules.shards.node.monitor import ShardMonitor
from ironkv.modules.shards.node.own_log import OwnLog
from ironkv.modules.shards.node.publishing import ShardPublishing
from ironkv.modules.shards.node.replica_reads import ReplicaReads
from ironkv.modules.shards.node.shard_links import ShardLinks
from ironkv.modules.shards.node.shared import FirstShardCommands, SharedCommands, run_without_shards
from ironkv.modules.shards.node.unjoined import Unjoined
from ironkv.modules.shards.state.former_sharding import FORMER_SHARDING
from ironkv.modules.shards.state.sharding import SHARDING
from ironkv.replication.events import Event
from ironkv.server.client import Client
from ironkv.server.feature import Feature
from ironkv.server.server import Server
from ironkv.server.states import Executor
from ironkv.state.commands.reply_future import ReplyFuture
from ironkv.state.commands.table import Args, Command, find
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.keyspace.observers import Observer
from ironkv.state.slot_ranges import format_ranges
from ironkv.state.slots import SLOTS, slot_of
from ironkv.state.tables.table import Table

if TYPE_CHECKING:
    from ironkv.features.acl.saved_users import UserSaving
    from ironkv.features.acl.stale_logins import StaleLogins
    from ironkv.features.blocking.blocking import Blocking
    from ironkv.features.management.config import ConfigCommands
    from ironkv.features.pubsub.pubsub import PubSub
    from ironkv.features.tracking.tracking import Tracking
    from ironkv.features.transactions.transactions import Transactions
    from ironkv.state.commands.acl.users import Accounts

log = logging.getLogger(__name__)

FOUNDS_SHARD: Final = OwnTrait("founds_shard")
"""WRITE: whether it makes a cluster a shard, which the settings of the leader must allow."""


class Neighbours(NamedTuple):
    """The other features that are affected when slots move or users change."""

    transactions: Transactions
    blocking: Blocking
    tracking: Tracking
    pubsub: PubSub
    config: ConfigCommands
    accounts: Accounts
    stale_logins: StaleLogins
    user_saving: UserSaving


class Shards(Feature, Observer):
    """Entry point of sharding, which exists on every node, whether or not the cluster has shards.

    It creates a `ShardNode` when the cluster becomes a shard, and closes it after SHARDS DISABLE. Hooks such
    as timers and command routes cannot be unregistered, so they are registered here once, and delegate to the
    current `ShardNode`.
    """

    def __init__(self, server: Server, neighbours: Neighbours) -> None:
        super().__init__(server)
        self._neighbours = neighbours
        self.node: ShardNode | None = None
        """None while the cluster has no shards."""
        self.began: Event[[ShardNode]] = Event()
        """This node has begun to run as a node of a shard."""
        self._links: list[ShardLinks] = []
        """Links of each `ShardNode` so far. The links of a closed one close when they are idle."""
        self.unjoined = Unjoined(server.clients)
        neighbours.config.submit.provide(self._submit_settings)
        neighbours.user_saving.save_at_first_shard.provide(self._save_at_first_shard)
        server.writes.beyond_group.provide(self._wait_for_other_shards)
        neighbours.stale_logins.add_doubt(lambda: self.node is not None and self.node.contact.is_late())
        self.keyspace.observers.add(self, tables=[SHARDING])
        self.group.events.serving_changed.subscribe(self._follow)
        self.route(self._run_founding, lambda command: FOUNDS_SHARD in command.own_traits)
        self.route(self._run_disabling, lambda command: command.name == "SHARDS|DISABLE")
        self.wrap(self._run_shared, lambda command: command.for_all_shards)

    def table_changed(self, table: Table[Any]) -> None:
        self._follow()

    def _follow(self) -> None:
        sharding = SHARDING.of(self.keyspace)
        # A snapshot may take a follower past SHARDS DISABLE, and on into another sharded cluster.
        if self.node is not None and (sharding is None or sharding.token != self.node.token):
            self.node.close()
            self.node = None
        if sharding is not None and not self.group.loading:
            node = self.node or self._begin()
            node.follow()
            self.unjoined.follow()

    def _begin(self) -> ShardNode:
        if not self._links:  # a cluster that has never been a shard needs no timers
            self.group.cron.every(0.0, self._poll)
            self.group.cron.every(1.0, self._report)
        node = self.node = ShardNode(self.server, self._neighbours)
        self._links.append(node.directory.links)
        self.began(node)
        return node

    def _poll(self) -> None:
        if self.node is not None:
            self.node.poll()

    def _report(self) -> None:
        if self.node is not None:
            self.node.report()

    def _submit_settings(self, client: Client, args: Args) -> ReplyFuture:
        if self.node is None:
            return self.server.writes.submit_everywhere(client, args)
        return self.node.shared.submit(client, args)

    def _save_at_first_shard(self, client: Client) -> ReplyFuture | None:
        if self.node is None or self.node.own.sharding.is_first:
            return None
        return self.node.shared.submit(client, [b"ACL", b"SAVE"])

    def _wait_for_other_shards(self, args: Args, future: ReplyFuture) -> ReplyFuture:
        if self.node is None or not find(args).changes_users:
            return future
        return self.node.first_shard_commands.after_spreading(future)

    def _run_shared(self, here: Executor, client: Client, command: Command, args: Args) -> bool:
        if self.node is None:
            return run_without_shards(here, client, command, args)
        if client.in_session and is_routed(client) and self.node.own.sharding.is_first:
            return self.node.first_shard_commands.run_recorded(here, client, command, args)
        return self.node.shared.run(here, client, command, args)

    def _run_founding(self, client: Client, command: Command, args: Args) -> bool:
        """Run SHARDS INIT or JOIN, if the settings and the clients of this node allow shards."""
        if (obstacle := self._obstacle(args[2])) is not None:
            client.refuse(command, args, CommandError(f"ERR {obstacle}"))
            return True
        if not self._has_current_state(client):
            return False
        former = FORMER_SHARDING.of(self.keyspace)
        if command.name == "SHARDS|INIT" and former is not None and former.cluster_id == self._cluster_id:
            # The token is the id of the map, by which an archive finds the shards of this log. So the log
            # keeps its first token. Only the leader can tell this log from a restored copy of its state.
            args[3] = former.sharding.token
        return self.server.writes.run(client, command, args)

    def _run_disabling(self, client: Client, command: Command, args: Args) -> bool:
        """Run SHARDS DISABLE if it names this cluster."""
        if not self._has_current_state(client):
            return False
        if self.group.leading and args[2] != self._cluster_id:
            client.refuse(
                command, args, CommandError("ERR the id does not match raft_cluster_id in INFO raft")
            )
            return True
        return self.server.writes.run(client, command, args)

    def _has_current_state(self, client: Client) -> bool:
        """Return False if a leader must first apply earlier entries. The request then runs again."""
        if not self.group.leading:
            return True
        return not client.pending and self.server.reads.is_exact_for(client)

    @property
    def _cluster_id(self) -> bytes:
        return b"%x" % self.group.machine.membership[1].cluster_id

    def _obstacle(self, name: bytes) -> str | None:
        settings = self.settings
        if not settings.cluster.enabled:
            return "a standalone node cannot be a shard: set cluster.enabled"
        if not settings.redirects:
            return "shards use Redis Cluster redirects: set server.on_follower_write = redirect on every node"
        if settings.tls.cluster and not self.group.links.identity.secret:
            return (
                "shards authenticate each other with a common secret: set cluster.secret_file on every node"
            )
        if name != settings.cluster.name.encode():
            return f"the name of this shard must be its cluster.name, {settings.cluster.name}"
        return None

    async def close(self) -> None:
        """Close the connections to other shards."""
        for links in self._links:
            await links.close()


class ShardNode:
    """All parts that a node runs while its cluster is a shard."""

    def __init__(self, server: Server, neighbours: Neighbours) -> None:
        self._group = server.group
        self._clients = server.clients
        self._neighbours = neighbours
        self.own = own = OwnLog(server.group, server.admission, self.poll)
        self.token = own.sharding.token
        self.directory = directory = Directory(own, server.member_health)
        self.gate = SlotGate(server.clients, directory)
        self.history_check = HistoryCheck(own, directory, self._stop)
        self.export = Export(own, directory, self._on_freezing)
        self.shared = SharedCommands(server, own, directory, neighbours.accounts)
        self.distribution = Distribution(own, directory, server.admission, neighbours.accounts)
        self.first_shard_commands = FirstShardCommands(
            server, own, directory, neighbours.accounts, self.distribution
        )
        self.monitor = ShardMonitor(own, directory)
        self.replica_reads = ReplicaReads(server.group)
        self._publishing = ShardPublishing(server.group, neighbours.pubsub, directory, self.history_check)
        self._polls: list[Callable[[], None]] = [
            self.gate.poll,
            self.export.poll,
            Importer(own, directory, server.admission).poll,
            Coordinator(own, directory, self.history_check).poll,
            directory.poll,
            self.distribution.poll,
            self.first_shard_commands.poll,
            self.shared.poll,
            self.monitor.poll,
            self._publishing.poll,
        ]
        # The tables of slots as `_end_uses` last saw them, so that it can tell which slots were lost.
        self._open = b"\1" * SLOTS
        self._served = self._open
        self._owned = self._open
        self.contact = Contact(own, directory)
        server.clients.close_gate(self.gate)
        self._group.links.accept_shards(directory)
        if self.history_check.reason:
            self._stop()
        if not server.settings.redirects:
            log.error("this node belongs to a shard, and needs server.on_follower_write = redirect")
        elif not server.settings.cluster.sharded:
            log.warning("this node belongs to a shard: set cluster.sharded = true before its next start")

    def follow(self) -> None:
        """React to a change of the slot map, or of the progress of a slot move.

        The slot check for requests is updated immediately, so that no further request is accepted on the old
        state. The other components only react at the next poll, because this method may be called while a log
        entry is being applied.
        """
        self.gate.renew(self.own.sharding, self.export.freezing)
        self.own.wake()

    def close(self) -> None:
        """Stop all components, because the cluster is no longer this shard."""
        log.info("this cluster is no longer a shard")
        self.own.close()
        self.directory.ignore_all()
        self.export.close()
        self.replica_reads.close()
        self._publishing.close()
        self._group.links.refuse_shards()
        self._clients.open_gate(self.gate)
        # These two answer clients, which must not happen in the middle of an entry.
        self._group.scheduler.call_later(0, self.first_shard_commands.close)
        self._group.scheduler.call_later(0, self.shared.close)

    def _stop(self) -> None:
        """Stop serving clients and other shards, and take no further step of a move."""
        self.gate.stop(self.history_check.reason)
        self.directory.ignore_all()
        self._polls.clear()  # this also stops a running round of `poll`
        self._neighbours.tracking.invalidate_all()
        # A proxy must not carry a subscriber over to another history, whose messages have other positions.
        for client in self._clients.by_id.values():
            if client.state(SubscriptionLinkState) is not None:
                client.close_after_replies()
        self.own.wake()

    def _on_freezing(self) -> None:
        self.follow()
        self._end_uses()

    def poll(self) -> None:
        """Let each component do its next piece of work."""
        if self._group.is_serving and not self.own.is_closed:
            self._end_uses()
            for poll in self._polls:
                poll()
            self.history_check.poll()

    def report(self) -> None:
        """Log which shards have fallen silent."""
        if self._group.is_serving and not self.history_check.reason:
            self.monitor.report_silence()

    def _end_uses(self) -> None:
        """Invalidate the watches, blocked requests, caches and shard channels for slots that are moving away.

        Future writes to those slots happen on another shard, where this node cannot see them. Without this
        step, a WATCH would miss a change, a client in BLPOP would wait forever, and a client-side cache would
        never be invalidated.
        """
        is_open = self.gate.open
        sharding = self.own.sharding
        neighbours = self._neighbours
        # This has to happen twice: when the gate closes, and again when the freeze is applied. Requests that
        # passed the gate just before it closed may begin to block, or be cached, between the two.
        has_frozen = _has_fewer(self._served, sharding.served)
        if has_frozen or _has_fewer(self._open, is_open):
            neighbours.transactions.watches.invalidate(lambda key: not is_open[slot_of(key)])
            neighbours.blocking.send_back(lambda key: not is_open[slot_of(key)])
        if has_frozen:
            neighbours.tracking.invalidate_all()
        self._open = is_open
        self._served = sharding.served
        if sharding.owned != self._owned:
            self._owned = owned = sharding.owned
            neighbours.pubsub.end_shard_channels(lambda channel: not owned[slot_of(channel)])
            slots = format_ranges(sharding.own.slots) if sharding.own is not None else ""
            log.info("shard %s owns %s", sharding.name, f"the slots {slots}" if slots else "no slots")


def _has_fewer(before: bytes, now: bytes) -> bool:
    """Return whether a slot is set in the table `before`, but not in `now`."""
    return before != now and bool(int.from_bytes(before) & ~int.from_bytes(now))
