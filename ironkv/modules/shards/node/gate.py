"""Checks that this shard serves a request's hash slots, and redirects the client otherwise.

As in Redis Cluster, a request for another shard's slot gets MOVED. During the *handover* at the end of a slot
move, nobody knows yet which shard will own the slot, so requests for the slot wait. That normally takes
milliseconds, and clients see no error.

A request from `ironkv proxy` gets neither MOVED nor TRYAGAIN. The node instead stops processing that
connection, and tells the proxy to route its requests again (`stopped_links`).

This check happens when a request arrives, and the slot may move before the request runs. So correctness does
not depend on it, but on the later checks in `modules.shards.machine.slot_fence` and
`state.commands.slot_checks`.

https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/#redirection-and-resharding
"""

from binascii import crc_hqx
from functools import partial
from typing import Final

from ironkv.errors import SLOT_IS_MOVING, CommandError, NotAvailable, ReplyError
from ironkv.features.proxied_clients import Attached, is_routed
from ironkv.features.transactions.queue import TransactionQueue
from ironkv.modules.shards.node.directory import Directory
from ironkv.modules.shards.node.stopped_links import stop_if_routed, stop_link
from ironkv.modules.shards.state.shard_map import Move
from ironkv.modules.shards.state.sharding import Sharding
from ironkv.server.client import Client
from ironkv.server.clients import Clients
from ironkv.server.states import Gate, Verdict
from ironkv.state.commands.keys.scan import ROUTED_SCAN, slot_of_cursor
from ironkv.state.commands.named_keys import keys_of
from ironkv.state.commands.slot_checks import CROSS_SLOT, NO_OWNER, NOT_IN_TRANSACTION, ONE_DATABASE
from ironkv.state.commands.table import LOCAL, WRITE, Args, Command
from ironkv.state.commands.traits import OwnTrait
from ironkv.state.slot_ranges import bits_of, table_of
from ironkv.state.slots import BRACE, SLOTS, slot_of

FROZEN_WAIT_MS: Final = 3_000.0
"""Time for which requests wait for the end of a hand-over, while none of its shards is committing a step.

After that they get TRYAGAIN. The slots stay frozen, because the target may already own them.
"""
OTHER_MAP: Final = NotAvailable("TRYAGAIN this shard and the proxy have different versions of the slot map")

NEEDS_SLOTS: Final = OwnTrait("needs_slots")
"""Marks a command without keys that a node must reject if it serves no slots.

Such commands copy the node's data, or tell clients where to send requests.
"""
SHOWS_EPOCH: Final = OwnTrait("shows_epoch")
"""Marks a local command that shows the shard's epoch, and so waits while slots are handed to this shard."""
OPENS_SUBSCRIPTION_LINK: Final = OwnTrait("opens_subscription_link")
"""Marks the command by which a proxy subscribes. A stopped shard rejects it, because it misses messages."""


class SlotGate(Gate):
    """The gate that every client of a shard passes."""

    def __init__(self, clients: Clients, directory: Directory) -> None:
        self._clients = clients
        self._directory = directory
        self._sharding: Sharding
        self.open = b""
        """One byte for each slot: 1 if requests for the slot may pass."""
        self._frozen_move: Move | None = None
        """The move whose slots are being handed over. Requests for these slots wait."""
        self._frozen_at_ms = 0.0
        """Monotonic time at which `_frozen_move` last changed."""
        self._advanced_ms = 0.0
        """Monotonic time at which the hand-over began, or at which one of its shards was last committing."""
        self._refuses = False
        """Whether the hand-over has made no progress for `FROZEN_WAIT_MS`."""
        self._stopped: NotAvailable | None = None
        """The error for all clients once this node has stopped serving (see `histories`)."""

    def stop(self, reason: str) -> None:
        """Refuse all further requests that use the data or the map."""
        self._stopped = NotAvailable(f"CLUSTERDOWN this node has stopped serving: {reason}")
        self.open = bytes(SLOTS)
        self._frozen_move = None
        self._clients.release(self)

    def renew(self, sharding: Sharding, freezing: Move | None) -> None:
        """Update which slots accept requests, after the shard's state has changed.

        `freezing` is the move, if any, whose slots this leader is about to stop serving. Requests for those
        slots already wait. When a handover ends, the waiting requests are checked again, and either run or
        get MOVED.
        """
        if self._stopped is not None:
            return
        frozen_move = None
        if sharding.is_undecided or (freezing is not None and freezing == sharding.move):
            frozen_move = sharding.move
        self._sharding = sharding
        self.open = sharding.served
        if frozen_move is not None:
            self.open = table_of(sharding.owned_bits & ~bits_of(frozen_move.slots))
        if frozen_move != self._frozen_move:
            self._frozen_move = frozen_move
            self._refuses = False
            self._frozen_at_ms = self._advanced_ms = self._clients.group.scheduler.monotonic_ms()
            self._clients.release(self)

    @property
    def frozen_s(self) -> float:
        """Seconds for which the current hand-over has lasted; 0 if there is none."""
        if self._frozen_move is None:
            return 0.0
        return (self._clients.group.scheduler.monotonic_ms() - self._frozen_at_ms) / 1000

    @property
    def _awaits_slots(self) -> bool:
        """Whether this shard has received all keys of a slot move, and is waiting to become the owner.

        CLUSTER INFO waits during this time, for the sake of clients that SCAN the whole cluster. Such a
        client detects slot moves by a change of the configuration epoch in CLUSTER INFO (`ShardView.epoch`).
        Other nodes may already name this shard as the owner, while SCAN here still skips the new slots. If
        the client saw the old epoch then, it would consider the new slots scanned, and miss their keys.
        """
        return (
            self._frozen_move is not None
            and self._frozen_move.target == self._sharding.name
            and not self._refuses
        )

    def poll(self) -> None:
        """Answer the waiting requests with TRYAGAIN if the hand-over is stuck."""
        if self._frozen_move is None or self._refuses:
            return
        now = self._clients.group.scheduler.monotonic_ms()
        names = self._frozen_move.source, self._frozen_move.target, self._sharding.map.shards[0].name
        if any(map(self._directory.is_committing, names)):
            self._advanced_ms = now
        elif now - self._advanced_ms >= FROZEN_WAIT_MS:
            self._refuses = True
            self._clients.release(self)

    def admit(self, client: Client, command: Command, args: Args) -> Verdict:
        if command.has_one_key:
            # Nearly every request takes this path. So the slot of a key without a hash tag is computed here,
            # which saves the call of `slot_of`.
            key = args[1]
            if self.open[slot_of(key) if BRACE in key else crc_hqx(key, 0) & 0x3FFF] and not client.db_index:
                return command
        if self._stopped is not None:
            return self._verdict_when_stopped(self._stopped, command, args)
        if client.db_index and command.route is not LOCAL:
            # SELECT is refused in redirect mode, but this node may have been started without that mode.
            return CommandError(ONE_DATABASE)
        if command.for_all_shards:
            return command if client.state(TransactionQueue) is None else NOT_IN_TRANSACTION
        if SHOWS_EPOCH in command.own_traits and self._awaits_slots:
            return None
        if command.changes_subscriptions and not command.subscribes:
            return command  # a client unsubscribes on its own node, whatever the slot
        if command.on_every_shard and command.route is not LOCAL and is_routed(client):
            return stop_if_routed(client, self._verdict_without_keys(client, command, args))
        if command.name == "EXEC":
            return self._verdict_of_exec(client, command)
        slots = {*map(slot_of, keys_of(command, args))}
        may_span = command.splits and is_routed(client) and client.state(TransactionQueue) is None
        return stop_if_routed(client, self._verdict(command, slots, may_span=may_span))

    def _verdict_of_exec(self, client: Client, command: Command) -> Verdict:
        queue = client.state(TransactionQueue)
        if queue is None or queue.flaw:
            return command
        # Each command was checked when it was queued. But together they may name several slots, and their
        # slot may have moved since.
        verdict = self._verdict(command, {slot_of(key) for each in queue.commands for key in keys_of(*each)})
        if isinstance(verdict, NotAvailable) and is_routed(client):
            return stop_link
        if isinstance(verdict, ReplyError):
            return partial(self._discard, verdict)
        return verdict

    def _verdict_when_stopped(self, error: NotAvailable, command: Command, args: Args) -> Verdict:
        if command.name == "EXEC":
            return partial(self._discard, error)
        if command.is_poll:
            return partial(_end_poll, error)
        if (
            OPENS_SUBSCRIPTION_LINK in command.own_traits
        ):  # the messages of its shard are published elsewhere now
            return error
        if needs_slots(command, args) or command.for_all_shards or command.route is WRITE:
            return error
        return command

    def _verdict(
        self, command: Command, slots: set[int], *, may_span: bool = False
    ) -> Command | ReplyError | None:
        """Return the command if it may run on these slots, an error to refuse it, or None to let it wait."""
        if len(slots) > 1 and not may_span:
            return CROSS_SLOT
        slot = next((each for each in slots if not self.open[each]), None)
        if slot is None:
            return command
        if self._frozen_move is not None and any(
            first <= slot <= last for first, last in self._frozen_move.slots
        ):
            return SLOT_IS_MOVING if self._refuses else None
        leader = self._directory.leader(self._sharding.map.owners[slot])
        if leader is None:
            return NO_OWNER
        return NotAvailable(f"MOVED {slot} {leader.host}:{leader.port}")

    def _discard(self, error: ReplyError, client: Client, command: Command, args: Args) -> bool:
        """Discard a client's queued transaction, and reply to its EXEC with `error`, such as MOVED.

        This runs in place of EXEC. Rejecting EXEC in the ordinary way would give EXECABORT, and the client
        would not follow the redirect.
        """
        self._clients.failed(client, command, error.wire)
        command.usage.rejected += 1
        client.reply(error)
        return True

    # -- the links of proxies

    def _verdict_without_keys(
        self, client: Client, command: Command, args: Args
    ) -> Command | ReplyError | None:
        """Check a proxy's SCAN, or a command such as KEYS that the proxy sends to every shard.

        Returns the command to run it, an error to reject it, or None to let it wait. SCAN is checked by the
        slot in its cursor. For the other commands, the proxy merges the replies of all shards, which is only
        correct if each slot is covered exactly once. So this shard must have the same slot map as the proxy,
        and must not be in the middle of a handover.
        """
        if client.state(TransactionQueue) is not None:
            return NOT_IN_TRANSACTION
        if command.name == "SCAN":
            return self._verdict(ROUTED_SCAN, {slot_of_cursor(args[1])})
        attached = client.state(Attached)
        assert attached is not None
        if attached.map_label != self._sharding.map.label:
            return OTHER_MAP
        if self._frozen_move is not None:
            return SLOT_IS_MOVING if self._refuses else None
        return command


def _end_poll(error: NotAvailable, client: Client, command: Command, args: Args) -> bool:
    """Reply to a proxy's periodic status request with `error`, and close the connection.

    This is used once this shard has stopped serving because its data is outdated, for example after a
    restored copy has replaced it. After a mere error, the proxy would keep using this node's previous status.
    Closing the connection makes the proxy treat the node as down, and look for the nodes that have replaced
    it.
    """
    client.refuse(command, args, error)
    client.close_after_replies()
    return True


def needs_slots(command: Command, args: Args) -> bool:
    """Return whether a node that serves no slot must refuse a request."""
    if NEEDS_SLOTS in command.own_traits or keys_of(command, args):
        return True
    # DBSIZE stays allowed, because the tools send it to wait until a node has a current state.
    # `ironkv shards add` lists the change feeds of a cluster before that cluster has any slots.
    is_for_tools = command.name == "DBSIZE" or command.name == "CHANGEFEED|LIST"
    return not (command.route is LOCAL or "admin" in command.flags or is_for_tools)
